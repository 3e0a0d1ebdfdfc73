"""When ``add_node`` promotes a learner, and which voter a leader then prefers as its successor."""

import math
from dataclasses import replace

import anyio
import pytest

from orbit_net._transports.raft.members.promotion import PromotionCheck
from orbit_net._transports.raft.running.driver import Driver
from orbit_net.errors import OutcomeUnknown
from orbit_net.model import NodeId
from orbit_net.raft import UserCommand
from support.raft_in_memory import CONFIG, A, B, C, D, Ledger, MessageTransport, eventually, memory_cluster
from support.raftnet import Net

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

BATCH = 10
SMALL_BATCHES = replace(CONFIG, core=replace(CONFIG.core, max_entries=BATCH))
COMPACTING = replace(CONFIG, snapshot_threshold=4)


def links(delay=0.0, rates=None):
    """Return a transport whose messages take ``delay`` seconds. ``rates`` limits the entries a second to a node."""

    class Links(MessageTransport):
        async def run(self, receiver, *, task_status):
            self.queues = {}
            async with anyio.create_task_group() as self.tasks:
                task_status.started()
                await anyio.sleep_forever()

        def send(self, message):
            if message.target not in self.queues:
                self.queues[message.target], messages = anyio.create_memory_object_stream(math.inf)
                self.tasks.start_soon(self.deliver, self.queues[message.target], messages)
            self.queues[message.target].send_nowait((anyio.current_time() + delay, message))

        async def deliver(self, queue, messages):
            with queue, messages:
                async for due, message in messages:
                    await anyio.sleep_until(due)
                    rate = (rates or {}).get(NodeId.parse(message.target), math.inf)
                    await anyio.sleep(len(getattr(message, "entries", ())) / rate)
                    super().send(message)

    return Links


async def write_steadily(tasks, leader, count, interval):
    while True:
        for _ in range(count):
            tasks.start_soon(leader.propose, UserCommand(0))
        await anyio.sleep(interval)


async def test_learner_that_keeps_pace_is_promoted_although_many_entries_are_in_flight():
    async with memory_cluster(transport=links(delay=0.1), config=SMALL_BATCHES) as cluster:
        leader = await cluster.leader()
        await cluster.start(D, [])
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(write_steadily, tasks, leader, BATCH, 0.1)
            await leader.add_node(D, "d", timeout=3)
            status = leader.status()
            tasks.cancel_scope.cancel()
        assert status.last_index - max(status.matches.values()) > BATCH
        assert D in leader.get_cluster_nodes()


async def test_learner_that_falls_behind_is_not_promoted():
    async with memory_cluster([A], transport=links(delay=0.1, rates={D: 20}), config=SMALL_BATCHES) as cluster:
        leader = await cluster.leader()
        await cluster.start(D, [])
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(write_steadily, tasks, leader, BATCH, 0.1)
            with pytest.raises(OutcomeUnknown, match="has not caught up"):
                await leader.add_node(D, "d", timeout=3)
            tasks.cancel_scope.cancel()
        assert leader.get_cluster_nodes() == [A]


async def test_learner_is_not_promoted_after_a_short_round_in_which_an_import_has_arrived():
    async with memory_cluster([A], transport=links(delay=0.1, rates={D: 100}), config=SMALL_BATCHES) as cluster:
        leader = await cluster.leader()
        await cluster.start(D, [])
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: leader.add_node(D, "d", timeout=60))
            await anyio.sleep(0.05)
            for number in range(300):
                tasks.start_soon(leader.propose, UserCommand(number))
            await eventually(lambda: D in leader.get_cluster_nodes())
            assert len(cluster.machines[D].items) > 200


async def test_change_that_others_overtake_keeps_its_deadline():
    """Each change takes a round trip, so the timeout covers every single wait, but only two whole changes."""
    added, errors = [], []

    async def add(name):
        try:
            added.append(await leader.add_node(NodeId(name), name, learner=True, timeout=0.5))
        except OutcomeUnknown as error:
            errors.append(str(error))

    async with memory_cluster(transport=links(delay=0.1)) as cluster:
        leader = await cluster.leader()
        await leader.propose(UserCommand(0))
        async with anyio.create_task_group() as tasks:
            for name in "defg":
                tasks.start_soon(add, name)
        assert len(added) == 2
        assert sorted(errors) == [
            "the Raft proposal timed out; it may still be applied",
            "timed out after 0.5 s waiting for the Raft cluster",
        ]


class SlowRestore(Ledger):
    """Restores a snapshot only once ``may_finish`` is set."""

    may_finish = False

    def snapshot_pieces(self):
        return iter([self.snapshot()])

    def restore_pieces(self, pieces):
        while not self.may_finish:
            yield
        self.restore(b"".join(pieces))


@pytest.fixture
def slow_steps(monkeypatch, request):
    """Let the virtual clock advance between the steps of a restore, as a real one does."""
    next_turn = Driver._next_turn

    async def after_a_while(driver):
        if driver.is_restoring:
            await anyio.sleep(getattr(request, "param", 0.05))
        await next_turn(driver)

    monkeypatch.setattr(Driver, "_next_turn", after_a_while)


async def compacted(cluster):
    leader = await cluster.leader()
    for number in range(12):
        await leader.propose(UserCommand(number))
        await anyio.sleep(0.2)
    assert leader.storage.snapshot.index
    return leader


@pytest.mark.usefixtures("slow_steps")
async def test_add_node_returns_once_the_snapshot_is_restored():
    async with memory_cluster([A], config=COMPACTING) as cluster:
        leader, machine = await compacted(cluster), SlowRestore()
        await cluster.start(D, [], state_machine=machine)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: leader.add_node(D, "d", timeout=60))
            await anyio.sleep(10)
            assert leader.get_cluster_nodes() == [A]
            machine.may_finish = True
            began = anyio.current_time()
        assert anyio.current_time() - began < 1
        assert machine.items == list(range(12))


@pytest.mark.slow
@pytest.mark.usefixtures("slow_steps")
async def test_voter_that_is_restoring_counts_for_commits_and_elections_but_is_not_the_successor():
    async with memory_cluster([A, B], config=COMPACTING) as cluster:
        leader = await compacted(cluster)
        [other] = cluster.followers()
        await cluster.start(C, [], state_machine=SlowRestore())
        await leader.add_node(C, "c")  # at its timeout
        await anyio.sleep(1)
        await leader.transfer_leadership()
        assert leader.get_leader() == other

        await cluster.stop(leader.node_id)
        await cluster.nodes[other].propose(UserCommand("with the acknowledgement of c"))
        assert cluster.machines[C].items == []


@pytest.mark.usefixtures("slow_steps")
@pytest.mark.parametrize("dies_after", [2, 6.9])
async def test_learner_that_dies_in_its_restore_is_not_promoted(dies_after):
    async def die():
        await anyio.sleep(dies_after)
        await cluster.stop(D)

    async with memory_cluster([A], config=COMPACTING) as cluster:
        leader = await compacted(cluster)
        await cluster.start(D, [], state_machine=SlowRestore())
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(die)
            with pytest.raises(OutcomeUnknown, match="stays a learner"):
                await leader.add_node(D, "d", timeout=7)
        assert leader.get_cluster_nodes() == [A]
        await leader.propose(UserCommand("alone"))


@pytest.mark.parametrize("slow_steps", [1.7], indirect=True)
@pytest.mark.parametrize("timeout", [6, 6.5, 7])
async def test_learner_that_restores_in_steps_longer_than_an_election_timeout_is_promoted(slow_steps, timeout):
    async with memory_cluster([A, B], config=COMPACTING) as cluster:
        leader = await compacted(cluster)
        await cluster.start(D, [], state_machine=SlowRestore())
        await leader.add_node(D, "d", timeout=timeout)
        assert D in leader.get_cluster_nodes()


async def test_learner_that_has_caught_up_and_died_is_not_promoted_until_it_returns():
    async with memory_cluster([A]) as cluster:
        leader = await cluster.leader()
        await cluster.start(D, [])
        await leader.add_node(D, "d", learner=True)
        await anyio.sleep(3)
        await cluster.stop(D)
        with pytest.raises(OutcomeUnknown, match="stays a learner"):
            await leader.add_node(D, "d", timeout=3)
        await cluster.start(D, [])
        await leader.add_node(D, "d")
        assert leader.get_cluster_nodes() == [A, D]


@pytest.mark.parametrize("is_admitted", [True, False])
async def test_learner_with_short_rounds_keeps_pace_only_if_it_is_admitted(is_admitted):
    net = Net(1, learners=["d"])
    leader = net.elect()
    check = PromotionCheck(leader, "d", 1.0)
    await anyio.sleep(0.1)
    leader.propose(b"command")
    net.settle()
    leader.progress["d"].admitted = is_admitted
    assert (check.keeps_pace(), check.is_ready()) == (is_admitted, is_admitted)
