"""The manual's recipes for Raft, on three nodes with faults."""

import re
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import OutcomeUnknown, RaftError
from orbit_net.raft import AppendEntriesResponse, KeyValueStore, ReplicatedKeyValue, UserCommand
from support.raft_in_memory import CONFIG, A, B, C, ForwardingTransport, eventually, memory_cluster
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once]

DOCS = Path(__file__).parents[2] / "docs"
FORWARDING = replace(CONFIG, forward=True)


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", (DOCS / page).read_text("utf-8"), re.DOTALL)


@pytest.fixture
def recipes():
    names = {}
    for program in blocks("transports/raft-recipes.md", "python"):
        exec(program.replace("anyio.run(main)", ""), names)
    return SimpleNamespace(**names)


async def start(cluster, machine):
    for node in (A, B, C):
        await cluster.start(node, state_machine=machine())
    leader = await cluster.leader()
    await eventually(lambda: not any(raft.catching_up for raft in cluster.nodes.values()))
    return leader


@pytest.mark.usefixtures("virtual_time")
async def test_request_whose_outcome_was_unknown_is_applied_once(recipes):
    async with memory_cluster((), config=FORWARDING, transport=ForwardingTransport) as cluster:
        leader = await start(cluster, recipes.Account)
        cluster.drops = lambda message: isinstance(message, AppendEntriesResponse)
        with pytest.raises(OutcomeUnknown):
            await leader.propose(UserCommand({"id": "1", "amount": 5}), timeout=0.5)
        cluster.drops = lambda message: False
        other = cluster.nodes[cluster.followers()[0]]
        await cluster.stop(leader.node_id)
        assert [await recipes.deposit(other, name, 5) for name in "121"] == [5, 10, 5]


@pytest.mark.usefixtures("virtual_time")
async def test_lock_outlasts_an_election_and_ends_before_another_node_takes_it(recipes):
    events = []

    async def hold(node, *, task_status=anyio.TASK_STATUS_IGNORED):
        values = ReplicatedKeyValue(cluster.nodes[node], cluster.machines[node])
        try:
            async with recipes.lock(values, "reports", node.key) as token:
                events.append(token)
                task_status.started()
                await anyio.sleep_forever()
        except* TimeoutError:
            events.append("lost")

    async with (
        memory_cluster((), config=FORWARDING, transport=ForwardingTransport) as cluster,
        anyio.create_task_group() as tasks,
    ):
        leader = await start(cluster, KeyValueStore)
        holder, waiter = cluster.followers()
        await tasks.start(hold, holder)
        tasks.start_soon(hold, waiter)
        cluster.isolated.add(leader.node_id)
        await anyio.sleep(2 * recipes.LEASE)
        assert events == [1]
        cluster.isolated = {holder}
        await eventually(lambda: len(events) == 3)
        assert events == [1, "lost", 2]
        tasks.cancel_scope.cancel()


@pytest.mark.usefixtures("virtual_time")
async def test_lock_fails_instead_of_waiting_on_a_node_that_has_stopped(recipes):
    async with memory_cluster((), config=FORWARDING, transport=ForwardingTransport) as cluster:
        leader = await start(cluster, KeyValueStore)
        cluster.disks[leader.node_id].full = True
        with anyio.fail_after(recipes.LEASE), pytest.raises(RaftError, match="has stopped"):
            await recipes.acquire(ReplicatedKeyValue(leader, cluster.machines[leader.node_id]), "reports", "ada")


@pytest.mark.usefixtures("virtual_time")
async def test_watcher_gets_the_last_value_from_a_snapshot(recipes):
    settings = recipes.Settings()
    settings.apply(7, UserCommand({"key": "colour", "value": "green"}))
    lagging = recipes.Settings()
    lagging.apply(3, UserCommand({"key": "colour", "value": "red"}))
    changes = lagging.watch("colour", after=3)

    async def restore():
        await anyio.sleep(1)
        lagging.restore(settings.snapshot())

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(restore)
        assert await anext(changes) == (7, "green")
    await changes.aclose()


FAILING_NODE = """
import logging, os, anyio
from orbit_net.errors import OrbitError
from orbit_net.model import NodeId
from orbit_net.raft import *

class Full(MemoryStorage):
    def persist(self, *arguments):
        raise OSError("no space left on device")

{recipe}
async def main():
    async with RaftConsensus(NodeId("a"), [NodeId("a")], storage=Full()) as node:
        await node.start(GrpcRaftTransport(NodeId("a"), {{}}))
        await exit_on_failure(node)

anyio.run(main)
"""


@pytest.mark.slow
def test_node_whose_storage_fails_exits_with_status_1():
    [recipe] = [code for code in blocks("transports/running-raft.md", "py") if "def exit_on_failure" in code]
    command = [sys.executable, "-c", FAILING_NODE.format(recipe=recipe)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
    assert done.returncode == 1
    assert "no space left" in done.stderr
    assert "exit_on_failure" not in done.stderr  # it is no traceback's exit
