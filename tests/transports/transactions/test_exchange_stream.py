"""The stream that batches transaction messages between nodes, and the fallback to unary calls."""

from contextlib import asynccontextmanager
from itertools import count

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import NetworkError, TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageResponse,
    ExchangeAnswerProto,
    ExchangeAnswersProto,
    TransactionMessageResponse,
)
from orbit_net.proto.orbit.transactions.services import TransactionExchangeBase, TransactionServiceBase
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    Commit,
    GrpcTransactionMessageSender,
    ParticipantConfig,
    Prepare,
    StateKind,
    TransactionId,
    TransactionMessageConverter,
    TransactionOperation,
    TransactionVote,
    Vote,
)
from support.settle import until
from support.timeouts import HANG
from support.txnet import account, bank, transfer

pytestmark = pytest.mark.anyio

HERE, THERE = NodeId("here"), NodeId("there")
ID = TransactionId.generate(HERE, log_id=7)
A, B = (AddressableReference("Account", StringKey(key)) for key in "ab")
PREPARE = Prepare(ID, (TransactionOperation("1", A, "x"), TransactionOperation("2", B, "x")))


class Node(TransactionServiceBase, TransactionExchangeBase):
    """Answers a frame as ``answer(frame)`` says, which returns None to end the stream; calls succeed."""

    def __init__(self, answer=None):
        self.answer = answer
        self.frames = []
        self.calls = []
        self.opened = 0

    def __mapping__(self):
        mapping = TransactionServiceBase.__mapping__(self)
        return mapping | TransactionExchangeBase.__mapping__(self) if self.answer else mapping

    async def broadcast_transaction_message(self, request):
        self.calls.append(request)
        results = [TransactionMessageResponse(success=True)] * len(request.targets)
        return BroadcastMessageResponse(successful_sends=len(results), results=results)

    async def exchange(self, stream):
        self.opened += 1
        async for frame in stream:
            if not frame.requests and not frame.commits:
                await stream.send_message(ExchangeAnswersProto())
                continue
            self.frames.append(frame)
            answers = self.answer(frame)
            if answers is None:
                return
            await stream.send_message(answers)


@asynccontextmanager
async def sending(node, **config):
    """Give a sender whose stream to ``node`` is open, if that has them."""
    config = TransportConfig(retry_backoff_initial=0.001, request_timeout=5.0, **config)
    resolver = StaticNodeResolver([NodeInfo(THERE, "there", 1, NodeCapabilities(("Account",)))])
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            wires = MemoryNetwork(tasks)
            async with Server([node]) as server:
                wires.serve("there:1", server.serve_stream)
                async with ConnectionPool(config, connector=wires.connect, breaker=None) as pool:
                    async with GrpcTransactionMessageSender(HERE, resolver, pool=pool) as sender:
                        if node.answer:
                            await opened(sender)
                        yield sender
            await wires.close()


async def opened(sender, *nodes):
    """Wait until there are streams to some nodes."""
    exchanges = sender._messenger._exchanges
    await until(lambda: None not in [exchanges.find(node) for node in nodes or (THERE,)])


def begun(sender, message, timeout=5.0, targets=(A, B)):
    """Begin a broadcast; return it, and where its result will be."""
    results = []
    return sender._messenger.post(targets, message, results.append, timeout=timeout), results


async def said(sender, message, **options):
    """Broadcast by a stream, and return what came of it."""
    posted, results = begun(sender, message, **options)
    assert posted is not None
    await until(lambda: results)
    [result] = results
    return result


def all_done(frame):
    """All went as it should."""
    return ExchangeAnswersProto(done=[*(request.number for request in frame.requests), *frame.commits])


def refusing(status):
    """Refuse each request with a status."""
    return lambda frame: ExchangeAnswersProto(
        answers=[ExchangeAnswerProto(number=each.number, status=status.value, reason="so") for each in frame.requests]
    )


async def test_streamed_2pc_commit_refers_to_its_prepare_by_request_number():
    node = Node(all_done)
    async with sending(node) as sender:
        votes = await said(sender, PREPARE)
        assert [votes.deliveries[actor].reply for actor in (A, B)] == [
            Vote(ID, actor, TransactionVote.yes()) for actor in (A, B)
        ]
        done = await said(sender, Commit(ID))
        assert [done.deliveries[actor].reply for actor in (A, B)] == [Acknowledge(ID, actor) for actor in (A, B)]
        assert (await said(sender, Commit(ID))).succeeded == (A, B)
    first, second, third = node.frames
    [request] = first.requests
    assert TransactionMessageConverter.from_proto(request.message) == PREPARE
    assert (request.targets, second.requests, second.commits) == ([], [], [request.number])
    assert [target.actor_key for target in third.requests[0].targets] == ["a", "b"]
    assert (node.calls, node.opened) == ([], 1)


async def test_concurrent_transaction_messages_are_batched_into_one_frame():
    node = Node(all_done)
    async with sending(node) as sender:
        results = [begun(sender, Abort(TransactionId.generate(HERE, log_id=7)))[1] for _ in range(100)]
        await until(lambda: all(results))
    assert [len(frame.requests) for frame in node.frames] == [100]


async def test_transient_stream_error_is_retried_by_unary_calls_within_the_retry_limit():
    node = Node(refusing(Status.UNAVAILABLE))
    async with sending(node) as sender:
        assert (await said(sender, PREPARE, timeout=HANG)).succeeded == (A, B)
        assert len(node.calls) == 1
    node = Node(refusing(Status.RESOURCE_EXHAUSTED))
    node.broadcast_transaction_message = busy = Busy()
    async with sending(node) as sender:
        result = await said(sender, PREPARE, timeout=HANG)
        assert {error.status for error in result.failed.values()} == {Status.UNAVAILABLE}
        assert busy.calls == 3
    node = Node(refusing(Status.RESOURCE_EXHAUSTED))
    async with sending(node, retry_attempts=0) as sender:
        result = await said(sender, PREPARE)
        assert {error.status for error in result.failed.values()} == {Status.RESOURCE_EXHAUSTED}
        assert all(isinstance(error, NetworkError) for error in result.failed.values())
        assert node.calls == []


class Busy:
    """A call that always fails."""

    calls = 0

    async def __call__(self, request):
        self.calls += 1
        raise GRPCError(Status.UNAVAILABLE)


@pytest.mark.parametrize("status", [Status.PERMISSION_DENIED, Status.INVALID_ARGUMENT, Status.NOT_FOUND])
async def test_permanent_stream_error_is_returned_without_retry(status):
    node = Node(refusing(status))
    async with sending(node) as sender:
        failed = (await said(sender, PREPARE)).failed
        assert [(error.status, error.message) for error in failed.values()] == [(status, "so")] * 2
        assert node.calls == []


async def test_streamed_2pc_rejection_is_attributed_to_the_right_actor():
    def answer(frame):
        results = [TransactionMessageResponse(success=True), TransactionMessageResponse(error_message="no")]
        return ExchangeAnswersProto(answers=[ExchangeAnswerProto(number=frame.requests[0].number, results=results)])

    async with sending(Node(answer)) as sender:
        result = await said(sender, PREPARE, targets=(B, A))
        assert result.succeeded == (A,)
        assert isinstance(result.failed[B], TransactionRefused)


@pytest.mark.parametrize("end", ["the stream ends", "it wants a call"])
async def test_unanswered_stream_request_falls_back_to_a_unary_call(end):
    def answer(frame):
        if end == "it wants a call":
            return ExchangeAnswersProto(answers=[ExchangeAnswerProto(number=each.number) for each in frame.requests])
        return None

    node = Node(answer)
    async with sending(node) as sender:
        assert (await said(sender, PREPARE)).succeeded == (A, B)
        [call] = node.calls
        assert TransactionMessageConverter.from_proto(call.message) == PREPARE
        if end == "the stream ends":
            assert begun(sender, Commit(ID)) == (None, [])


async def test_timed_out_stream_request_is_not_retried_and_its_late_response_ignored():
    node = Node(lambda frame: ExchangeAnswersProto())
    async with sending(node) as sender:
        result = await said(sender, PREPARE, timeout=0.05)
        assert {error.status for error in result.failed.values()} == {Status.DEADLINE_EXCEEDED}
        assert node.calls == []
        node.answer = lambda frame: ExchangeAnswersProto(done=[1, 2])
        assert (await said(sender, Abort(ID))).succeeded == (A, B)
    assert node.opened == 1


async def test_response_to_an_unknown_request_closes_the_2pc_message_stream():
    node = Node(lambda frame: ExchangeAnswersProto(done=[99]))
    async with sending(node) as sender:
        result = await said(sender, PREPARE)
        assert result.failed.keys() | set(result.succeeded) == {A, B}
        assert sender._messenger._exchanges.find(THERE) is None


async def test_cancelled_stream_request_calls_its_callback_only_once():
    node = Node(lambda frame: ExchangeAnswersProto())
    async with sending(node) as sender:
        posted, results = begun(sender, PREPARE)
        posted.cancel()
        posted.cancel()
        assert results == [None]
        node.answer = lambda frame: ExchangeAnswersProto(done=[1, 2])
        await said(sender, Abort(ID))
        assert results == [None]


async def test_closing_the_sender_fails_pending_stream_requests():
    async with sending(Node(lambda frame: ExchangeAnswersProto())) as sender:
        _, results = begun(sender, PREPARE)
    [result] = results
    assert result.failed
    assert not result.succeeded


@pytest.mark.slow(all_loops=True)
async def test_large_unlogged_or_excess_2pc_messages_bypass_the_batching_stream():
    node = Node(lambda frame: ExchangeAnswersProto())
    async with sending(node) as sender:
        large = Prepare(ID, (TransactionOperation("1", A, "x", "y" * 100_000),))
        by_hand = Commit(TransactionId.generate(HERE))
        many = [AddressableReference("Account", StringKey(str(number))) for number in range(1_001)]
        assert begun(sender, Commit(ID), targets=many) == begun(sender, Abort(ID, "z" * 100_000)) == (None, [])
        assert begun(sender, large, targets=(A,)) == begun(sender, by_hand) == (None, [])
        some = [begun(sender, Commit(ID))[0] for _ in range(1_100)]
        assert [posted is None for posted in some] == [False] * 1_024 + [True] * 76


async def test_peer_without_the_2pc_streaming_rpc_is_probed_once_and_gets_unary_calls():
    async with sending(Node()) as sender:
        assert begun(sender, PREPARE) == (None, [])
        await until(lambda: sender._messenger._exchanges._again)
        for _ in range(5):
            assert begun(sender, PREPARE) == (None, [])
            assert (await sender.broadcast_message([A, B], PREPARE)).succeeded == (A, B)
        stats = await sender.get_stats()
        assert (stats.total_requests, stats.total_errors) == (6, 1)


@pytest.mark.slow
async def test_transactions_make_no_unary_calls_once_2pc_message_streams_are_open():
    async with bank("a", "b", "c") as cluster:
        node = cluster.nodes["a"]
        await opened(node.sender, NodeId("b"), NodeId("c"))
        before = (await node.sender.get_stats()).total_requests

        async def some(number):
            for _ in range(5):
                ended = await transfer(node, account("b", number), account("c", number), 10)
                assert ended.kind is StateKind.COMMITTED

        async with anyio.create_task_group() as tasks:
            for number in range(20):
                tasks.start_soon(some, number)
        with pytest.raises(TransactionAborted, match="not enough money"):
            await transfer(node, account("b", 99), account("c", 99), 1_000)
        assert (await node.sender.get_stats()).total_requests == before
        assert {(cluster.balance("b", n), cluster.balance("c", n)) for n in range(20)} == {(50, 150)}
        assert cluster.nodes["b"].participants.in_doubt == 0


@pytest.mark.slow
async def test_transfers_apply_exactly_once_when_2pc_message_streams_are_cut():
    async with bank("a", "b", "c") as cluster:
        node, moved, over, names = cluster.nodes["a"], 0, anyio.Event(), set()

        async def some(number):
            nonlocal moved
            for turn in count():
                if over.is_set():
                    return
                name = f"{number}, {turn // 50}"  # another one before its money is at an end
                names.add(name)
                await node.coordinator.transact(
                    [(account("b", name), "debit", {"amount": 1}), (account("c", name), "credit", {"amount": 1})]
                )
                moved += 1

        async with anyio.create_task_group() as tasks:
            for number in range(8):
                tasks.start_soon(some, number)
            for _ in range(5):
                await opened(node.sender, NodeId("b"), NodeId("c"))
                enough = moved + 20
                await until(lambda enough=enough: moved >= enough)
                await cluster.wires.cut()
            over.set()
        await until(lambda: not node.coordinator.under_way)
        assert sum(100 - cluster.balance("b", name) for name in names) == moved
        assert sum(cluster.balance("c", name) - 100 for name in names) == moved


@pytest.mark.slow
@pytest.mark.usefixtures("virtual_time")
async def test_snapshot_whose_response_is_too_large_for_the_stream_waits_for_a_locked_actor():
    class Page:
        def initial(self, actor):
            return "x" * 5_000

        def apply(self, state, operation):
            return state

    async def unlock():
        await anyio.sleep(5)
        await there.participants.abort(pages[0], holder, "done")

    pages = [AddressableReference("Page", StringKey(key)) for key in "xy"]
    async with bank("a", "b", participant_config=ParticipantConfig(lock_timeout=0.5)) as nodes:
        here, there = nodes.nodes.values()
        there.register("Page", Page())
        here.sender.resolver.add(NodeInfo(there.node_id, "b", 1, NodeCapabilities(("Page",))))
        await opened(here.sender, there.node_id)
        holder = TransactionId.new(here.node_id)
        await there.participants.prepare(pages[0], holder, [TransactionOperation("1", pages[0], "edit")])
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(unlock)
            assert await here.coordinator.snapshot(pages, within=15) == dict.fromkeys(pages, "x" * 5_000)
