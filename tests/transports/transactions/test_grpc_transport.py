"""GrpcTransactionMessageSender against scripted nodes: retries, timeouts and broadcasts."""

import pickle
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import anyio
import pytest
from grpclib.exceptions import GRPCError
from h2.errors import ErrorCodes

import orbit_net._rpc.client.pool.connection_pool as pool_module
from orbit_net.client import BreakerPolicy, ConnectionPool, TransportConfig
from orbit_net.details import ErrorInfo
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import (
    AddressableNotFound,
    CallReset,
    ConfigurationError,
    ConnectError,
    DecodeError,
    NetworkError,
    NodeNotFound,
    OrbitTimeout,
    RpcError,
    TransactionRefused,
    Unavailable,
)
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions import BroadcastMessageResponse, TransactionMessageResponse
from orbit_net.proto.orbit.transactions.services import TransactionServiceBase
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork, virtual_time
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    ActorState,
    Commit,
    Delivery,
    GrpcTransactionMessageSender,
    Prepare,
    QueryStatus,
    Read,
    StateKind,
    StatusResponse,
    TransactionId,
    TransactionMessageConverter,
    TransactionOperation,
    TransactionState,
    TransactionVote,
    Vote,
    retry_table,
)
from support.memory import HANG

pytestmark = pytest.mark.anyio

HERE = NodeId("here")
ID = TransactionId.generate(HERE)
QUICK = TransportConfig(retry_backoff_initial=0.001, request_timeout=5.0)


def actor(node, number=1):
    return AddressableReference(f"Account-{node}", StringKey(str(number)))


MESSAGES = {
    "Prepare": Prepare(ID, (TransactionOperation("1", actor("a"), "x"),)),
    "Vote": Vote(ID, actor("a"), TransactionVote.yes()),
    "Commit": Commit(ID),
    "Abort": Abort(ID),
    "Acknowledge": Acknowledge(ID, actor("a")),
    "QueryStatus": QueryStatus(ID),
    "StatusResponse": StatusResponse(ID, TransactionState(StateKind.COMMITTED)),
    "Read": Read(ID),
    "ActorState": ActorState(ID, "1"),
}
TRIES = dict.fromkeys(MESSAGES, 4) | {"QueryStatus": 1, "StatusResponse": 1, "ActorState": 1}


class Scripted(TransactionServiceBase):
    """Answers each request with the next of ``answers``: a status to fail with, or a response; then it acknowledges."""

    def __init__(self, *answers):
        self.answers = list(answers)
        self.heard = []

    def _next(self, request):
        self.heard.append(request)
        answer = self.answers.pop(0) if self.answers else None
        if isinstance(answer, Status):
            raise GRPCError(answer, "as the script says")
        return answer

    async def send_transaction_message(self, request):
        answer = self._next(request)
        return TransactionMessageResponse(success=True, processing_time_ms=5) if answer is None else answer

    async def broadcast_transaction_message(self, request):
        answer = self._next(request)
        if answer is not None:
            return answer
        results = [TransactionMessageResponse(success=True)] * len(request.targets)
        return BroadcastMessageResponse(successful_sends=len(results), results=results)


@asynccontextmanager
async def sending(config=QUICK, breaker=None, **services):
    """Give ``(sender, wires)`` that reaches the named services, each a node of its own."""
    infos = [NodeInfo(NodeId(name), name, 1, NodeCapabilities((f"Account-{name}",))) for name in (*services, "gone")]
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            wires = MemoryNetwork(tasks)
            async with anyio.create_task_group() as servers:
                started = anyio.Event()
                stop = anyio.Event()

                async def serve(name, service):
                    async with Server([service]) as server:
                        wires.serve(f"{name}:1", server.serve_stream)
                        started.set()
                        await stop.wait()

                for name, service in services.items():
                    started = anyio.Event()
                    servers.start_soon(serve, name, service)
                    await started.wait()
                async with ConnectionPool(config, connector=wires.connect, breaker=breaker) as pool:
                    async with GrpcTransactionMessageSender(HERE, StaticNodeResolver(infos), pool=pool) as sender:
                        yield sender, wires
                stop.set()
                await wires.close()


def test_retry_table_has_the_documented_policy_for_every_message_kind():
    table = retry_table(TransportConfig())
    assert {kind.__name__ for kind in table} == set(MESSAGES)
    for kind, policy in table.items():
        if TRIES[kind.__name__] == 1:
            assert policy is None
            continue
        assert (policy.initial_backoff, policy.backoff_multiplier, policy.attempts) == (0.1, 2.0, 4)
        assert policy.retryable_status_codes == {
            Status.UNAVAILABLE,
            Status.DEADLINE_EXCEEDED,
            Status.RESOURCE_EXHAUSTED,
        }
    assert set(retry_table(TransportConfig(retry_attempts=0)).values()) == {None}


@pytest.mark.parametrize("way", ["send", "broadcast"])
@pytest.mark.parametrize("kind", MESSAGES)
async def test_unavailable_is_retried_as_often_as_the_message_kind_allows(kind, way):
    node = Scripted(*[Status.UNAVAILABLE] * 9)
    async with sending(a=node) as (sender, _):
        if way == "send":
            with pytest.raises(RpcError) as raised:
                await sender.send_message(actor("a"), MESSAGES[kind])
            assert raised.value.retryable
        else:
            result = await sender.broadcast_message([actor("a")], MESSAGES[kind])
            assert result.failed[actor("a")].status is Status.UNAVAILABLE
        assert len(node.heard) == TRIES[kind]


@pytest.mark.parametrize("status", [Status.INVALID_ARGUMENT, Status.NOT_FOUND, Status.PERMISSION_DENIED])
async def test_sender_does_not_retry_permanent_status_codes(status):
    node = Scripted(status, status)
    async with sending(a=node) as (sender, _):
        with pytest.raises(RpcError) as raised:
            await sender.send_message(actor("a"), Commit(ID))
        assert (raised.value.status, raised.value.retryable) == (status, False)
        result = await sender.broadcast_message([actor("a")], Commit(ID))
        assert result.failed[actor("a")].status is status
        assert len(node.heard) == 2


async def error_of(way, sender, message):
    """Return the error of sending ``message`` to node a."""
    with pytest.raises(RpcError) as raised:
        if way == "send":
            await sender.send_message(actor("a"), message)
        else:
            (await sender.broadcast_message([actor("a", 1), actor("a", 2)], message)).raise_for_failures()
    return raised.value


@pytest.mark.parametrize("way", ["send", "broadcast"])
@pytest.mark.parametrize("status", [status for status in Status if status is not Status.OK])
async def test_exactly_the_retried_statuses_end_as_network_errors_or_timeouts(status, way):
    node = Scripted(*[status] * 9)
    async with sending(a=node) as (sender, _):
        error = await error_of(way, sender, Commit(ID))
    assert error.status is status
    assert isinstance(error, (NetworkError, OrbitTimeout)) == error.retryable == (len(node.heard) == 4)


async def test_resource_exhausted_is_a_network_error_when_a_broadcast_is_resent_to_each_target():
    node = Scripted(BroadcastMessageResponse(failed_sends=1), *[Status.RESOURCE_EXHAUSTED] * 8)
    async with sending(a=node) as (sender, _):
        assert isinstance(await error_of("broadcast", sender, Commit(ID)), NetworkError)
    assert len(node.heard) == 9


@pytest.mark.parametrize("way", ["send", "broadcast"])
async def test_resource_exhausted_keeps_its_attributes_as_a_network_error_and_in_a_pickle(way):
    class Full(Scripted):
        def _next(self, request):
            current_call().trailing_metadata = {"queue": "7"}
            current_call().abort(Status.RESOURCE_EXHAUSTED, "full", details=[ErrorInfo(reason="QUEUE")])

    async with sending(a=Full()) as (sender, _):
        raised = await error_of(way, sender, Commit(ID))
    for error in (raised, pickle.loads(pickle.dumps(raised))):
        assert isinstance(error, NetworkError)
        assert error.args == (Status.RESOURCE_EXHAUSTED, "full", raised.details)
        assert (error.status, error.message, error.retryable) == (Status.RESOURCE_EXHAUSTED, "full", True)
        assert str(error) == "RESOURCE_EXHAUSTED: full"
        assert error.trailing_metadata["queue"] == "7"
        assert error.detail(ErrorInfo).reason == "QUEUE"


async def test_reset_with_enhance_your_calm_is_a_network_error_and_still_a_call_reset():
    class Resetting(Scripted):
        async def send_transaction_message(self, request):
            current_call()._stream.reset(ErrorCodes.ENHANCE_YOUR_CALM)
            await anyio.sleep_forever()

    async with sending(a=Resetting()) as (sender, _):
        raised = await error_of("send", sender, Commit(ID))
    for error in (raised, pickle.loads(pickle.dumps(raised))):
        assert isinstance(error, CallReset)
        assert isinstance(error, NetworkError)
        assert error.status is Status.RESOURCE_EXHAUSTED


@pytest.mark.parametrize("way", ["send", "broadcast"])
async def test_message_above_the_senders_own_limit_is_not_a_network_error(way):
    node = Scripted()
    async with sending(TransportConfig(max_message_size=2_000), a=node) as (sender, _):
        error = await error_of(way, sender, Abort(ID, "x" * 2_000))
    assert (type(error), error.status, node.heard) == (RpcError, Status.RESOURCE_EXHAUSTED, [])


async def test_sender_repeats_the_same_request_after_a_transient_failure():
    reply = TransactionMessageConverter.to_proto(Vote(ID, actor("a"), TransactionVote.yes()))
    node = Scripted(Status.RESOURCE_EXHAUSTED, TransactionMessageResponse(success=True, reply=reply))
    async with sending(a=node) as (sender, _):
        assert await sender.send_message(actor("a"), MESSAGES["Prepare"]) == Vote(ID, actor("a"), TransactionVote.yes())
        [first, second] = node.heard
        assert first == second
        assert (second.sender_node_id, second.target_actor_type, second.target_actor_key, second.timeout_ms) == (
            "default:here",
            "Account-a",
            "1",
            5_000,
        )
        assert second.inline_reply


async def test_participant_rejection_raises_transaction_refused_without_retry():
    node = Scripted(TransactionMessageResponse(error_message="never prepared"), TransactionMessageResponse())
    async with sending(a=node) as (sender, _):
        with pytest.raises(TransactionRefused, match=r"^never prepared$"):
            await sender.send_message(actor("a"), Commit(ID))
        with pytest.raises(TransactionRefused, match=r"^no reason given$"):
            await sender.send_message(actor("a"), Commit(ID))
        assert len(node.heard) == 2


async def test_send_fails_for_an_unknown_actor_unknown_node_or_unreachable_node():
    async with sending(a=Scripted()) as (sender, wires):
        with pytest.raises(AddressableNotFound):
            await sender.send_message(actor("z"), Commit(ID))
        with pytest.raises(NodeNotFound):
            await sender.send_message(actor("a"), Commit(ID), node=NodeId("z"))
        with pytest.raises(RpcError) as raised:
            await sender.send_message(actor("gone"), Commit(ID))
        assert raised.value.status is Status.UNAVAILABLE
        assert not wires.streams


async def test_broadcast_sends_one_concurrent_request_per_node():
    both = anyio.Event()
    waiting = []

    class Meeting(Scripted):
        async def broadcast_transaction_message(self, request):
            waiting.append(self)
            if len(waiting) == 2:
                both.set()
            await both.wait()
            return await super().broadcast_transaction_message(request)

    one, two = Meeting(), Meeting()
    targets = [actor("a", 1), actor("b", 1), actor("a", 2), actor("a", 1)]
    operations = tuple(TransactionOperation(str(n), target, "x") for n, target in enumerate(targets))
    async with sending(a=one, b=two) as (sender, _):
        result = await sender.broadcast_message(targets, Prepare(ID, operations), timeout=3.0)
        assert result.succeeded == (actor("a", 1), actor("b", 1), actor("a", 2))
        assert not result.failed
        assert str(result) == "3 of 3 delivered"
        [first], [second] = one.heard, two.heard
        assert [target.actor_key for target in first.targets] == ["1", "2"]
        assert [operation.operation_id for operation in first.message.prepare.operations] == ["0", "2", "3"]
        assert [operation.operation_id for operation in second.message.prepare.operations] == ["1"]
        assert first.timeout_ms == 3_000
        assert (await sender.broadcast_message([], Commit(ID))).deliveries == {}


@pytest.mark.slow
async def test_broadcast_is_split_into_requests_of_at_most_1000_targets():
    node = Scripted()
    targets = [actor("a", number) for number in range(2_001)]
    operations = tuple(TransactionOperation(str(n), target, "x") for n, target in enumerate(targets))
    async with sending(a=node) as (sender, _):
        assert (await sender.broadcast_message(targets, Prepare(ID, operations))).succeeded == tuple(targets)
    sizes = sorted((len(request.targets), len(request.message.prepare.operations)) for request in node.heard)
    assert sizes == [(1, 1), (1_000, 1_000), (1_000, 1_000)]


async def test_broadcast_result_reports_the_error_of_each_failed_target():
    answers = [TransactionMessageResponse(success=True), TransactionMessageResponse(error_message="no")]
    node = Scripted(BroadcastMessageResponse(successful_sends=1, failed_sends=1, errors=["x"], results=answers))
    targets = [actor("a", 1), actor("gone"), actor("z"), actor("a", 2)]
    async with sending(a=node) as (sender, _):
        result = await sender.broadcast_message(targets, Commit(ID))
        assert tuple(result.deliveries) == tuple(targets)
        assert result.succeeded == (actor("a", 1),)
        kinds = {str(target): type(error) for target, error in result.failed.items()}
        assert kinds == {
            "Account-gone/1": Unavailable,
            "Account-z/1": AddressableNotFound,
            "Account-a/2": TransactionRefused,
        }
        assert str(result).startswith("1 of 4 delivered; Account-gone/1: UNAVAILABLE")


async def test_partial_broadcast_failure_without_details_is_resent_per_target():
    none = BroadcastMessageResponse(successful_sends=2)
    single = BroadcastMessageResponse(failed_sends=1, errors=["Account-a/1: no"])
    some = BroadcastMessageResponse(successful_sends=1, failed_sends=1, errors=["no"])
    node = Scripted(none, single, some, TransactionMessageResponse(success=True), Status.NOT_FOUND)
    targets = [actor("a", 1), actor("a", 2)]
    async with sending(a=node) as (sender, _):
        assert (await sender.broadcast_message(targets, Commit(ID))).succeeded == tuple(targets)
        failed = (await sender.broadcast_message(targets[:1], Commit(ID))).failed
        assert str(failed[targets[0]]) == "Account-a/1: no"
        result = await sender.broadcast_message(targets, Commit(ID))
        assert (len(result.succeeded), len(result.failed)) == (1, 1)
        assert [type(request).__name__ for request in node.heard[-3:]] == [
            "BroadcastMessageRequest",
            "TransactionMessageRequest",
            "TransactionMessageRequest",
        ]


async def test_resend_to_each_target_keeps_the_timeout_of_the_broadcast():
    node = Scripted(BroadcastMessageResponse(failed_sends=1))
    async with sending(TransportConfig(request_timeout=600), a=node) as (sender, _):
        await sender.broadcast_message([actor("a", 1), actor("a", 2)], Commit(ID), timeout=60)
    assert [0 < request.timeout_ms <= 60_000 for request in node.heard] == [True] * 3


async def test_sender_closes_its_own_pool_but_not_one_that_it_was_lent():
    async with GrpcTransactionMessageSender(HERE, StaticNodeResolver([])) as owner:
        async with GrpcTransactionMessageSender(HERE, owner.resolver, pool=owner.pool):
            pass
        assert owner.pool.running
    assert not owner.pool.running


async def test_broadcast_response_with_too_few_results_is_a_decode_error():
    node = Scripted(BroadcastMessageResponse(results=[TransactionMessageResponse(success=True)]))
    async with sending(a=node) as (sender, _):
        result = await sender.broadcast_message([actor("a", 1), actor("a", 2)], Commit(ID))
        assert {type(error) for error in result.failed.values()} == {DecodeError}


async def test_timeout_in_a_transaction_request_is_at_most_that_of_one_attempt():
    node = Scripted()
    async with sending(a=node) as (sender, _):
        await sender.send_message(actor("a"), Commit(ID), timeout=60)
        await sender.broadcast_message([actor("a")], Commit(ID), timeout=60)
    assert [request.timeout_ms for request in node.heard] == [1_000 * QUICK.request_timeout] * 2


@pytest.mark.usefixtures("virtual_time")
async def test_send_timeout_is_propagated_as_the_call_deadline():
    seen = []

    class Slow(Scripted):
        async def send_transaction_message(self, request):
            seen.append(current_call().deadline.time_remaining())
            await anyio.sleep_forever()

    async with sending(a=Slow()) as (sender, _):
        with pytest.raises(OrbitTimeout) as raised:
            await sender.send_message(actor("a"), Commit(ID), timeout=2)
        assert raised.value.status is Status.DEADLINE_EXCEEDED
        assert seen == [pytest.approx(2, abs=0.5)]  # a Deadline counts real time, so a stall shortens it


@pytest.mark.usefixtures("virtual_time")
async def test_broadcast_logs_a_cause_once_for_all_actors_of_a_node(caplog):
    async with sending(TransportConfig(retry_attempts=0), a=Scripted()) as (sender, _):
        gone = [AddressableReference("Account-gone", StringKey(str(key))) for key in range(50)]
        await sender.broadcast_message([actor("a"), *gone], Commit(ID))
    [warning] = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert "1 of 51 delivered; Account-gone/0 and 49 more: " in warning
    assert warning.count("no in-memory server listens") == 1


async def test_broadcast_warns_once_for_each_kind_of_failure(caplog):
    async with sending(TransportConfig(retry_attempts=0), a=Scripted()) as (sender, _):
        some = await sender.broadcast_message([actor("a"), actor("gone")], Commit(ID))
        assert some.succeeded == (actor("a"),)
        with pytest.raises(NetworkError, match="no in-memory server listens") as raised:
            some.raise_for_failures()
        with pytest.raises(NetworkError):
            some.raise_for_failures()
        assert raised.value.__notes__ == [str(some)]
        [warning] = [record for record in caplog.records if record.levelname == "WARNING"]
        assert "1 of 2 delivered" in warning.getMessage()
        caplog.clear()
        none = await sender.broadcast_message([actor("gone"), actor("nowhere")], Commit(ID))
        assert none.succeeded == ()
        assert str(none).startswith("0 of 2 delivered; Account-gone/1: ")
        with pytest.raises(NetworkError):
            none.raise_for_failures()
        [warning] = [record for record in caplog.records if record.levelname == "WARNING"]
        assert "0 of 2 delivered" in warning.getMessage()
        for message, warnings in ((Commit(ID), 1), (Abort(ID, "no"), 2)):  # a repetition is none, another message is
            await sender.broadcast_message([actor("gone"), actor("nowhere")], message)
            assert len([record for record in caplog.records if record.levelname == "WARNING"]) == warnings
        empty = await sender.broadcast_message([], Commit(ID))
        assert empty.deliveries == {}
        empty.raise_for_failures()


async def test_circuit_breaker_opens_only_for_the_repeatedly_failing_node():
    breaker = BreakerPolicy(failures=5, isolation=60.0)
    async with sending(TransportConfig(retry_attempts=0), breaker, a=Scripted()) as (sender, _):
        for _ in range(5):
            with pytest.raises(NetworkError) as raised:
                await sender.send_message(actor("gone"), Commit(ID))
            assert raised.value.status is Status.UNAVAILABLE
        with pytest.raises(ConnectError, match="circuit breaker for gone:1 is open"):
            await sender.send_message(actor("gone"), Commit(ID))
        result = await sender.broadcast_message([actor("gone"), actor("a")], Commit(ID))
        assert isinstance(result.failed[actor("gone")], ConnectError)
        assert result.succeeded == (actor("a"),)


async def test_sender_cleans_up_its_own_pool_while_open_and_closes_it_on_exit(monkeypatch):
    cleaned = anyio.Event()
    monkeypatch.setattr(pool_module, "CLEANUP_INTERVAL", 0.01)
    asked = []

    async def cleanup(self, max_idle=pool_module.MAX_IDLE):
        asked.append(max_idle)
        cleaned.set()
        return 0

    monkeypatch.setattr(ConnectionPool, "cleanup_idle_connections", cleanup)
    sender = GrpcTransactionMessageSender(HERE, StaticNodeResolver([]), TransportConfig(request_timeout=1.0))
    assert sender.pool.config.request_timeout == 1.0
    with pytest.raises(ConfigurationError, match="not open"):
        await sender.pool.get_connection("a:1")
    with anyio.fail_after(HANG):
        async with sender:
            await cleaned.wait()
            stats = await sender.get_stats()
            assert (stats.total_connections, stats.total_requests) == (0, 0)
    assert set(asked) == {600.0}
    assert sender.pool.closed
    with pytest.raises(ConfigurationError, match="not both"):
        GrpcTransactionMessageSender(HERE, StaticNodeResolver([]), TransportConfig(), pool=sender.pool)


def test_pool_cleans_every_five_minutes_connections_idle_for_ten():
    assert (pool_module.CLEANUP_INTERVAL, pool_module.MAX_IDLE) == (300.0, 600.0)
    assert Delivery().error is None


THERE = NodeId("there")
ACTOR = AddressableReference("Account", StringKey("1"))
UNANSWERED = [
    Prepare(ID, ()),
    Commit(ID),
    Abort(ID, "no"),
    Acknowledge(ID, ACTOR, success=True),
    QueryStatus(ID),
    StatusResponse(ID, TransactionState(StateKind.COMMITTED)),
]


class Mute(TransactionServiceBase):
    """Counts and says nothing."""

    def __init__(self):
        self.asked = 0

    async def send_transaction_message(self, request):
        self.asked += 1
        await anyio.sleep_forever()

    async def broadcast_transaction_message(self, request):
        await self.send_transaction_message(request)


@pytest.mark.parametrize("way", ["send", "broadcast"])
@pytest.mark.parametrize("message", UNANSWERED, ids=lambda message: type(message).__name__)
async def test_each_attempt_to_a_silent_node_gets_the_full_request_timeout(message, way):
    mute, config = Mute(), TransportConfig(request_timeout=20.0)
    resolver = StaticNodeResolver([NodeInfo(THERE, "there", 1, NodeCapabilities(("Account",)))])
    async with virtual_time(), Server([mute]) as server, anyio.create_task_group() as tasks:
        network = MemoryNetwork(tasks)
        network.serve("there:1", server.serve_stream)
        async with (
            ConnectionPool(config, connector=network.connect) as pool,
            GrpcTransactionMessageSender(HERE, resolver, pool=pool) as sender,
        ):
            began = anyio.current_time()
            if way == "send":
                with pytest.raises(OrbitTimeout):
                    await sender.send_message(ACTOR, message)
            else:
                result = await sender.broadcast_message([ACTOR], message)
                assert isinstance(result.failed[ACTOR], OrbitTimeout)
            attempts = 1 if retry_table(config)[type(message)] is None else 4
            assert mute.asked == attempts
            assert anyio.current_time() - began == pytest.approx(20.0 * attempts, abs=5)
        server.close()
        await network.close()
        tasks.cancel_scope.cancel()


async def test_cancelled_caller_sends_nothing_on_an_open_connection():
    service = Scripted()
    async with sending(a=service) as (sender, _):
        await sender.send_message(actor("a"), Commit(ID))
        sender.resolver.resolve_node = AsyncMock(return_value=await sender.resolver.resolve_node(NodeId("a")))
        with anyio.CancelScope() as scope:
            scope.cancel()
            await sender.send_message(actor("a"), Abort(ID), node=NodeId("a"))
        await sender.send_message(actor("a"), Commit(ID))
        assert scope.cancelled_caught
        assert len(service.heard) == 2
        assert (await sender.get_stats()).total_requests == 2
