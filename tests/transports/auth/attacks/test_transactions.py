"""Transaction messages of an unauthenticated peer are rejected cheaply, on secured and open clusters."""

import time
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from uuid import uuid4

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import (
    AbortMessage,
    AckMessage,
    BroadcastMessageRequest,
    CommitMessage,
    ExchangeRequestProto,
    ExchangeRequestsProto,
    HealthCheckRequest,
    PrepareMessage,
    ReadMessage,
    StatusResponseMessage,
    Target,
    TransactionIdProto,
    TransactionMessageProto,
    TransactionMessageRequest,
    TransactionOperationProto,
    TransactionStateProto,
    TransactionStateProtoStateType,
    TransactionStatusRequest,
    TransactionVoteProto,
    VoteMessage,
)
from orbit_net.proto.orbit.transactions.services import TransactionExchangeStub, TransactionServiceStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from orbit_net.transactions import ParticipantConfig, StateKind, TransactionId, TransactionOperation, VoteKind
from support.cpu_limits import cheap, few_calls
from support.settle import turns
from support.timeouts import HANG
from support.txnet import CURIOUS, account, bank, transfer

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.usefixtures("virtual_time")]

QUIET = ParticipantConfig(ask_initial=HANG, ask_max=HANG)
"""Participants in doubt wait to be told."""
MIB = 1_048_576
NOW = int(time.time() * 1_000)
FAR = 2**63 - 1


def known(name):
    """Return the security of a node whose cluster has a secret."""
    return ClusterSecurity(secret=ClusterSecret("what the nodes of this bank know"))


@pytest.fixture(params=["open", "secured"])
def secure(request):
    """Without security, and with a secret that the stranger does not know."""
    return known if request.param == "secured" else None


@asynccontextmanager
async def attacked(secure, **options):
    """Give a bank of three nodes and a stranger's stub to one of them; a transfer goes through it afterwards."""
    async with bank("a", "b", "c", secure=secure, **options) as cluster:
        async with Channel("b:1", connector=cluster.wires.connector("b:1")) as channel:
            yield cluster, TransactionServiceStub(channel)
        before = cluster.balance("b")
        assert (await transfer(cluster.nodes["a"], account("b"), account("c"), 1)).kind is StateKind.COMMITTED
        assert cluster.balance("b") == before - 1


def identity(coordinator, **fields):
    """Return the id of a transaction that nobody has begun."""
    return TransactionIdProto(**{"id": str(uuid4()), "coordinator_node": coordinator, "created_at": NOW} | fields)


def prepare(of, *actors, amount=50):
    """Return a Prepare that takes money of some actors."""
    operations = [
        TransactionOperationProto(
            operation_id=str(number),
            target_actor_type=actor.addressable_type,
            target_actor_key=str(actor.key),
            operation_type="debit",
            operation_data=f'{{"amount":{amount}}}',
        )
        for number, actor in enumerate(actors)
    ]
    return TransactionMessageProto(prepare=PrepareMessage(transaction_id=of, operations=operations, timeout_ms=9_000))


async def say(stub, sender, message, actor=None):
    """Send one message; return the response, or the status of the error."""
    actor = actor or account("b")
    request = TransactionMessageRequest(
        sender_node_id=sender,
        target_actor_type=actor.addressable_type,
        target_actor_key=str(actor.key),
        message=message,
        inline_reply=True,
    )
    try:
        return await stub.send_transaction_message(request, timeout=HANG)
    except RpcError as error:
        return error.status


def refused(cluster):
    """Return how much the node under attack has refused."""
    return cluster.nodes["b"].service.gate.refused


NAMES = ["mallory", "(prod:a)", "a", "(default:a)", "b"]
"""Made up, of another namespace, another node, the same as Orbit-RS writes it, the node under attack itself."""


@pytest.mark.parametrize("log", [{}, {"log_id": 7, "number": FAR}], ids=["orbit-rs", "ours"])
@pytest.mark.parametrize("name", NAMES)
async def test_prepare_from_an_outsider_is_denied_under_any_node_name(secure, name, log):
    async with attacked(secure) as (cluster, stub):
        of = identity(name, **log)
        assert await say(stub, name, prepare(of, account("b"))) is Status.PERMISSION_DENIED
        assert refused(cluster) == 1
        done = await say(stub, name, TransactionMessageProto(commit=CommitMessage(transaction_id=of)))
        assert done is Status.PERMISSION_DENIED or not done.success
        assert (cluster.balance("b"), cluster.nodes["b"].participants.in_doubt) == (100, 0)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("name", NAMES)
async def test_transactional_read_from_an_outsider_is_denied(secure, name):
    async with attacked(secure) as (cluster, stub):
        message = TransactionMessageProto(read=ReadMessage(transaction_id=identity(name, log_id=7)))
        assert await say(stub, name, message) is Status.PERMISSION_DENIED
        assert refused(cluster) == 1


@pytest.mark.release
async def test_outsider_cannot_lock_an_actor_by_flooding_prepares(secure):
    async with attacked(secure, participant_config=QUIET) as (
        cluster,
        stub,
    ):
        with few_calls(2_500_000):
            for number in range(300):
                name = NAMES[number % len(NAMES)]
                message = prepare(identity(name, log_id=number % 2, previous_attempts=FAR), account("b"))
                assert await say(stub, name, message) is Status.PERMISSION_DENIED
        assert refused(cluster) == 300
        assert cluster.nodes["b"].participants.in_doubt_transactions == []


@pytest.mark.slow(all_loops=True)
async def test_non_member_cannot_make_a_2pc_participant_treat_future_transactions_as_pruned(secure):
    async with attacked(secure, participant_config=ParticipantConfig(remembered=1)) as (cluster, stub):
        await transfer(cluster.nodes["a"], account("b"), account("c"), 1)
        log = cluster.nodes["a"].coordinator._engine._core.log_id
        for far in ({"created_at": FAR}, {"log_id": log ^ 1, "number": 2**64 - 1}, {"log_id": 1, "number": FAR}):
            for number in range(3):
                of = identity("a", **far)
                assert await say(stub, "a", prepare(of, account("b", number))) is Status.PERMISSION_DENIED
                await say(stub, "a", TransactionMessageProto(commit=CommitMessage(transaction_id=of)))
        horizons = cluster.nodes["b"].participants._host.core._history._horizons
        assert [place for (_, log_id), place in horizons.items() if log_id != log or place >= 2**62] == []


@pytest.mark.slow(all_loops=True)
async def test_prepares_forged_for_a_down_coordinator_take_half_the_quota_and_can_be_resolved():
    async with attacked(None, participant_config=replace(CURIOUS, max_in_doubt=10)) as (cluster, stub):
        await cluster.stop("c")
        assert await say(stub, "c", prepare(identity("c", log_id=7), account("b"))) is Status.UNAVAILABLE
        actors = [account("b", number) for number in range(10)]
        votes = [await say(stub, "c", prepare(identity("c"), actor), actor) for actor in actors]
        assert [vote.reply.vote.vote.vote_type.value for vote in votes] == [0] * 5 + [1] * 5
        await transfer(cluster.nodes["a"], account("b", 9), account("a"), 1)
        await cluster.start("c")
        participants = cluster.nodes["b"].participants
        for forged in participants.in_doubt_transactions:  # they look like those of a program that has restarted
            await participants.resolve(forged, commit=False)
        assert participants.in_doubt == 0
        assert [cluster.balance("b", number) for number in range(5)] == [100] * 5


@pytest.mark.slow(all_loops=True)
async def test_outsider_cannot_commit_or_abort_an_in_doubt_transaction(secure):
    async with attacked(secure, participant_config=QUIET) as (
        cluster,
        stub,
    ):
        participants = cluster.nodes["b"].participants
        ours = TransactionId.generate(NodeId("a"), log_id=cluster.nodes["a"].coordinator._engine._core.log_id)
        operation = TransactionOperation("1", account("b"), "debit", {"amount": 50})
        assert (await participants.prepare(account("b"), ours, [operation])).kind is VoteKind.YES
        of = identity("a", id=ours.id, created_at=ours.created_at)
        state = TransactionStateProto(state_type=TransactionStateProtoStateType.COMMITTED)
        for message in (
            TransactionMessageProto(commit=CommitMessage(transaction_id=of)),
            TransactionMessageProto(abort=AbortMessage(transaction_id=of)),
            TransactionMessageProto(status_response=StatusResponseMessage(transaction_id=of, state=state)),
        ):
            for name in ("mallory", "c", "b") + ("a",) * (secure is not None):
                assert await say(stub, name, message) is Status.PERMISSION_DENIED
        assert (participants.in_doubt_transactions, cluster.balance("b")) == ([ours], 100)
        await participants.abort(account("b"), ours, "the test is over")


@pytest.mark.slow(all_loops=True)
async def test_outsider_cannot_vote_or_acknowledge_for_a_participant(secure):
    async with attacked(secure) as (cluster, stub):
        coordinator = cluster.nodes["b"].coordinator
        ours = await coordinator.begin_transaction()
        await coordinator.add_operation(ours, TransactionOperation("1", account("c"), "debit", {"amount": 50}))
        of = identity("b", id=ours.id, created_at=ours.created_at, log_id=ours.log_id)
        name = {"transaction_id": of, "participant_type": "Account-c", "participant_key": "1"}
        for message in (
            TransactionMessageProto(vote=VoteMessage(**name, vote=TransactionVoteProto())),
            TransactionMessageProto(acknowledge=AckMessage(**name, success=True)),
        ):
            for sender in ("mallory", "a", "b") + ("c",) * (secure is not None):
                assert await say(stub, sender, message) is Status.PERMISSION_DENIED
        await coordinator.abort_transaction(ours)


@pytest.mark.timed
async def test_broadcast_to_9000_targets_is_rejected_cheaply(secure):
    actors = [account("b", number) for number in range(9_000)]
    targets = [Target(actor_type=actor.addressable_type, actor_key=str(actor.key)) for actor in actors]
    async with attacked(secure) as (cluster, stub):
        request = BroadcastMessageRequest(
            sender_node_id="a", targets=targets, message=prepare(identity("a"), *actors), inline_reply=True
        )
        with cheap(), pytest.raises(RpcError, match="9000 exceed") as raised:
            await stub.broadcast_transaction_message(request, timeout=HANG)
        assert raised.value.status is Status.INVALID_ARGUMENT
        request.targets = targets[:1_000]
        with cheap(), pytest.raises(RpcError) as raised:
            await stub.broadcast_transaction_message(request, timeout=HANG)
        assert (raised.value.status, refused(cluster)) == (Status.PERMISSION_DENIED, 1)


async def asked(stub, *frames):
    """Say something by a stream; return its answers after the greeting, or the status that it has ended with."""
    answers = []
    try:
        async with stub.exchange() as stream:
            for frame in frames:
                await stream.send_message(frame)
                count = len(frame.requests) + len(frame.commits)
                answer = await stream.recv_message()
                while count:
                    answers += [(each.number, each.status, each.results) for each in answer.answers]
                    answers += [(number, "done", []) for number in answer.done]
                    count -= len(answer.answers) + len(answer.done)
                    if count:
                        answer = await stream.recv_message()
    except RpcError as error:
        return error.status
    return answers


@pytest.mark.parametrize("name", NAMES)
async def test_outsider_cannot_prepare_or_commit_through_the_2pc_message_stream(secure, name):
    async with attacked(secure) as (cluster, stub):
        stub = TransactionExchangeStub(stub.channel)
        requests = [
            ExchangeRequestProto(number=1, message=prepare(identity(name, log_id=7), account("b")), timeout_ms=9_000)
        ]
        answers = await asked(
            stub,
            ExchangeRequestsProto(sender_node_id=name),
            ExchangeRequestsProto(sender_node_id=name, requests=requests),
            ExchangeRequestsProto(sender_node_id=name, commits=[1, 2, 2**64 - 1]),
        )
        if answers is not Status.PERMISSION_DENIED:
            assert answers == [
                (1, Status.PERMISSION_DENIED.value, []),
                (1, 0, []),
                (2, 0, []),
                (2**64 - 1, 0, []),
            ]
        assert refused(cluster) == 1
        assert (cluster.balance("b"), cluster.nodes["b"].participants.in_doubt) == (100, 0)


@pytest.mark.timed
async def test_2pc_message_stream_rejects_a_changed_sender_and_oversized_frames():
    async with attacked(None) as (_, stub):
        stub = TransactionExchangeStub(stub.channel)
        greeting = ExchangeRequestsProto(sender_node_id="a")
        other = ExchangeRequestsProto(sender_node_id="c", commits=[1])
        assert await asked(stub, greeting, other) is Status.INVALID_ARGUMENT
        with cheap():
            many = ExchangeRequestsProto(sender_node_id="a", commits=range(100_000))
            assert await asked(stub, greeting, many) is Status.INVALID_ARGUMENT
        large = prepare(identity("a"), account("b", "x" * 1_100_000))
        large = ExchangeRequestsProto(sender_node_id="a", requests=[ExchangeRequestProto(number=1, message=large)])
        assert await asked(stub, greeting, large) is Status.RESOURCE_EXHAUSTED


@pytest.mark.slow
async def test_2pc_message_stream_applies_backpressure_when_responses_are_not_read():
    frame, sent = ExchangeRequestsProto(sender_node_id="a", commits=range(300)), 0
    async with attacked(None) as (_, stub):
        async with TransactionExchangeStub(stub.channel).exchange() as stream, anyio.create_task_group() as tasks:

            async def flood():
                nonlocal sent
                while sent < 5_000:
                    await stream.send_message(frame)
                    sent += 1

            tasks.start_soon(flood)
            before = -1
            while before != sent:
                before = sent
                await turns(1_000)
            tasks.cancel_scope.cancel()
            stream.close()
        assert sent < 5_000


@pytest.mark.slow
@pytest.mark.parametrize("what", [pytest.param("CPU", marks=pytest.mark.timed), "memory"])
async def test_flood_of_2pc_prepares_naming_a_down_coordinator_is_rejected_cheaply(what):
    async with attacked(None) as (cluster, stub):
        stub = TransactionExchangeStub(stub.channel)
        await cluster.stop("c")
        frames = [ExchangeRequestsProto(sender_node_id="c")]
        frames += [
            ExchangeRequestsProto(
                sender_node_id="c",
                requests=[
                    ExchangeRequestProto(
                        number=number, message=prepare(identity("c", log_id=7), account("b")), timeout_ms=50
                    )
                    for number in range(1_000)
                ],
            )
        ]
        with cheap(what):
            answers = await asked(stub, *frames)
        found = Counter(status for _, status, _ in answers)
        assert found.keys() <= {
            0,
            *(each.value for each in (Status.UNAVAILABLE, Status.RESOURCE_EXHAUSTED, Status.DEADLINE_EXCEEDED)),
        }
        assert found.total() == 1_000
        assert found[0] > 100, "all were looked into"
        assert cluster.nodes["b"].participants.in_doubt == 0
        await cluster.start("c")


@pytest.mark.release
@pytest.mark.parametrize("what", ["CPU", "memory"])
async def test_forged_2pc_coordinator_names_leave_no_state_on_the_participant(secure, what):
    async with attacked(secure) as (cluster, stub):
        node = cluster.nodes["b"]

        async def attack(number):
            name = f"mallory-{number}"
            assert await say(stub, name, prepare(identity(name), account("b"))) is Status.PERMISSION_DENIED
            abort = AbortMessage(transaction_id=identity(name), reason="x" * 10_000)
            assert await say(stub, name, TransactionMessageProto(abort=abort)) is Status.PERMISSION_DENIED

        with few_calls(2_000_000) if what == "CPU" else cheap(what):
            async with anyio.create_task_group() as tasks:
                for number in range(500):
                    tasks.start_soon(attack, number)
            long = "x" * 1_001
            assert await say(stub, long, prepare(identity(long), account("b"))) is Status.INVALID_ARGUMENT
        assert refused(cluster) == 1_000
        assert " 0 applied, 0 aborted" in repr(node.participants._host.core._history)
        assert len(node.service.gate._callers._known) <= 1


async def test_clients_may_query_transaction_status_unless_authorize_denies_it():
    def careful(name):
        return ClusterSecurity(
            secret=ClusterSecret("what the nodes of this bank know"),
            authorize=lambda call: "only its health" if call.method.endswith("GetTransactionStatus") else None,
        )

    question = TransactionStatusRequest(transaction_id=identity("a"))
    async with attacked(known) as (cluster, stub):
        assert not (await stub.get_transaction_status(question, timeout=HANG)).found
        assert refused(cluster) == 0
    async with attacked(careful) as (cluster, stub):
        assert (await stub.transaction_health_check(HealthCheckRequest(), timeout=HANG)).version
        with pytest.raises(RpcError, match="only its health") as raised:
            await stub.get_transaction_status(question, timeout=HANG)
        assert (raised.value.status, refused(cluster)) == (Status.PERMISSION_DENIED, 1)
