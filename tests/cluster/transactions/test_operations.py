"""A participant that forgets to return its state votes no, and one that deletes it on purpose votes yes."""

from functools import partial
from types import SimpleNamespace
from typing import assert_never

import pytest

from orbit_net._cluster.transactions.core.operations import state_after
from orbit_net._cluster.transactions.core.participant import ParticipantCore
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, InvocationFailed, StorageError
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.transactions import (
    Behaviour,
    Commit,
    DurableParticipants,
    GrpcTransactionMessageSender,
    MemoryVoteLog,
    ParticipantConfig,
    TransactionId,
    TransactionOperation,
)

NODE = NodeId("a")
ANN = AddressableReference("Account", StringKey("ann"))


class Misspelt(Behaviour):
    def initial(self, actor):
        return {"balance": 100}


class Account(Misspelt):
    def apply(self, state, operation):
        match operation.operation_type:
            case "close":
                return None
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


def outcome(behaviour, *names):
    """Return the vote on a transaction as text, and the state after an order to commit it."""
    core = ParticipantCore(NODE, ParticipantConfig(), {"Account": behaviour})
    identity = TransactionId.new(NODE)
    [sent] = core.prepare(ANN, identity, operations(*names), 0.0).after
    core.commit(ANN, identity, 0.0)
    return str(sent.message.vote), core.state(ANN)


@pytest.mark.parametrize("names", [["debit"], ["credit", "debit"], ["debit", "open"], ["close", "open", "debit"]])
def test_apply_that_changes_its_state_and_returns_nothing_votes_no(names):
    vote, state = outcome(Account(), *names)
    assert "it must return the state" in vote
    assert state == {"balance": 100}


@pytest.mark.parametrize(
    ("names", "state"),
    [
        (["close"], None),
        (["wipe"], None),
        (["credit", "close"], None),
        (["close", "close"], None),
        (["close", "open"], {"balance": 0}),
    ],
)
def test_deleting_the_state_on_purpose_commits(names, state):
    assert outcome(Account(), *names) == ("YES", state)


def test_empty_apply_inherited_from_the_protocol_votes_no():
    vote, state = outcome(Misspelt(), "credit")
    assert "Misspelt lacks apply" in vote
    assert state == {"balance": 100}


@pytest.mark.anyio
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


@pytest.mark.anyio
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


class Counting:
    def __init__(self):
        self.calls = 0

    def apply(self, state, operation):
        self.calls += 1
        if operation.kind == "set":
            return operation.data
        if operation.kind == "delete":
            return None
        state.pop(operation.data)
        return state if operation.kind == "remove" else None


def operations_of(*kinds):
    data = {"set": lambda: {"a": 1, "b": 2}}
    return [SimpleNamespace(kind=kind, data=data.get(kind, lambda: "a")()) for kind in kinds]


@pytest.mark.parametrize("kinds", [["delete"], ["set", "remove", "delete"], ["set", "delete"] * 400])
def test_deletion_succeeds_and_each_operation_runs_once(kinds):
    box = Counting()
    assert state_after(box, '{"a":0}', operations_of(*kinds)) is None
    assert box.calls == len(kinds)


@pytest.mark.parametrize("kinds", [["forget"], ["set", "forget"], ["forget", "set"]])
def test_change_without_a_return_fails(kinds):
    with pytest.raises(InvocationFailed, match="must return the state"):
        state_after(Counting(), '{"a":0,"b":0}', operations_of(*kinds))


class Forgetful(Misspelt):
    def apply(self, state, operation):  # noqa: RET503
        if operation.operation_type == "credit":
            return state


class BareReturn(Misspelt):
    def apply(self, state, operation):
        if operation.operation_type == "close":
            return  # noqa: RET502
        return state


class Exhaustive(Misspelt):
    def apply(self, state, operation):
        try:
            match operation.operation_type:
                case "close":
                    return None
                case _:
                    return state
        except KeyError:
            raise ValueError from None


class Typed(Misspelt):
    def apply(self, state, operation):
        if operation.operation_type == "close":
            return None  # noqa: RET501
        assert_never(operation.operation_type)


class Sourceless(Misspelt):
    apply = staticmethod(partial(Typed.apply, None))


class Stateless(Forgetful):
    def initial(self, actor):
        return None


class Large(Account):
    def initial(self, actor):
        return {"balance": 0, "notes": "x" * 400_000}


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("behaviour", "names", "cause"),
    [
        (Forgetful, ["close"], "without returning a value"),
        (BareReturn, ["close"], "without returning a value"),
        (Large, ["credit"] * 4 + ["debit"], "too large to check"),
        (Forgetful, ["credit"], None),
        (Stateless, ["close"], None),
        (Account, ["close"], None),
        (Typed, ["close"], None),
        (Sourceless, ["close"], None),
        (Exhaustive, ["close"], None),
    ],
)
async def test_only_a_deletion_that_may_be_a_forgotten_return_is_logged_once(behaviour, names, cause, caplog):
    async with DurableParticipants(NODE) as participants:
        participants.register("Account", behaviour())
        ann = participants.find(ANN)
        for _ in range(2):
            identity = TransactionId.new(NODE)
            assert str(await ann.prepare(identity, operations(*names), 5.0)) == "YES"
            await ann.abort(identity, "")
    assert caplog.text.count("deletes the actor's state") == (cause is not None)
    assert (cause or "") in caplog.text
