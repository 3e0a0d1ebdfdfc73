"""The manual's recipes for Raft, on three nodes with faults."""

import re
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import OutcomeUnknown
from orbit_net.raft import (
    AppendEntriesResponse,
    HardState,
    Membership,
    Snapshot,
    UserCommand,
)
from support.raft_in_memory import CONFIG, A, B, C, Disk, ForwardingTransport, eventually, memory_cluster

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
