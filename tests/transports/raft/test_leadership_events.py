"""A node is notified of its own election with its log applied, and of the loss on every path."""

import asyncio
from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net.errors import NotLeader, StorageError
from orbit_net.raft import AppendEntriesRequest, Entry, RaftConsensus, RaftEventHandler, TimeoutNow, UserCommand
from support.raft_in_memory import (
    CONFIG,
    A,
    B,
    C,
    D,
    MemoryCluster,
    MessageTransport,
    eventually,
    memory_cluster,
    warnings_of,
)

pytestmark = pytest.mark.anyio
virtual = pytest.mark.usefixtures("virtual_time")


class Recorder(RaftEventHandler):
    """Records the elections and losses. It waits ``delay`` seconds before it records a loss."""

    def __init__(self, delay=0.1):
        self.delay = delay
        self.events = []

    async def on_leader_elected(self, leader, term):
        self.events.append(("elected", leader))

    async def on_leader_lost(self, leader, term):
        await anyio.sleep(self.delay)
        self.events.append(("lost", leader))


class Looping(Recorder):
    """Never returns from ``on_leader_elected``."""

    async def on_leader_elected(self, leader, term):
        await super().on_leader_elected(leader, term)
        await anyio.sleep_forever()


async def lead_alone(cluster, *handlers):
    raft = await cluster.start(A, [A], handlers=handlers)
    await raft.wait_leader(60)
    await anyio.sleep(0.1)
    return raft


@virtual
async def test_own_election_is_announced_after_a_long_log_is_applied():
    seen = []

    class Resuming(RaftEventHandler):
        async def on_leader_elected(self, leader, term):
            seen.append(len(cluster.machines[A].items))

    async with memory_cluster([A]) as cluster:
        await cluster.stop(A)
        cluster.disks[A].persist(None, None, [Entry(1, index, b"0") for index in range(2, 4_002)])  # several batches
        raft = await cluster.start(A, [A], handlers=[Resuming()])
        assert await raft.wait_leader(60) == A
        assert len(cluster.machines[A].items) == 4_000
        assert await eventually(lambda: seen) == [4_000]


@virtual
async def test_leader_that_commits_nothing_gets_no_events_but_its_followers_do():
    handlers = {node: Recorder() for node in (A, B, C)}
    async with memory_cluster([]) as cluster:
        cluster.drops = lambda message: isinstance(message, AppendEntriesRequest) and message.entries
        for node, handler in handlers.items():
            await cluster.start(node, handlers=[handler])
        [leader] = await eventually(lambda: [node for node, raft in cluster.nodes.items() if raft.is_leader()])
        assert await cluster.nodes[leader].wait_leader(1) == leader
        assert [handlers[node].events[-1] for node in cluster.followers()] == [("elected", leader)] * 2
    assert [event for event in handlers[leader].events if event[1] == leader] == []


@virtual
@pytest.mark.parametrize("path", ["close", "storage", "storage, then close", "removal", "transfer", "partition"])
async def test_leader_is_notified_of_its_loss_exactly_once(path):
    handler = Recorder()
    async with memory_cluster() as cluster:
        raft = await cluster.leader()
        raft.events.add(handler)
        node = raft.node_id
        if path == "close":
            await cluster.stop(node)
        elif path == "removal":
            await raft.remove_node(node)
        elif path == "transfer":
            await raft.transfer_leadership(cluster.followers()[0])
        elif path == "partition":
            cluster.isolated = {node}
        else:
            cluster.disks[node].full = True
            with pytest.raises(StorageError):
                await raft.propose(UserCommand(1))
        if path == "storage, then close":
            await cluster.stop(node)
        if "close" not in path:
            await eventually(lambda: handler.events)
        assert handler.events[0] == ("lost", node)
    assert handler.events.count(("lost", node)) == 1


@virtual
async def test_closing_follower_gets_no_event_and_does_not_wait():
    handler = Recorder()
    async with memory_cluster() as cluster:
        follower = cluster.followers()[0]
        cluster.nodes[follower].events.add(handler)
        started = anyio.current_time()
        await cluster.stop(follower)
        assert (handler.events, anyio.current_time()) == ([], started)


@virtual
async def test_cancelled_leader_has_stopped_when_its_handler_gets_the_loss(caplog):
    class Asking(Recorder):
        async def on_leader_lost(self, leader, term):
            await super().on_leader_lost(leader, term)
            self.events.append(raft.is_leader())
            await raft.wait_leader()

    handler = Asking()
    with anyio.CancelScope() as scope:
        async with RaftConsensus(A, [A], CONFIG, handlers=[handler]) as raft:
            await raft.start(MessageTransport(None, A))
            await eventually(lambda: handler.events)
            scope.cancel()
            await anyio.sleep_forever()
    assert handler.events == [("elected", A), ("lost", A), False]
    assert warnings_of(caplog) == []


@pytest.mark.once
def test_leader_is_notified_when_asyncio_cancels_all_tasks():
    handler = Recorder(delay=0.001)

    async def main():
        raft = await MemoryCluster(MessageTransport, CONFIG).start(A, [A], handlers=[handler])
        raft.receive(TimeoutNow(0, str(A), str(A)))
        await raft.wait_leader(60)
        await asyncio.sleep(0.001)

    with pytest.warns(ResourceWarning):
        asyncio.run(main())
    assert handler.events == [("elected", A), ("lost", A)]


@virtual
async def test_close_cancels_a_job_inside_a_callback_and_skips_handlers_that_saw_no_election():
    first, second = Looping(), Recorder()
    async with memory_cluster([]) as cluster:
        await lead_alone(cluster, first, second)
        started = anyio.current_time()
    assert anyio.current_time() - started == pytest.approx(first.delay)
    assert (first.events, second.events) == ([("elected", A), ("lost", A)], [])


@virtual
async def test_hung_handler_delays_a_close_by_five_seconds_and_the_next_handler_still_runs(caplog):
    class Flag(RaftEventHandler):
        is_lost = False

        async def on_leader_lost(self, leader, term):
            self.is_lost = True

    flag = Flag()
    async with memory_cluster([]) as cluster:
        await lead_alone(cluster, Recorder(delay=1e6), flag)
        started = anyio.current_time()
    assert anyio.current_time() - started == pytest.approx(5)
    assert flag.is_lost
    [warning] = warnings_of(caplog)
    assert "cancelled on_leader_lost" in warning


@virtual
@pytest.mark.parametrize("method", ["on_leader_elected", "on_leader_lost"])
async def test_handler_can_close_its_node(method):
    class Closing(Recorder):
        async def on_leader_elected(self, leader, term):
            await super().on_leader_elected(leader, term)
            if method == "on_leader_elected":
                await cluster.nodes[A].aclose()

        async def on_leader_lost(self, leader, term):
            await cluster.nodes[A].aclose()
            await super().on_leader_lost(leader, term)

    handler = Closing()
    async with memory_cluster([]) as cluster:
        await cluster.start(A, [A], handlers=[handler])
        await eventually(lambda: handler.events)
    assert handler.events == [("elected", A), ("lost", A)]


@virtual
async def test_handler_can_hold_a_task_group_from_election_to_loss(caplog):
    class Holding(Recorder):
        async def on_leader_elected(self, leader, term):
            self.stack = AsyncExitStack()
            self.tasks = await self.stack.enter_async_context(anyio.create_task_group())
            self.tasks.start_soon(anyio.sleep_forever)

        async def on_leader_lost(self, leader, term):
            self.tasks.cancel_scope.cancel()
            await self.stack.aclose()
            await super().on_leader_lost(leader, term)

    handler = Holding()
    async with memory_cluster([]) as cluster:
        await lead_alone(cluster, handler)
    assert (handler.events, warnings_of(caplog)) == ([("lost", A)], [])


@virtual
async def test_callback_is_logged_only_while_it_holds_up_other_events(caplog):
    async with memory_cluster([]) as cluster:
        raft = await lead_alone(cluster, Looping())
        await cluster.start(B, [])
        await raft.add_node(B, "b:1")
        await anyio.sleep(10)
        assert warnings_of(caplog) == []
        await raft.transfer_leadership(B)
        await anyio.sleep(6)
        [warning] = [text for text in warnings_of(caplog) if "handler" in text]
        assert "on_leader_elected of the Raft event handler" in warning
        assert "Looping" in warning


@virtual
async def test_own_loss_survives_an_overflow_of_the_queue():
    release = anyio.Event()

    class Held(Recorder):
        async def on_leader_elected(self, leader, term):
            await super().on_leader_elected(leader, term)
            await release.wait()

    handler = Held(delay=0)
    async with memory_cluster([]) as cluster:
        raft = await lead_alone(cluster, handler)
        for term in range(10, 110):
            await raft.ask(AppendEntriesRequest(term, str(B), str(A), 0, 0))
        release.set()
        await anyio.sleep(0.1)
        assert handler.events[:2] == [("elected", A), ("lost", A)]
        assert len(handler.events) < 200


@virtual
async def test_removed_node_stops_naming_a_leader_without_a_warning(caplog):
    handler = Recorder()
    async with memory_cluster() as cluster:
        leader = await cluster.leader()
        removed = cluster.nodes[cluster.followers()[0]]
        removed.events.add(handler)
        caplog.clear()
        await leader.remove_node(removed.node_id)
        await eventually(lambda: handler.events)
        assert (removed.get_leader(), handler.events) == (None, [("lost", leader.node_id)])
        with pytest.raises(NotLeader) as raised:
            await removed.propose(UserCommand(1))
        assert raised.value.leader is None
        assert warnings_of(caplog) == []


@virtual
async def test_learner_names_a_leader_only_while_it_is_in_contact():
    async with memory_cluster([A]) as cluster:
        learner = await cluster.start(D, [])
        await cluster.nodes[A].add_node(D, "d:1", learner=True)
        await anyio.sleep(5)
        assert learner.get_leader() == A
        cluster.isolated = {D}
        await eventually(lambda: learner.get_leader() is None)
        cluster.isolated = set()
        assert await learner.wait_leader() == A


@virtual
async def test_closed_stream_of_events_is_no_error_when_the_node_closes(caplog):
    send, receive = anyio.create_memory_object_stream(1)

    class Forwarding(RaftEventHandler):
        async def on_leader_lost(self, leader, term):
            await send.send(leader)

    async with memory_cluster(()) as cluster:
        with send, receive:
            await lead_alone(cluster, Forwarding())
    assert not warnings_of(caplog)


@virtual
async def test_transport_without_addresses_hears_of_a_new_member():
    heard = []

    class Learning(MessageTransport):
        def update_node_address(self, node_id, address):
            heard.append((node_id, address))

    async with memory_cluster((A,), transport=Learning) as cluster:
        await cluster.start(B, [])
        await cluster.nodes[A].add_node(B, "")
    assert (B, "") in heard
