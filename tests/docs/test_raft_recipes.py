"""The manual's recipes for Raft, on three nodes with faults."""

import math
import re
import subprocess
import sys
from contextlib import aclosing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import EncodeError, OutcomeUnknown, RaftError
from orbit_net.raft import (
    AppendEntriesResponse,
    HardState,
    KeyValueStore,
    Membership,
    ReplicatedKeyValue,
    Snapshot,
    UserCommand,
)
from support.raft_in_memory import CONFIG, A, B, C, Disk, ForwardingTransport, Ledger, eventually, memory_cluster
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
    return SimpleNamespace(**names, names=names)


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


async def restart_from_snapshot(cluster, node, machine, fill):
    """Restart a node once its snapshot has every command so far. ``fill`` is a command without an effect."""
    raft = cluster.nodes[node]
    index = await raft.read_index()
    while cluster.disks[node].snapshot.index < index:
        await raft.propose(UserCommand(fill))
        await anyio.sleep(0.1)
    await cluster.stop(node)
    return await cluster.start(node, [], state_machine=machine())


async def restore(cluster, backup, machine, **options):
    """Replace the cluster by a new one of A. Its log starts with a state machine's snapshot, at a higher term."""
    await cluster.stop(*cluster.nodes)
    cluster.disks = {A: Disk()}
    cluster.disks[A].persist(HardState(term=1_000), Snapshot(1, 1, Membership.of([str(A)]), backup), ())
    await cluster.start(A, [], state_machine=machine(), **options)
    return await cluster.leader()


def forwarding_cluster():
    return memory_cluster((), config=replace(FORWARDING, snapshot_threshold=5), transport=ForwardingTransport)


def values_of(cluster, node):
    return ReplicatedKeyValue(cluster.nodes[node], cluster.machines[node])


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("request_id", ["first", 7, (7, "x")], ids=repr)
async def test_request_is_applied_once_across_a_deadline_a_snapshot_and_a_restore(recipes, request_id):
    async with forwarding_cluster() as cluster:
        leader = await start(cluster, recipes.Account)
        cluster.drops = lambda message: isinstance(message, AppendEntriesResponse)
        with pytest.raises(TimeoutError), anyio.fail_after(0.5):
            await recipes.deposit(leader, request_id, 5)
        cluster.drops = lambda message: False
        assert await recipes.deposit(leader, request_id, 5) == 5
        assert await recipes.deposit(leader, "second", 5) == 10

        node = await restart_from_snapshot(cluster, B, recipes.Account, {"id": "fill", "amount": 0})
        assert await recipes.deposit(node, request_id, 5) == 5

        node = await restore(cluster, cluster.machines[B].snapshot(), recipes.Account)
        assert await recipes.deposit(node, request_id, 5) == 5
        assert cluster.machines[A].balance == 10


async def test_oldest_request_id_is_forgotten_first_also_after_a_snapshot(recipes):
    recipes.names["KEPT"] = 2
    first, second = recipes.Account(), recipes.Account()
    for index, request_id in enumerate("cb", 1):
        first.apply(index, UserCommand({"id": request_id, "amount": 1}))
    second.restore(first.snapshot())
    second.apply(3, UserCommand({"id": "a", "amount": 1}))
    assert list(second.results) == ["b", "a"]


@pytest.mark.usefixtures("virtual_time")
async def test_singleton_job_runs_after_a_restart_and_a_restore(recipes, capsys):
    printer, recipes.names["NODE"] = recipes.Printer(), A
    async with anyio.create_task_group() as tasks, memory_cluster(()) as cluster:
        for _ in range(3):
            node = await cluster.start(A, [A], handlers=[recipes.Reports(tasks, printer)])
            await node.wait_leader()
            await anyio.sleep(1)
            await cluster.stop(A)
        await restore(cluster, b"[]", Ledger, handlers=[recipes.Reports(tasks, printer)])
        await anyio.sleep(1)
    reports = [line for line in capsys.readouterr().out.splitlines() if line != "the job has ended"]
    assert reports == [f"a report of term {term}" for term in (1, 2, 3, 1_001)]


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("restarts", [False, True], ids=["running", "from a snapshot"])
async def test_callers_with_a_deadline_take_over_the_lock_of_a_dead_holder(recipes, restarts):
    async with forwarding_cluster() as cluster:
        await start(cluster, KeyValueStore)
        await recipes.acquire(values_of(cluster, C), "reports", "c")
        if restarts:
            await restart_from_snapshot(cluster, B, KeyValueStore, {"Delete": {"key": "fill"}})
        await cluster.stop(C)
        began, token = anyio.current_time(), None
        for _ in range(20):
            with anyio.move_on_after(recipes.LEASE / 10):
                async with recipes.lock(values_of(cluster, B), "reports", "b") as token:
                    break
        assert token == 2
        assert recipes.LEASE < anyio.current_time() - began < 1.5 * recipes.LEASE


class LateResponses(ReplicatedKeyValue):
    """Gets the response to its ``late``-th write after ``seconds``, and none to any later call."""

    def __init__(self, consensus, store, late, seconds):
        super().__init__(consensus, store)
        self.left, self.seconds = late, seconds

    async def compare_and_set(self, *arguments):
        result = await super().compare_and_set(*arguments)
        self.left -= 1
        await anyio.sleep(0 if self.left else self.seconds)
        return result

    async def get(self, key):
        await anyio.sleep(0 if self.left else math.inf)
        return await super().get(key)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("seconds", [0, 4.9, 7, 14])
@pytest.mark.parametrize("late", [1, 2], ids=["acquisition", "renewal"])
async def test_holder_with_late_responses_leaves_before_another_node_enters(recipes, late, seconds):
    inside = []

    async def hold():
        values = LateResponses(cluster.nodes[A], cluster.machines[A], late, seconds)
        try:
            async with recipes.lock(values, "reports", "a"):
                inside.append("a")
                try:
                    await anyio.sleep_forever()
                finally:
                    inside.remove("a")
        except* TimeoutError:
            pass

    async with forwarding_cluster() as cluster, anyio.create_task_group() as tasks:
        await start(cluster, KeyValueStore)
        tasks.start_soon(hold)
        await eventually(lambda: "reports" in cluster.machines[B].values)
        async with recipes.lock(values_of(cluster, B), "reports", "b") as token:
            assert (token, inside) == (2, [])
        tasks.cancel_scope.cancel()


@pytest.mark.usefixtures("virtual_time")
async def test_lock_whose_name_is_no_string_raises(recipes):
    async with forwarding_cluster() as cluster:
        await start(cluster, KeyValueStore)
        with anyio.fail_after(recipes.LEASE), pytest.raises(EncodeError, match="key of type int"):
            await recipes.acquire(values_of(cluster, A), 1042, "a")


@pytest.mark.usefixtures("virtual_time")
async def test_tokens_continue_above_the_highest_after_a_restore(recipes):
    [step] = blocks("transports/raft-recipes.md", "py")
    exec(f"async def raise_tokens(values, name, highest):\n    {step}", recipes.names)
    async with forwarding_cluster() as cluster:
        await start(cluster, KeyValueStore)
        backups = []
        for _ in range(3):
            async with recipes.lock(values_of(cluster, A), "reports", "a") as highest:
                backups.append(cluster.machines[A].snapshot())
        await restore(cluster, backups[0], KeyValueStore)
        await recipes.names["raise_tokens"](values_of(cluster, A), "reports", highest)
        with anyio.fail_after(1):
            async with recipes.lock(values_of(cluster, A), "reports", "b") as token:
                assert token == 4


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("is_taken", [False, True], ids=["absent", "same token"])
async def test_holder_loses_a_lock_that_a_restore_has_taken_back(recipes, is_taken):
    async with forwarding_cluster() as cluster:
        await start(cluster, KeyValueStore)
        held = await recipes.acquire(values_of(cluster, A), "reports", "a")
        await restore(cluster, b"{}", KeyValueStore)
        if is_taken:
            assert (await recipes.acquire(values_of(cluster, A), "reports", "a"))["token"] == held["token"]
        with anyio.move_on_after(recipes.LEASE), pytest.raises(TimeoutError, match="is lost"):
            await recipes.renew(values_of(cluster, A), "reports", held)


async def set_value(raft, key, value):
    return (await raft.propose(UserCommand({"key": key, "value": value}))).index


async def first_change(cluster, node, key, after=0):
    async with aclosing(cluster.machines[node].watch(cluster.nodes[node], key, after)) as changes:
        return await anext(changes)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("key", ["colour", 7, (7, "x")], ids=repr)
async def test_watch_starts_with_the_current_value_after_a_restart_from_a_snapshot(recipes, key):
    async with forwarding_cluster() as cluster:
        await start(cluster, recipes.Settings)
        red = await set_value(cluster.nodes[A], key, "red")
        await restart_from_snapshot(cluster, B, recipes.Settings, {"key": "fill", "value": 0})
        assert await first_change(cluster, B, key) == (red, "red")
        await cluster.stop(B)
        await cluster.leader()
        green = await set_value(cluster.nodes[A], key, "green")
        await cluster.start(B, [], state_machine=recipes.Settings())
        assert await first_change(cluster, B, key) == (green, "green")


@pytest.mark.usefixtures("virtual_time")
async def test_watcher_gets_the_last_value_from_a_snapshot(recipes):
    async with forwarding_cluster() as cluster:
        leader = await start(cluster, recipes.Settings)
        [lagging, _] = cluster.followers()
        await set_value(leader, "colour", "red")
        async with aclosing(cluster.machines[lagging].watch(cluster.nodes[lagging], "colour")) as changes:
            assert (await anext(changes))[1] == "red"
            cluster.isolated = {lagging}
            green = await set_value(leader, "colour", "green")
            while leader.storage.snapshot.index < green + 10:
                await set_value(leader, "fill", 0)
                await anyio.sleep(0.1)
            cluster.isolated = set()
            assert await anext(changes) == (green, "green")


@pytest.mark.usefixtures("virtual_time")
async def test_watcher_with_a_deadline_resumes_on_another_node_and_after_a_restore(recipes):
    async with forwarding_cluster() as cluster:
        await start(cluster, recipes.Settings)
        for colour in ("red", "green", "blue"):
            after = await set_value(cluster.nodes[A], "colour", colour)
        with pytest.raises(TimeoutError), anyio.fail_after(5):
            await first_change(cluster, B, "colour", after)
        after, before = await set_value(cluster.nodes[A], "colour", "black"), after
        assert await first_change(cluster, C, "colour", before) == (after, "black")

        index = await set_value(await restore(cluster, b"{}", recipes.Settings), "colour", "white")
        assert index < after
        for cursor in (0, after):
            assert await first_change(cluster, A, "colour", cursor) == (index, "white")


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
    [recipe] = [code for code in blocks("transports/embedded-node.md", "py") if "def exit_on_failure" in code]
    command = [sys.executable, "-c", FAILING_NODE.format(recipe=recipe)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=HANG, check=False)
    assert done.returncode == 1
    assert "no space left" in done.stderr
    assert "exit_on_failure" not in done.stderr  # it is no traceback's exit
