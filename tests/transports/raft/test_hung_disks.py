"""A leader steps down for a hung disk only if the other members' disks work."""

import threading
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net._transports.raft.running.disk_watch import DiskWatch
from orbit_net.errors import ProposalDropped
from orbit_net.raft import MemoryStorage, UserCommand
from support.raft_in_memory import (
    CONFIG,
    A,
    B,
    C,
    ForwardingTransport,
    eventually,
    in_no_time,
    memory_cluster,
    warnings_of,
)
from support.raftmembers import stand
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


class HangingDisk(MemoryStorage):
    blocking = True

    def __init__(self):
        super().__init__()
        self.works = threading.Event()
        self.works.set()

    def persist(self, hard_state, snapshot, entries):
        assert self.works.wait(HANG)
        super().persist(hard_state, snapshot, entries)


async def spin(condition):
    """Wait for a thread, without a jump of the virtual clock."""
    while not condition():
        await checkpoint()


@asynccontextmanager
async def stalled(members, hung, **settings):
    """Yield a cluster that A leads, while the disks of ``hung`` do not finish a write."""
    disks = {node: HangingDisk() for node in hung}
    config = replace(CONFIG, forward=True, **settings)
    async with memory_cluster((), config=config, transport=ForwardingTransport) as cluster:
        cluster.disks.update(disks)
        for node in members:
            await cluster.start(node, members)
        leader = cluster.nodes[A]
        stand(leader)
        await spin(leader.is_leader)
        for _ in range(3):  # the members learn that all have caught up
            await in_no_time(leader.propose, UserCommand(0))
        await spin(lambda: not any(node.catching_up for node in cluster.nodes.values()))
        for disk in disks.values():
            disk.works.clear()
        try:
            yield cluster
        finally:
            for disk in disks.values():
                disk.works.set()


async def test_leader_whose_disk_hangs_gives_way(caplog):
    async with stalled((A, B, C), [A]) as cluster:
        await cluster.nodes[B].propose(UserCommand(1))
        assert await cluster.nodes[B].read_index(timeout=1)  # needs no state machine on the leader
        await anyio.sleep(4)
        assert cluster.nodes[A].is_leader()
        await anyio.sleep(10)
        assert cluster.nodes[B].get_leader() in (B, C)
        await cluster.nodes[C].propose(UserCommand(2))
    [warning] = [text for text in warnings_of(caplog) if "disk" in text]
    assert warning.startswith(f"{A} steps down")


@pytest.mark.parametrize(
    ("members", "hung", "seconds"),
    [([A], [A], 60), ([A, B, C], [A], 4), ([A, B, C], [A, B, C], 60)],
    ids=["single node", "short stall", "all disks"],
)
async def test_leader_keeps_its_term(members, hung, seconds):
    async with stalled(members, hung) as cluster, anyio.create_task_group() as tasks:
        leader = cluster.nodes[A]
        term = leader.get_current_term()
        tasks.start_soon(partial(leader.propose, UserCommand(1), timeout=100))
        await anyio.sleep(seconds)
        for node in hung:
            cluster.disks[node].works.set()
        await spin(lambda: 1 in cluster.machines[A].items)
        assert (leader.is_leader(), leader.get_current_term()) == (True, term)


@pytest.mark.slow
async def test_write_may_take_the_whole_proposal_timeout_in_virtual_time():
    async with stalled((A, B, C), [A], proposal_timeout=3_600) as cluster:
        await cluster.nodes[B].propose(UserCommand(1))
        await anyio.sleep(20)
        assert cluster.nodes[A].is_leader()


@pytest.mark.slow
async def test_removal_of_a_healthy_node_is_refused_while_the_disk_of_another_hangs():
    async with stalled((A, B, C), [B]) as cluster:
        leader = cluster.nodes[A]
        await leader.propose(UserCommand(1))
        with pytest.raises(ProposalDropped, match=f"no majority without {B}"):
            await leader.remove_node(C)
        await leader.remove_node(B)
        await leader.propose(UserCommand(2))


async def test_successor_of_a_leader_whose_disk_hangs_waits_for_no_election_timeout():
    async with stalled((A, B, C), [A]) as cluster:
        await cluster.nodes[B].propose(UserCommand(1))
        await eventually(lambda: not cluster.nodes[A].is_leader())
        await anyio.sleep(CONFIG.election_timeout[0] / 4)
        assert cluster.nodes[B].is_leader() or cluster.nodes[C].is_leader()


async def test_pause_of_the_process_does_not_count_as_the_time_of_a_write():
    now = 0.0
    watch = DiskWatch(lambda: now, CONFIG)
    watch.start_write()
    assert watch.overdue(is_behind=True) is None
    now = 60.0
    while watch.overdue(is_behind=True) is None:
        now += CONFIG.heartbeat_interval
    assert 64 < now < 66
