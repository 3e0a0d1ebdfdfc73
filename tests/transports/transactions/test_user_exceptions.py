"""Isolation of exceptions that behaviours, participants, senders, resolvers and logs raise."""

import anyio
import pytest

from orbit_net.client import ConnectionPool
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import StorageError, TransactionAborted, TransactionError, TransactionInDoubt
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, StringKey
from orbit_net.proto.orbit.transactions import BroadcastMessageRequest
from orbit_net.server import Server
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import (
    Abort,
    Acknowledge,
    BroadcastResult,
    Commit,
    Delivery,
    DurableParticipants,
    MemoryLog,
    MemoryVoteLog,
    ParticipantRegistry,
    Prepare,
    QueryStatus,
    StateKind,
    TargetConverter,
    TransactionCoordinator,
    TransactionId,
    TransactionMessageConverter,
    TransactionNode,
    TransactionOperation,
    TransactionService,
    TransactionState,
    TransactionVote,
    Vote,
    VoteKind,
)
from support.settle import until
from support.timeouts import HANG
from support.tx_logs import memory_logs
from support.txnet import CURIOUS, FAST, TRANSPORT, BankAccount, account, bank, transfer
from support.user_errors import CONTAINED, PROGRAM, ending, logged

pytestmark = [pytest.mark.anyio, pytest.mark.once]

HERE, THERE = NodeId("here"), NodeId("there")
GOOD, BAD = (AddressableReference("Account", StringKey(name)) for name in ("good", "bad"))
ID = TransactionId.generate(THERE, now_ms=7)


class WildAccount(BankAccount):
    """Ends in ``where`` for the account ``bad``."""

    def __init__(self, where, raised, given=None):
        self.where, self.raised, self.given = where, raised, given

    def initial(self, actor):
        if self.where == "initial" and str(actor.key) == "bad":
            return self.end()
        return super().initial(actor)

    def apply(self, state, operation):
        if self.where == "apply" and str(operation.target_actor.key) == "bad":
            return self.end()
        return super().apply(state, operation)

    def end(self):
        """Come to an end."""
        if self.raised is not None:
            raise self.raised
        return self.given


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("name", [*CONTAINED, "exception of ours", "wrong type"])
@pytest.mark.parametrize("where", ["initial", "apply"])
async def test_exception_in_a_transaction_behaviour_becomes_a_no_vote(where, name, caplog):
    wild = WildAccount(where, None if name == "wrong type" else await ending(name), object())
    async with bank("n1", "n2") as found:
        node = found.nodes["n1"]
        found.nodes["n2"].participants._host._behaviours["Account-n2"] = wild
        with logged(caplog, 1), pytest.raises(TransactionAborted, match="voted NO") as caught:
            await transfer(node, account("n1"), account("n2", "bad"), 30)
        assert "secret" not in str(caught.value)
        assert ("no money" in str(caught.value)) == (name == "refusal")
        await transfer(node, account("n1"), account("n2"), 30)
        assert (found.balance("n1"), found.balance("n2")) == (70, 130)
        assert not found.nodes["n2"].participants._host.core.in_doubt


class Participant:
    """Ends in ``where``."""

    def __init__(self, where="", raised=None, given=None):
        self.where, self.raised, self.given = where, raised, given

    async def end(self, where, otherwise):
        """Come to an end, if this is where."""
        await anyio.lowlevel.checkpoint()
        if where != self.where:
            return otherwise
        if self.raised is not None:
            raise self.raised
        return self.given

    async def prepare(self, transaction_id, operations, timeout):
        return await self.end("prepare", TransactionVote.yes())

    async def commit(self, transaction_id):
        return await self.end("commit", None)

    async def abort(self, transaction_id, reason):
        return await self.end("abort", None)

    async def get_transaction_state(self, transaction_id):
        return await self.end("get_transaction_state", TransactionState(StateKind.PREPARED))


def asked(message):
    """A request with a message for both participants."""
    return BroadcastMessageRequest(
        sender_node_id="there",
        targets=[TargetConverter.to_proto(target) for target in (GOOD, BAD)],
        message=TransactionMessageConverter.to_proto(message),
        inline_reply=True,
    )


MESSAGES = {
    "prepare": Prepare(ID, [TransactionOperation(str(target), target, "x") for target in (GOOD, BAD)], 1.0),
    "commit": Commit(ID),
    "abort": Abort(ID, "so"),
    "get_transaction_state": QueryStatus(ID),
}


@pytest.mark.parametrize("name", [*CONTAINED, "exception of ours", "wrong type"])
@pytest.mark.parametrize("where", MESSAGES)
async def test_participant_exception_fails_only_its_own_broadcast_result(where, name, caplog):
    raised = None if name == "wrong type" else await ending(name)
    registry = ParticipantRegistry()
    registry.add(GOOD, Participant())
    registry.add(BAD, Participant(where, raised, "yes"))
    service = TransactionService(HERE, registry)
    unchecked = name == "wrong type" and where in ("commit", "abort")  # what they return has no meaning
    with logged(caplog, 0 if unchecked or name == "refusal" else 1):
        response = await service.broadcast_transaction_message(asked(MESSAGES[where]))
    good, bad = response.results
    assert good.success
    assert good.reply is not None
    assert bad.success == unchecked
    assert "secret" not in bad.error_message
    assert ("no money" in bad.error_message) == (name == "refusal")


@pytest.mark.parametrize("error", PROGRAM)
@pytest.mark.parametrize("where", MESSAGES)
async def test_exit_exception_in_a_participant_propagates_out_of_the_service(where, error):
    registry, raised = ParticipantRegistry(), error()
    registry.add(GOOD, Participant(where, raised))
    registry.add(BAD, Participant())
    with pytest.raises(error) as caught:
        await TransactionService(HERE, registry).broadcast_transaction_message(asked(MESSAGES[where]))
    assert caught.value is raised


class Sender:
    """Plays all participants and coordinators; ends while ``wild``."""

    def __init__(self, raised=None, given=None):
        self.raised, self.given, self.wild, self.ended = raised, given, True, 0

    def end(self, otherwise):
        """Come to an end, if it is to be."""
        if not self.wild:
            return otherwise
        self.ended += 1
        if self.raised is not None:
            raise self.raised
        return self.given

    async def broadcast_message(self, targets, message, *, node=None, timeout=None):
        await anyio.lowlevel.checkpoint()
        vote = isinstance(message, Prepare)
        yes = TransactionVote.yes()
        return self.end(
            BroadcastResult(
                {
                    target: Delivery(None, Vote(message.transaction_id, target, yes) if vote else done(message, target))
                    for target in targets
                }
            )
        )

    async def send_message(self, target, message, *, node=None, timeout=None):
        await anyio.lowlevel.checkpoint()
        return self.end(None)


def done(message, target):
    """The acknowledgement of a message."""
    return Acknowledge(message.transaction_id, target)


async def commit(coordinator, *targets):
    """Commit a transaction of one operation for each target."""
    identity = await coordinator.begin_transaction()
    for number, target in enumerate(targets):
        await coordinator.add_operation(identity, TransactionOperation(str(number), target, "x"))
    return await coordinator.commit_transaction(identity)


@pytest.mark.parametrize("name", [*CONTAINED, "wrong type", "wrong deliveries"])
async def test_any_sender_failure_aborts_the_transaction_and_is_logged_once(name, caplog):
    wrong = {"wrong type": 5, "wrong deliveries": BroadcastResult({GOOD: None})}
    sender = Sender(None if name in wrong else await ending(name), wrong.get(name))
    async with TransactionCoordinator(HERE, sender, config=FAST, log=MemoryLog()) as coordinator:
        with logged(caplog, 1), pytest.raises(TransactionAborted, match="failed to reach") as caught:
            await commit(coordinator, GOOD)  # the Prepare, and the Abort, which is told at DEBUG
        assert "secret" not in str(caught.value)
        sender.wild = False
        assert (await commit(coordinator, GOOD)).kind is StateKind.COMMITTED


@pytest.mark.parametrize("name", CONTAINED)
async def test_in_doubt_participant_repeats_its_query_after_a_sender_exception(name, caplog):
    sender = Sender(await ending(name))
    async with DurableParticipants(HERE, sender, config=CURIOUS, log=MemoryVoteLog()) as participants:
        participants.register("Account", BankAccount())
        operation = TransactionOperation("1", GOOD, "credit", {"amount": 1})
        with caplog.at_level("DEBUG"):
            assert (await participants.prepare(GOOD, ID, [operation])).kind is VoteKind.YES
            await until(lambda: sender.ended == 3)
            sender.wild = False
        await participants.commit(GOOD, ID)
        assert participants.state(GOOD) == {"balance": 101}
    levels = [record.levelname for record in caplog.records if record.exc_info]
    assert levels == ([] if name == "refusal" else ["ERROR", "DEBUG", "DEBUG"])


class DecisionLog(MemoryLog):
    """Ends when it is written to."""

    def __init__(self, raised, blocking):
        super().__init__()
        self.raised, self.blocking = raised, blocking

    def write(self, records):
        raise self.raised


class VoteLog(MemoryVoteLog):
    """The same for votes."""

    def __init__(self, raised, blocking):
        super().__init__()
        self.raised, self.blocking = raised, blocking

    def write(self, records):
        raise self.raised


@pytest.mark.parametrize("name", CONTAINED)
@pytest.mark.parametrize("blocking", [False, True])
async def test_any_log_exception_permanently_fails_coordinator_and_participants(blocking, name, caplog):
    sender = Sender()
    sender.wild = False
    async with TransactionCoordinator(
        HERE, sender, log=DecisionLog(await ending(name), blocking), config=FAST
    ) as coordinator:
        with logged(caplog, 1), pytest.raises(TransactionInDoubt):
            await commit(coordinator, GOOD)
        with pytest.raises(TransactionInDoubt):
            await coordinator.begin_transaction()
    async with DurableParticipants(HERE, sender, log=VoteLog(await ending(name), blocking)) as participants:
        participants.register("Account", BankAccount())
        operation = TransactionOperation("1", GOOD, "credit", {"amount": 1})
        with logged(caplog, 1), pytest.raises(StorageError):
            await participants.prepare(GOOD, ID, [operation])
        with pytest.raises(StorageError):
            await participants.prepare(GOOD, ID, [operation])


@pytest.mark.parametrize("error", PROGRAM)
@pytest.mark.parametrize("where", ["sender", "log", "log in a thread"])
async def test_exit_exception_in_sender_or_log_propagates_out_of_the_coordinator(where, error):
    raised, ends = error(), []
    sender = Sender(raised)
    sender.wild = where == "sender"
    log = MemoryLog() if where == "sender" else DecisionLog(raised, where != "log")

    async def own(coordinator):
        try:
            await commit(coordinator, GOOD)
        except TransactionInDoubt as failure:
            ends.append(failure)

    async with anyio.create_task_group() as tasks:
        with pytest.raises(error) as caught:
            async with TransactionCoordinator(HERE, sender, log=log, config=FAST) as coordinator:
                tasks.start_soon(own, coordinator)
                await anyio.sleep_forever()
        assert caught.value is raised
    assert len(ends) == 1


@pytest.mark.parametrize("error", PROGRAM)
async def test_exit_exception_in_a_behaviour_propagates_out_of_the_transaction_node(error):
    raised, ends = error(), []
    async with anyio.create_task_group() as tasks:
        wires = MemoryNetwork(tasks)
        info = NodeInfo(NodeId("n1"), "n1", 1, NodeCapabilities(("Account-n1",)))

        async def own(node):
            try:
                await transfer(node, account("n1"), account("n1", "bad"), 30)
            except TransactionError as failure:
                ends.append(failure)

        with pytest.raises(error) as caught:
            async with ConnectionPool(TRANSPORT, connector=wires.connect) as pool:
                node = TransactionNode(info.id, StaticNodeResolver([info]), pool=pool, config=FAST, **memory_logs())
                node.register("Account-n1", WildAccount("apply", raised))
                async with node, Server([node.service]) as server:
                    wires.serve("n1:1", server.serve_stream)
                    tasks.start_soon(own, node)
                    await anyio.sleep_forever()
        assert caught.value is raised
        await wires.close()
    assert len(ends) == 1


class WildResolver(StaticNodeResolver):
    """Ends in ``where``."""

    where, raised, given = "", None, None

    def end(self, where):
        """Whether this is where it ends."""
        if where == self.where and self.raised is not None:
            raise self.raised
        return where == self.where

    async def resolve_node(self, node_id):
        return self.given if self.end("resolve_node") else await super().resolve_node(node_id)

    async def resolve_addressable(self, reference):
        ends = str(reference.key) == "bad" and self.end("resolve_addressable")
        return self.given if ends else super().cached_owner(reference)

    def cached_owner(self, reference):
        return self.given if str(reference.key) == "bad" and self.end("cached_owner") else None


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("name", [*CONTAINED, "wrong type"])
@pytest.mark.parametrize("where", ["resolve_node", "resolve_addressable", "cached_owner"])
async def test_resolver_exception_aborts_only_the_transaction_that_needs_the_lookup(where, name, caplog):
    error = None if name == "wrong type" else await ending(name)
    async with bank("n1", "n2") as found:
        node = found.nodes["n1"]
        resolver = WildResolver([NodeInfo(NodeId(n), n, 1, NodeCapabilities((f"Account-{n}",))) for n in ("n1", "n2")])
        node.sender._messenger._lookup.__init__(resolver)
        resolver.where, resolver.raised, resolver.given = where, error, 5
        with caplog.at_level("ERROR"):
            if where == "cached_owner":
                await transfer(node, account("n1"), account("n2", "bad"), 30)
            else:
                with pytest.raises(TransactionAborted, match="failed to reach") as caught:
                    await transfer(node, account("n1"), account("n2", "bad"), 30)
                assert "secret" not in str(caught.value)
        records = [record for record in caplog.records if record.exc_info]
        assert bool(records) == (name != "refusal" or where == "cached_owner")
        resolver.where = ""
        await transfer(node, account("n1", 7), account("n2", 7), 30)


@pytest.mark.parametrize("left", [False, True])
async def test_coordinator_and_participants_reject_calls_while_not_open(left):
    sender = Sender()
    coordinator = TransactionCoordinator(HERE, sender, config=FAST, log=MemoryLog())
    participants = DurableParticipants(HERE, sender, log=MemoryVoteLog())
    participants.register("Account", BankAccount())
    mine = TransactionId.generate(HERE, now_ms=7)
    if left:
        async with coordinator, participants:
            pass
    operation = TransactionOperation("1", GOOD, "x")
    for ask in (
        coordinator.begin_transaction(),
        coordinator.add_operation(mine, operation),
        coordinator.commit_transaction(mine),
        coordinator.abort_transaction(mine),
        coordinator.get_transaction_state(mine),
        coordinator.receive(Acknowledge(mine, GOOD), THERE),
        participants.prepare(GOOD, ID, [operation]),
        participants.commit(GOOD, ID),
        participants.abort(GOOD, ID, "so"),
        participants.status(GOOD, ID),
    ):
        with anyio.fail_after(HANG), pytest.raises(ValueError, match="not open"):
            await ask
