"""TransactionService: dispatch, validation and responses."""

import re
from dataclasses import replace

import anyio
import pytest
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net import __version__
from orbit_net._transports.transactions.report import Report
from orbit_net._transports.transactions.sending.response import delivery_of
from orbit_net._transports.transactions.transport import coordinator_of
from orbit_net.errors import NodeNotFound, TransactionInDoubt, TransactionRefused
from orbit_net.model import AddressableReference, Int64Key, NodeId, NoKey, StringKey
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageRequest,
    HealthCheckRequest,
    HealthCheckResponseStatus,
    PrepareMessage,
    Target,
    TransactionMessageProto,
    TransactionMessageRequest,
    TransactionStatusRequest,
)
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    ActorState,
    Commit,
    DurableParticipants,
    MemoryVoteLog,
    ParticipantRegistry,
    Prepare,
    QueryStatus,
    Read,
    StateKind,
    StatusResponse,
    TransactionId,
    TransactionIdConverter,
    TransactionMessageConverter,
    TransactionOperation,
    TransactionService,
    TransactionState,
    TransactionVote,
    Vote,
    VoteKind,
)
from support.cpu_limits import few_calls
from support.txnet import BankAccount

pytestmark = pytest.mark.anyio

HERE, THERE = NodeId("here"), NodeId("there")
A, B = (AddressableReference("Account", StringKey(name)) for name in "ab")
ID = TransactionId.generate(THERE, now_ms=7)


class Recorder:
    """A participant that records; ``fails`` is raised by every order."""

    def __init__(self, fails=None):
        self.heard = []
        self.fails = fails

    async def _note(self, *what):
        self.heard.append(what)
        if self.fails is not None:
            raise self.fails

    async def prepare(self, transaction_id, operations, timeout):
        await self._note("prepare", [operation.operation_id for operation in operations], timeout)
        return TransactionVote.yes()

    async def commit(self, transaction_id):
        await self._note("commit")

    async def abort(self, transaction_id, reason):
        await self._note("abort", reason)

    async def get_transaction_state(self, transaction_id):
        return TransactionState(StateKind.PREPARED) if self.heard else None


class Outbox:
    """A sender that keeps what it is given."""

    def __init__(self):
        self.sent = []

    async def send_message(self, target, message, *, node=None, timeout=None):
        self.sent.append((target, node, message))

    async def broadcast_message(self, targets, message, *, node=None, timeout=None):
        self.sent.append((tuple(targets), node, message))


class Coordinator:
    """A coordinator that records, and knows one transaction."""

    serving = True

    def __init__(self, state=StateKind.COMMITTING, fails=None):
        self.heard = []
        self.state = TransactionState(state)
        self.fails = fails

    async def receive(self, message, sender):
        self.heard.append((message, sender))
        if self.fails is not None:
            raise self.fails

    async def get_transaction_state(self, transaction_id):
        if self.fails is not None:
            raise self.fails
        return self.state

    def report(self, transaction_id):
        return Report(self.state, {A: A, B: B}, 9) if transaction_id.created_at == 7 else None


def request(message, target=A, *, inline=True):
    return TransactionMessageRequest(
        sender_node_id=str(THERE),
        target_actor_type=target.addressable_type,
        target_actor_key=str(target.key),
        message=TransactionMessageConverter.to_proto(message),
        inline_reply=inline,
    )


def broadcast(message, *targets, inline=True):
    return BroadcastMessageRequest(
        sender_node_id=str(THERE),
        targets=[Target(actor_type=target.addressable_type, actor_key=str(target.key)) for target in targets],
        message=TransactionMessageConverter.to_proto(message),
        inline_reply=inline,
    )


def serving(*participants, **options):
    registry = ParticipantRegistry()
    for reference, participant in participants:
        registry.add(reference, participant)
    return TransactionService(HERE, registry, **options)


def reply_of(response):
    return TransactionMessageConverter.from_proto(response.reply)


def operation(name, target=A, amount=1, kind="credit"):
    return TransactionOperation(name, target, kind, {"amount": amount})


async def test_service_dispatches_prepare_commit_and_abort_to_the_participant():
    one = Recorder()
    times = iter([0.0, 1.0, 1.25, 2.0, 2.0, 3.0, 3.0])
    service = serving((A, one), clock=lambda: next(times))
    prepare = Prepare(ID, (operation("1"), operation("2", B), operation("3")), 2.5)
    response = await service.send_transaction_message(request(prepare))
    assert (response.success, response.error_message, response.processing_time_ms) == (True, "", 250)
    assert reply_of(response) == Vote(ID, A, TransactionVote.yes())
    assert reply_of(await service.send_transaction_message(request(Commit(ID)))) == Acknowledge(ID, A)
    assert reply_of(await service.send_transaction_message(request(Abort(ID, "why")))) == Acknowledge(ID, A)
    assert one.heard == [("prepare", ["1", "3"], 2.5), ("commit",), ("abort", "why")]


@pytest.mark.parametrize("message", [Prepare(ID, (operation("1"),)), Commit(ID), Abort(ID), QueryStatus(ID)])
@pytest.mark.parametrize("fails", [None, TransactionRefused("no")])
async def test_2pc_participant_shortens_a_success_reply_to_a_flag_only_if_the_sender_opts_in(message, fails):
    """The sender gets the same outcome either way. Nodes of earlier releases do not ask for the short form."""
    service = serving((A, Recorder(fails)), clock=lambda: 0.0)
    full = await service.send_transaction_message(request(message))
    short = await service.send_transaction_message(replace(request(message), accepts_agreed=True))
    assert delivery_of(short, A, message).reply == delivery_of(full, A, message).reply
    usual = fails is None and not isinstance(message, QueryStatus)
    assert (full.agreed, short.agreed, short.success) == (False, usual, full.success)
    assert short.reply == (None if usual else full.reply)


async def test_each_target_of_a_broadcast_reports_its_own_processing_time():
    times = iter([0.0, 1.0, 1.25, 2.0, 2.0005])
    service = serving((A, Recorder()), (B, Recorder()), clock=lambda: next(times))
    response = await service.broadcast_transaction_message(replace(broadcast(Commit(ID), A, B), accepts_agreed=True))
    assert [(each.agreed, each.processing_time_ms) for each in response.results] == [(True, 250), (True, 0)]


async def test_2pc_broadcast_starts_tasks_only_for_participants_that_block():
    tasks, all_here = [], anyio.Event()

    class Participant:
        async def commit(self, transaction_id):
            tasks.append(anyio.get_current_task().id)

        async def abort(self, transaction_id, reason):
            await self.commit(transaction_id)
            if len(tasks) == len(targets):
                all_here.set()
            await all_here.wait()

    targets = [AddressableReference("Account", StringKey(str(number))) for number in range(30)]
    service = serving(*((target, Participant()) for target in targets))
    for message, expected in ((Commit(ID), 1), (Abort(ID), 30)):
        tasks.clear()
        assert (await service.broadcast_transaction_message(broadcast(message, *targets))).successful_sends == 30
        assert len(set(tasks)) == expected


async def test_participant_registry_matches_keys_by_their_string_form():
    one, single = Recorder(), Recorder()
    bank = AddressableReference("Bank", NoKey())
    service = serving((AddressableReference("Account", Int64Key(42)), one), (bank, single))
    await service.send_transaction_message(request(Commit(ID), AddressableReference("Account", StringKey("42"))))
    await service.send_transaction_message(request(Commit(ID), bank))
    assert len(one.heard) == len(single.heard) == 1
    service.participants.remove(bank)
    service.participants.remove(bank)
    assert service.participants.find(bank) is None
    assert " 1>" in repr(service.participants)


async def test_message_for_an_unknown_participant_gets_not_found():
    service = serving((A, Recorder()))
    with pytest.raises(GRPCError) as raised:
        await service.send_transaction_message(request(Commit(ID), B))
    assert raised.value.status is Status.NOT_FOUND
    assert "Account/b" in raised.value.message
    with pytest.raises(GRPCError) as raised:
        await service.send_transaction_message(request(Acknowledge(ID, A), coordinator_of(HERE)))
    assert raised.value.status is Status.NOT_FOUND


async def test_broadcast_response_has_one_result_per_target_in_order():
    service = serving((A, Recorder()), (B, Recorder(TransactionRefused("never prepared"))))
    other = AddressableReference("Account", StringKey("c"))
    response = await service.broadcast_transaction_message(broadcast(Commit(ID), B, A, other))
    assert (response.successful_sends, response.failed_sends) == (1, 2)
    rejected, missing = response.errors
    assert rejected == "Account/b: never prepared"
    assert re.match("Account/c: .*no transaction participant", missing)
    assert [result.success for result in response.results] == [False, True, False]
    assert reply_of(response.results[0]) == Acknowledge(ID, B, success=False, error="never prepared")
    assert response.results[2].reply is None
    many = [AddressableReference("Account", StringKey(str(number))) for number in range(300)]
    response = await service.broadcast_transaction_message(broadcast(Commit(ID), *many, A))
    assert (response.successful_sends, response.failed_sends, response.results[-1].success) == (1, 300, True)
    assert response.errors[299].startswith("Account/299: ")
    empty = await service.broadcast_transaction_message(broadcast(Commit(ID)))
    assert (empty.successful_sends, empty.failed_sends, empty.results) == (0, 0, [])


async def test_broadcast_prepares_each_participant_once_with_its_own_operations():
    one, two = Recorder(), Recorder()
    service = serving((A, one), (B, two))
    prepare = Prepare(ID, (operation("1"), operation("2"), operation("3")), 2.5)
    response = await service.broadcast_transaction_message(broadcast(prepare, A, B, A))
    assert [reply_of(result).participant for result in response.results] == [A, B, A]
    assert (one.heard, two.heard) == ([("prepare", ["1", "2", "3"], 2.5)], [("prepare", [], 2.5)])


@pytest.mark.parametrize("is_broadcast", [True, False])
async def test_participant_gets_the_operations_that_the_prepare_selects_for_it(is_broadcast):
    class Keeper(Recorder):
        async def prepare(self, transaction_id, operations, timeout):
            self.operations = operations
            return TransactionVote.yes()

    numbered, keyless = AddressableReference("Account", Int64Key(7)), AddressableReference("Bank", NoKey())
    owners = [A, numbered, keyless, AddressableReference("Other", A.key), numbered, A]
    prepare = Prepare(ID, [operation(str(number), owner) for number, owner in enumerate(owners)])
    keepers = {actor: Keeper() for actor in (A, B, numbered, keyless)}
    service = serving(*keepers.items())
    if is_broadcast:
        await service.broadcast_transaction_message(broadcast(prepare, *keepers))
    else:
        for actor in keepers:
            await service.send_transaction_message(request(prepare, actor))
    received = TransactionMessageConverter.from_proto(TransactionMessageConverter.to_proto(prepare))
    assert [keeper.operations for keeper in keepers.values()] == [received.operations_of([one]) for one in keepers]
    assert [len(keeper.operations) for keeper in keepers.values()] == [2, 0, 2, 1]


@pytest.mark.slow
def test_splitting_a_prepare_among_9000_targets_is_fast():
    """Guards against a quadratic scan, which takes half a minute."""
    targets = [AddressableReference("Account", StringKey(str(number))) for number in range(9_000)]
    prepare = Prepare(ID, tuple(operation(str(number), target) for number, target in enumerate(targets)))
    assert [[each.operation_id for each in own.operations] for own in prepare.for_each(targets)[:2]] == [["0"], ["1"]]
    with few_calls(20 * len(targets)):
        prepare.for_each(targets)


async def test_broadcast_to_over_1000_targets_is_rejected_before_any_delivery():
    one = Recorder()
    service = serving((A, one))
    with pytest.raises(GRPCError) as raised:
        await service.broadcast_transaction_message(broadcast(Commit(ID), *[A] * 1_001))
    assert raised.value.status is Status.INVALID_ARGUMENT
    assert "targets: 1001" in raised.value.message
    assert one.heard == []


async def test_participant_exception_sends_no_acknowledgement_and_hides_its_text(caplog):
    service = serving((A, Recorder(RuntimeError("secret"))))
    response = await service.send_transaction_message(request(Commit(ID)))
    assert (response.success, response.error_message, response.reply) == (False, "Account/a failed", None)
    assert "secret" in caplog.text


@pytest.mark.parametrize(
    ("broken", "where"),
    [
        (lambda r: setattr(r, "message", None), "Request.message: it is missing"),
        (
            lambda r: setattr(r, "message", TransactionMessageProto()),
            "message.message_type: no field of the oneof is set",
        ),
        (
            lambda r: setattr(r, "message", TransactionMessageProto(prepare=PrepareMessage())),
            "message.prepare.transaction_id: it is missing",
        ),
        (lambda r: setattr(r, "sender_node_id", ""), "Request.sender_node_id: "),
    ],
)
async def test_incomplete_transaction_request_gets_invalid_argument_with_the_field(broken, where):
    service = serving((A, Recorder()))
    for call, asked in (
        (service.send_transaction_message, request(Commit(ID))),
        (service.broadcast_transaction_message, broadcast(Commit(ID), A)),
    ):
        broken(asked)
        with pytest.raises(GRPCError) as raised:
            await call(asked)
        assert raised.value.status is Status.INVALID_ARGUMENT
        assert where in raised.value.message
    with pytest.raises(GRPCError, match=r"Target\.actor_type"):
        await service.broadcast_transaction_message(
            BroadcastMessageRequest(
                sender_node_id="there", targets=[Target()], message=TransactionMessageConverter.to_proto(Commit(ID))
            )
        )


async def test_votes_and_acknowledgements_reach_the_coordinator():
    """Whatever target they name, with the node that they come from; a refusal is told."""
    coordinator = Coordinator()
    service = serving(coordinator=coordinator)
    for message in (Vote(ID, A, TransactionVote.yes()), Acknowledge(ID, A)):
        response = await service.send_transaction_message(request(message, coordinator_of(HERE)))
        assert (response.success, response.reply) == (True, None)
        assert coordinator.heard.pop() == (message, THERE)
    coordinator.fails = TransactionRefused("takes no part")
    response = await service.send_transaction_message(request(Acknowledge(ID, A), coordinator_of(HERE)))
    assert (response.success, response.error_message) == (False, "takes no part")


async def test_status_query_is_routed_to_the_coordinator_or_participant_it_targets():
    one = Recorder()
    service = serving((A, one), coordinator=Coordinator())
    answer = reply_of(await service.send_transaction_message(request(QueryStatus(ID), coordinator_of(HERE))))
    assert answer == StatusResponse(ID, TransactionState(StateKind.COMMITTING))
    response = await service.send_transaction_message(request(QueryStatus(ID)))
    assert not response.success
    assert str(ID) in response.error_message
    await service.send_transaction_message(request(Commit(ID)))
    answer = reply_of(await service.send_transaction_message(request(QueryStatus(ID))))
    assert answer == StatusResponse(ID, TransactionState(StateKind.PREPARED))
    ours = TransactionId.generate(HERE)
    answer = reply_of(await service.send_transaction_message(request(QueryStatus(ours), B)))
    assert answer.state.kind is StateKind.COMMITTING


async def test_2pc_participant_acts_on_a_status_response_only_if_it_carries_a_decision():
    one = Recorder()
    service = serving((A, one))

    async def tell(kind, details=None):
        message = StatusResponse(ID, TransactionState(kind, details))
        return await service.send_transaction_message(request(message))

    for kind in (StateKind.PREPARING, StateKind.PREPARED, StateKind.FAILED):
        response = await tell(kind)
        assert (response.success, response.reply, one.heard) == (True, None, [])
    assert reply_of(await tell(StateKind.COMMITTED)) == Acknowledge(ID, A)
    assert reply_of(await tell(StateKind.TIMED_OUT, "late")) == Acknowledge(ID, A)
    assert one.heard == [("commit",), ("abort", "late")]


async def test_2pc_votes_and_acks_go_in_separate_rpcs_to_peers_that_do_not_read_them_from_responses():
    outbox = Outbox()
    service = serving((A, Recorder()), coordinator=Coordinator(), sender=outbox)
    for message, answer in (
        (Prepare(ID, (operation("1"),)), Vote(ID, A, TransactionVote.yes())),
        (Commit(ID), Acknowledge(ID, A)),
    ):
        response = await service.send_transaction_message(request(message, inline=False))
        assert (response.success, response.reply) == (True, None)
        assert outbox.sent.pop() == (coordinator_of(THERE), THERE, answer)
    await service.send_transaction_message(request(QueryStatus(ID), coordinator_of(HERE), inline=False))
    assert outbox.sent.pop() == ((A, B), None, StatusResponse(ID, TransactionState(StateKind.COMMITTING)))
    unknown = TransactionId.generate(HERE)
    response = await service.send_transaction_message(request(QueryStatus(unknown), coordinator_of(HERE), inline=False))
    assert not response.success
    assert "participants are unknown" in response.error_message
    response = await serving((A, Recorder())).send_transaction_message(request(Commit(ID), inline=False))
    assert "no message sender" in response.error_message


async def test_transaction_health_is_not_serving_unless_all_components_serve():
    times = iter([10.0, 12.5, 13.0, 14.0])
    coordinator = Coordinator()
    service = serving(coordinator=coordinator, clock=lambda: next(times))
    answer = await service.transaction_health_check(HealthCheckRequest(node_id="n"))
    assert (answer.status, answer.version, answer.uptime_ms) == (HealthCheckResponseStatus.SERVING, __version__, 2_500)
    coordinator.serving = False
    answer = await service.transaction_health_check(HealthCheckRequest())
    assert answer.status is HealthCheckResponseStatus.NOT_SERVING
    coordinator.serving, service.participants = (
        True,
        DurableParticipants(HERE, log=MemoryVoteLog()),
    )  # whose log is not read
    answer = await service.transaction_health_check(HealthCheckRequest())
    assert answer.status is HealthCheckResponseStatus.NOT_SERVING


async def test_transaction_status_comes_from_the_local_coordinator_or_a_participant():
    ours = TransactionId.generate(HERE, now_ms=7)
    one = Recorder()
    service = serving((A, one), coordinator=Coordinator())

    async def ask(identity):
        asked = TransactionStatusRequest(transaction_id=TransactionIdConverter.to_proto(identity))
        return await service.get_transaction_status(asked)

    answer = await ask(ours)
    assert answer.found
    assert int(answer.state.state_type) == StateKind.COMMITTING
    assert answer.participants == ["Account/a", "Account/b"]
    assert (answer.created_at, answer.updated_at) == (7, 9)
    assert not (await ask(TransactionId.generate(HERE, now_ms=8))).found
    assert not (await ask(ID)).found
    await one.commit(ID)
    answer = await ask(ID)
    assert (answer.found, int(answer.state.state_type)) == (True, StateKind.PREPARED)
    service.coordinator.fails = TransactionInDoubt("the log failed")
    with pytest.raises(GRPCError) as raised:
        await ask(ours)
    assert raised.value.status is Status.UNAVAILABLE
    with pytest.raises(GRPCError) as raised:
        await service.get_transaction_status(TransactionStatusRequest())
    assert raised.value.status is Status.INVALID_ARGUMENT


async def test_transaction_status_does_not_depend_on_the_participants_after_the_first_that_knows_it():
    class Down(Recorder):
        async def get_transaction_state(self, transaction_id):
            raise ConnectionError

    one = Recorder()
    service = serving((A, one), (B, Down()))
    await one.commit(ID)
    asked = TransactionStatusRequest(transaction_id=TransactionIdConverter.to_proto(ID))
    answer = await service.get_transaction_status(asked)
    assert (answer.found, int(answer.state.state_type)) == (True, StateKind.PREPARED)


async def test_durable_participants_ignore_duplicates_and_reject_contradictions():
    async with DurableParticipants(HERE, log=MemoryVoteLog()) as participants:
        participants.register("Account", BankAccount())
        service = TransactionService(HERE, participants)

        async def say(message):
            return await service.send_transaction_message(request(message))

        prepare = Prepare(ID, (operation("1", amount=40, kind="debit"),))
        for _ in range(2):
            assert reply_of(await say(prepare)).vote.kind is VoteKind.YES
        for _ in range(2):
            assert reply_of(await say(Commit(ID))) == Acknowledge(ID, A)
        assert reply_of(await say(prepare)).vote.kind is VoteKind.YES
        assert participants.state(A) == {"balance": 60}
        refused = await say(Abort(ID))
        assert not refused.success
        assert "cannot abort" in refused.error_message
        never = TransactionId.generate(THERE)
        refused = await say(Commit(never))
        assert not refused.success
        assert reply_of(refused).error == refused.error_message
        assert re.search(f"cannot commit {never}.*unknown", refused.error_message)
        for _ in range(2):
            assert reply_of(await say(Abort(never, "x"))) == Acknowledge(never, A)
        assert participants.state(A) == {"balance": 60}
        assert participants.find(A).state == {"balance": 60}
        assert [str(participant.reference) for participant in participants.knowing(ID)] == ["Account/a"]
        assert participants.serving
    assert not participants.serving


@pytest.mark.parametrize("failure", [NodeNotFound("it is not known"), RuntimeError("a bug")])
@pytest.mark.parametrize("message", [Prepare(ID, (operation("1"),)), Commit(ID), Abort(ID, "no"), QueryStatus(ID)])
async def test_2pc_request_succeeds_and_logs_if_its_reply_by_separate_rpc_is_undeliverable(message, failure, caplog):
    class Nobody(Outbox):
        async def send_message(self, *_, **__):
            raise failure

    recorder = Recorder()
    recorder.heard.append("what it has a state of")
    service = serving((A, recorder), sender=Nobody())
    response = await service.send_transaction_message(request(message, inline=False))
    assert (response.success, response.error_message) == (True, "")
    [record] = [r for r in caplog.records if r.name == "orbit_net.transactions"]
    assert record.levelname == ("ERROR" if isinstance(failure, RuntimeError) else "WARNING")


async def test_participant_sends_its_status_to_the_coordinator_named_in_the_id():
    outbox = Outbox()
    service = serving((A, Recorder()), sender=outbox)
    await service.send_transaction_message(request(Commit(ID)))
    assert (await service.send_transaction_message(request(QueryStatus(ID), inline=False))).success
    [(target, node, answer)] = outbox.sent
    assert (target, node) == (coordinator_of(THERE), THERE)
    assert isinstance(answer, StatusResponse)


async def test_2pc_read_returns_the_state_only_for_participants_that_support_it():
    class Readable(Recorder):
        async def read(self):
            return '{"x":1}'

    service = serving((A, Readable()), (B, Recorder()))
    assert reply_of(await service.send_transaction_message(request(Read(ID)))) == ActorState(ID, '{"x":1}')
    assert "cannot be read" in (await service.send_transaction_message(request(Read(ID), B))).error_message
    assert "not a request" in (await service.send_transaction_message(request(ActorState(ID, "1")))).error_message
