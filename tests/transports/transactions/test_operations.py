"""A participant that returns None for its state votes no, and wrong arguments are named."""

import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, StorageError, TransactionAborted
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.transactions import (
    Behaviour,
    Commit,
    DurableParticipants,
    GrpcTransactionMessageSender,
    MemoryVoteLog,
    Stored,
    TransactionId,
    TransactionOperation,
    VoteKind,
)
from support.by_hand import actor, running

pytestmark = pytest.mark.anyio

NODE = NodeId("a")
ANN = AddressableReference("Account", StringKey("ann"))


class Misspelt(Behaviour):
    def initial(self, actor):
        return {"balance": 100}


class Account(Misspelt):
    def apply(self, state, operation):
        match operation.operation_type:
            case "clear":
                return {}
            case "wipe":
                state.clear()
            case "open":
                return {"balance": 0}
            case "credit":
                state["balance"] += 30
                return state
            case "debit":  # as if it had no return
                state["balance"] -= 30
        return None


def operations(*names):
    return [TransactionOperation(f"op-{number}", ANN, name) for number, name in enumerate(names)]


class Nulls(MemoryVoteLog):
    """A log in which the state of ``ANN`` is ``null``."""

    def load(self):
        return Stored({ANN: "null"})


async def outcome(behaviour, *names, log=None):
    """Return the vote on a transaction, and the state after its end."""
    async with DurableParticipants(NODE, log=log or MemoryVoteLog()) as participants:
        participants.register("Account", behaviour)
        identity = TransactionId.new(NODE)
        vote = await participants.prepare(ANN, identity, operations(*names))
        if vote.kind is VoteKind.YES:
            await participants.commit(ANN, identity)
        return vote, participants.state(ANN)


@pytest.mark.parametrize("names", [["ignore"], ["debit"], ["wipe"], ["credit", "ignore"], ["debit", "open"]])
async def test_apply_that_returns_none_votes_no_and_keeps_the_state(names):
    vote, state = await outcome(Account(), *names)
    assert (vote.kind, vote.retryable, state) == (VoteKind.NO, False, {"balance": 100})


@pytest.mark.usefixtures("virtual_time")
async def test_none_from_apply_aborts_without_a_retry_and_names_the_remedy(caplog):
    remedy = "Account.apply() returned None; it must return the state"
    ann = actor("b", "ann")
    async with running("app") as world:
        world.account = Account()
        host = await world.start("b")
        with pytest.raises(TransactionAborted) as aborted:
            await world.nodes["app"].coordinator.transact([(ann, "ignore")])
        assert host.state(ann) == {"balance": 100}
    assert remedy in str(aborted.value)
    assert (aborted.value.retryable, aborted.value.refusal) == (False, None)
    [record] = [record for record in caplog.records if record.exc_info]
    assert remedy in str(record.exc_info[1])


async def test_empty_value_clears_the_state():
    vote, state = await outcome(Account(), "clear")
    assert (vote.kind, state) == (VoteKind.YES, {})


@pytest.mark.parametrize(("names", "expected"), [(["ignore"], None), (["ignore", "open"], {"balance": 0})])
async def test_stored_null_is_passed_to_apply_which_may_return_it(names, expected):
    vote, state = await outcome(Account(), *names, log=Nulls())
    assert (vote.kind, state) == (VoteKind.YES, expected)


async def test_none_is_refused_once_an_earlier_operation_has_replaced_a_stored_null():
    vote, state = await outcome(Account(), "open", "ignore", log=Nulls())
    assert (vote.kind, state) == (VoteKind.NO, None)


async def test_empty_apply_inherited_from_the_protocol_votes_no():
    vote, state = await outcome(Misspelt(), "credit")
    assert "Misspelt lacks apply" in vote.reason
    assert state == {"balance": 100}


async def test_log_whose_write_returns_a_coroutine_gives_no_vote(caplog):
    async def later():
        return None

    class Deferring(MemoryVoteLog):
        def write(self, records):
            return later()

    async with DurableParticipants(NODE, log=Deferring()) as participants:
        participants.register("Account", Account())
        with pytest.raises(StorageError):
            await participants.find(ANN).prepare(TransactionId.new(NODE), operations("credit"), 5.0)
    assert "write() returned a coroutine" in caplog.text


async def test_sender_names_the_argument_of_the_wrong_type():
    commit = Commit(TransactionId.new(NODE))
    async with GrpcTransactionMessageSender(NODE, StaticNodeResolver([])) as sender:
        with pytest.raises(ConfigurationError, match="not a protobuf message"):
            await sender.send_message(ANN, MessageProto(), node=NODE)
        with pytest.raises(ConfigurationError, match="must be an AddressableReference"):
            await sender.send_message("ann", commit)
        with pytest.raises(ConfigurationError, match="a list of AddressableReference"):
            await sender.broadcast_message(ANN, commit)
        with pytest.raises(ConfigurationError, match="message is the class Commit"):
            await sender.send_message(ANN, Commit)
        result = await sender.broadcast_message(["ann"], commit)
        assert "must be an AddressableReference" in str(result.failed["ann"])
