"""The shortcuts of a broadcast to many give the results of the plain path, and bypass no code of a program."""

from itertools import count
from unittest import mock

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net._transports.transactions.sending.response import deliveries_of, delivery_of
from orbit_net._transports.transactions.transaction_id import name_of, reference_of, references_of
from orbit_net.errors import DecodeError, InvocationFailed, TransactionRefused
from orbit_net.model import AddressableReference, Int64Key, NodeId, NoKey, StringKey
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageRequest,
    BroadcastMessageResponse,
    Target,
    TransactionMessageResponse,
)
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.transactions import (
    Abort,
    Commit,
    GrpcTransactionMessageSender,
    ParticipantRegistry,
    Prepare,
    QueryStatus,
    TransactionId,
    TransactionMessageConverter,
    TransactionService,
)

pytestmark = pytest.mark.anyio

HERE = NodeId("here")
ID = TransactionId.generate(HERE)
KEYS = [*(StringKey(f"a{number}") for number in range(20)), Int64Key(7), NoKey()]
ACTORS = [AddressableReference("Account", key) for key in KEYS]


def agreed(milliseconds=0):
    return TransactionMessageResponse(success=True, agreed=True, processing_time_ms=milliseconds)


def request_for(actors):
    message = TransactionMessageConverter.to_proto(Commit(ID))
    targets = [Target(*name_of(actor)) for actor in actors]
    return BroadcastMessageRequest(str(HERE), targets, message, 30_000, inline_reply=True, accepts_agreed=True)


class Participant:
    def __init__(self, action=None):
        self.action = action
        self.commits = 0

    async def commit(self, transaction_id):
        self.commits += 1
        if isinstance(self.action, BaseException):
            raise self.action
        if self.action is not None:
            self.action()


class OwnRegistry(ParticipantRegistry):
    def find(self, reference):
        return super().find(reference)


def service_with(registry, last):
    for actor in ACTORS[:-1]:
        registry.add(actor, Participant())
    if last is not None:
        registry.add(ACTORS[-1], last)
    ticks = count()
    return TransactionService(NodeId("there"), registry, clock=lambda: next(ticks) ** 2 / 1_000)


def not_async():
    participant = Participant()
    participant.commit = mock.Mock(spec=[], return_value=None)
    return participant


@pytest.mark.parametrize("message", [Prepare(ID, []), Commit(ID), Abort(ID, "why")])
@pytest.mark.parametrize(
    "last", [agreed(5), TransactionMessageResponse(success=True), TransactionMessageResponse(agreed=True)]
)
def test_long_list_of_results_is_read_like_single_results(message, last):
    actors = [*ACTORS, AddressableReference("Account", StringKey("no-key"))]
    results = [*map(agreed, range(len(ACTORS))), last]
    expected = [delivery_of(result, actor, message) for result, actor in zip(results, actors, strict=True)]
    assert repr(deliveries_of(BroadcastMessageResponse(results=results), actors, message)) == repr(expected)


def test_long_list_of_agreements_does_not_answer_a_query():
    with pytest.raises(DecodeError):
        deliveries_of(BroadcastMessageResponse(results=[agreed()] * len(ACTORS)), ACTORS, QueryStatus(ID))


@pytest.mark.parametrize("last", ["b", "", "7", "no-key"])
def test_long_list_of_names_gives_the_references_of_single_names(last):
    names = [*map(name_of, ACTORS[:20]), ("Other", last)]
    assert references_of(names) == [reference_of(*name) for name in names]


@pytest.mark.parametrize("actors", [ACTORS, ACTORS + ACTORS[:2]], ids=["distinct", "duplicates"])
@pytest.mark.parametrize(
    "last",
    [
        Participant,
        lambda: None,
        not_async,
        lambda: Participant(TransactionRefused("never")),
        lambda: Participant(TransactionRefused("")),
        lambda: Participant(InvocationFailed("failed")),
        lambda: Participant(TypeError("secret")),
        lambda: Participant(GeneratorExit()),
    ],
)
async def test_commit_to_a_registry_has_the_response_and_the_log_of_the_plain_path(actors, last, caplog):
    async def outcome(registry):
        caplog.clear()
        response = await service_with(registry, last()).broadcast_transaction_message(request_for(actors))
        assert len(set(map(id, response.results))) == len(ACTORS)
        assert registry.find(ACTORS[0]).commits == 1
        return bytes(response), [(record.getMessage(), repr(record.exc_info[1])) for record in caplog.records]

    assert await outcome(ParticipantRegistry()) == await outcome(OwnRegistry())


async def test_participant_that_is_removed_during_a_broadcast_gets_no_commit():
    registry, last = ParticipantRegistry(), Participant()
    service = service_with(registry, last)
    registry.add(ACTORS[0], Participant(lambda: registry.remove(ACTORS[-1])))
    response = await service.broadcast_transaction_message(request_for(ACTORS))
    assert (response.failed_sends, last.commits) == (1, 0)


async def test_invalid_target_of_a_long_list_is_rejected_before_any_commit():
    registry, request = ParticipantRegistry(), request_for(ACTORS)
    request.targets += [Target("", str(number)) for number in range(20)]
    with pytest.raises(GRPCError, match="actor_type"):
        await service_with(registry, None).broadcast_transaction_message(request)
    assert registry.find(ACTORS[0]).commits == 0


async def test_mock_of_the_stub_sees_the_whole_request_and_supplies_the_results():
    resolver = mock.Mock(spec=["resolve_node", "resolve_addressable"])
    resolver.resolve_node = mock.AsyncMock(return_value="127.0.0.1:1")
    resolver.resolve_addressable = mock.AsyncMock(side_effect=lambda _: NodeId("there"))
    call = mock.AsyncMock(return_value=BroadcastMessageResponse(results=[agreed(2) for _ in ACTORS]))
    with mock.patch.object(TransactionServiceStub, "broadcast_transaction_message", call), anyio.fail_after(60):
        async with GrpcTransactionMessageSender(HERE, resolver) as sender:
            result = await sender.broadcast_message(ACTORS, Commit(ID))
    [request] = call.call_args.args
    assert list(map(vars, request.targets)) == list(map(vars, request_for(ACTORS).targets))
    assert [(actor, each.processing_time) for actor, each in result.deliveries.items()] == [(a, 0.002) for a in ACTORS]
