"""What observers are told of actors, transactions, Raft and directories."""

from contextvars import ContextVar
from dataclasses import replace

import anyio
import pytest

from orbit_net._cluster.transactions.core.records import Decided
from orbit_net.errors import InvocationFailed, TransactionAborted, TransactionInDoubt
from orbit_net.model import NodeId, NodeStatus
from orbit_net.observe import (
    ActorActivated,
    ActorDeactivated,
    ApplyLag,
    InvocationEnded,
    InvocationRefused,
    InvocationRerouted,
    InvocationRetried,
    InvocationStarted,
    NodeChanged,
    OwnerChanged,
    ProposalEnded,
    RaftCommitted,
    RaftRoleChanged,
    SnapshotInstalled,
    SnapshotTaken,
    TransactionPhase,
    observe,
)
from orbit_net.transactions import (
    DurableParticipants,
    MemoryLog,
    MemoryVoteLog,
    TransactionId,
    TransactionOperation,
)
from support.cluster import Ledger, cluster, owned_by
from support.raftmembers import CONFIG, running
from support.settle import until
from support.txlogs import Gate, kept
from support.txnet import BankAccount, account, bank, transfer
from support.witness import Witness

pytestmark = pytest.mark.anyio


async def test_invocations():
    """Caller and actor tell of a beginning and an end; the actor of its life; failures have their names."""
    with Witness() as witness:
        async with cluster("n1", "c1") as ([node, caller], _):
            ledger = caller.ref("Ledger", "a")
            assert await ledger.invoke("add", 1) == 1
            with pytest.raises(InvocationFailed):
                await ledger.invoke("fail", "no")
            with pytest.raises(InvocationFailed):
                await ledger.invoke("nothing")
            await node.drain()
            reference = ledger.reference
    ends = witness.of(InvocationEnded, reference=reference)
    assert [(end.side, end.method, end.outcome) for end in ends] == [
        ("server", "add", "value"),
        ("client", "add", "value"),
        ("server", "fail", "failure"),
        ("client", "fail", "InvocationFailed"),
        ("client", "nothing", "InvocationFailed"),
    ]
    begun = {event.invocation for event in witness.of(InvocationStarted)}
    assert sorted(begun) == sorted(end.invocation for end in ends)
    reason = "there is no method 'nothing'; Ledger has add, crash, fail, opaque, read, wait"
    assert witness.of(InvocationRefused) == [InvocationRefused(reference, "nothing", reason)]
    assert witness.of(ActorActivated) == [ActorActivated(reference)]
    assert witness.of(ActorDeactivated) == [ActorDeactivated(reference)]
    assert witness.of(NodeChanged, node=str(node.node_id), status=NodeStatus.STOPPED.name)


class Relay(Ledger):
    """Passes on what it is asked."""

    node = None

    async def ask(self, key):
        """Read another one."""
        return await self.node.ref("Relay", key).invoke("read")


async def test_context_goes_along():
    """From the caller by way of another node to the actor, and from there to the actor that it invokes."""
    trace = ContextVar("trace", default="")
    seen = []

    def pass_on(event):
        if event.side == "client":
            event.fields.append(("trace", trace.get() + "c"))
        else:
            trace.set(dict(event.fields)["trace"] + "s")
            seen.append((event.method, trace.get()))

    async with cluster("n1", "n2", "c1", actor=Relay) as ([one, two, caller], _):
        Relay.node = two
        [key], [other] = owned_by(two, actor="Relay"), owned_by(one, actor="Relay")
        reference = caller.ref("Relay", key).reference
        caller.directory.disowned(reference, two.node_id, found=one.node_id)
        with observe(pass_on, InvocationStarted):
            assert await caller.ref("Relay", key).invoke("ask", other) == 0
    assert seen == [("ask", "cs"), ("read", "cscs")]


@pytest.mark.parametrize("field", [("x", "y" * 5_000), ("x", "é"), ("x", "a\nb"), ("x", b"y"), "xy", None, ("x",)])
async def test_context_that_cannot_go_along(field):
    """It is left out; the invocation goes on."""

    def add(event):
        if event.side == "client":
            event.fields.append(field)

    async with cluster("n1", "c1") as ([_, caller], _):
        with Witness() as witness, observe(add, InvocationStarted):
            assert await caller.ref("Ledger", "a").invoke("add", 1) == 1
    [begun] = witness.of(InvocationStarted, side="server")
    assert begun.fields == []


async def test_an_invocation_that_is_tried_again():
    """Each further question is told of, with the reason; the invocation is one."""
    async with cluster("n1", "c1") as ([_, caller], wires):
        wires.down.add("n1:1")
        with Witness() as witness:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(caller.ref("Ledger", "a").invoke, "add", 1)
                await until(lambda: witness.of(InvocationRetried, method="add", attempts=2))
                wires.down.clear()
    assert [event.outcome for event in witness.of(InvocationEnded, side="client")] == ["value"]
    assert "n1" in witness.of(InvocationRetried)[0].reason


async def test_an_actor_that_lives_elsewhere():
    """The node that is asked sends the invocation on, and the caller's directory learns the owner."""
    async with cluster("n1", "n2", "c1") as ([one, two, caller], _):
        [key] = owned_by(two)
        reference = caller.ref("Ledger", key).reference
        caller.directory.disowned(reference, two.node_id, found=one.node_id)
        with Witness() as witness:
            assert await caller.ref("Ledger", key).invoke("add", 1) == 1
    [event] = witness.of(InvocationRerouted)
    assert event == InvocationRerouted(reference, "add", str(one.node_id), str(two.node_id), ())
    assert OwnerChanged(reference, str(one.node_id), str(two.node_id)) in witness.events


def phases(witness, identity):
    """Return what each side tells of a transaction, in its order."""
    events = witness.of(TransactionPhase, transaction_id=identity)
    assert all(event.seconds >= 0 and event.participants for event in events if event.phase != "begin")
    return {
        role: [(event.phase, event.outcome) for event in events if event.role == role]
        for role in ("coordinator", "participant")
    }


async def test_transactions():
    """From its beginning to its end, on the coordinator and on each participant, committed or aborted."""
    with Witness(TransactionPhase) as witness:
        async with bank("a", "b") as nodes:
            await transfer(nodes.nodes["a"], account("a"), account("b"), 1)
            with pytest.raises(TransactionAborted):
                await transfer(nodes.nodes["a"], account("a"), account("b"), 1_000)
            await until(lambda: len(witness.of(TransactionPhase, phase="end")) == 2)
    done, refused = dict.fromkeys(event.transaction_id for event in witness.events)
    told = phases(witness, done)
    assert told["coordinator"] == [("begin", ""), ("prepare", ""), ("decide", "committing"), ("end", "committed")]
    assert sorted(told["participant"]) == [("commit", "done")] * 2 + [("vote", "yes")] * 2
    told = phases(witness, refused)
    assert [phase for phase, _ in told["coordinator"]] == ["begin", "prepare", "decide", "end"]
    assert told["coordinator"][-1] == ("end", "aborted")
    assert ("vote", "no") in told["participant"]


async def test_raft():
    """Elections, commits, proposals and snapshots, each with the node that tells of it."""
    with Witness() as witness:
        async with running(config=replace(CONFIG, snapshot_threshold=10)) as members:
            leader = await members.leader()
            other = next(member for member in members if member is not leader)
            for number in range(12):
                await leader.kv.put(f"k{number}", "v")
            name = str(leader.consensus.node_id)
            await until(lambda: witness.of(SnapshotTaken, node=name))
            new = await members.start("late", config=replace(CONFIG, snapshot_threshold=10))
            await leader.consensus.add_node(new.consensus.node_id, new.address, learner=True)
            await until(lambda: witness.of(SnapshotInstalled, node=str(new.consensus.node_id)))
            assert witness.of(RaftRoleChanged, node=name, role="leader", leader=name)
            assert witness.of(RaftRoleChanged, node=str(other.consensus.node_id), role="follower", leader=name)
    assert [event.outcome for event in witness.of(ProposalEnded, node=name)] == ["applied"] * 12
    committed = witness.of(RaftCommitted, node=name)
    assert committed[-1].index == sum(event.entries for event in committed) >= 12
    assert witness.of(ApplyLag, node=name)[-1].behind == 0


def trace(event):
    """Append what a trace would, where a transaction begins."""
    if event.phase == "begin":
        event.fields.append(("traceparent", event.transaction_id.id))


async def test_context_of_transactions():
    """All phases on all nodes have what was said at the beginning."""
    with observe(trace, TransactionPhase), Witness(TransactionPhase) as witness:
        async with bank("a", "b") as nodes:
            await transfer(nodes.nodes["a"], account("a"), account("b"), 1)
            await until(lambda: witness.of(TransactionPhase, phase="end"))
    assert {event.role for event in witness.events} == {"coordinator", "participant"}
    assert all(event.fields == [("traceparent", event.transaction_id.id)] for event in witness.events)


async def test_recovery():
    """After a restart a coordinator tells what it goes on with, and participants what they are in doubt of.

    What an observer has said at the beginning is still known.
    """
    logs = kept()
    logs.of["a"] = Gate(MemoryLog(), Decided, after=True), MemoryVoteLog()
    async with bank("a", "b", logs=logs) as nodes:
        with observe(trace, TransactionPhase), pytest.raises(TransactionInDoubt):
            await transfer(nodes.nodes["a"], account("a"), account("b"), 10)
        logs.of["a"] = logs.of["a"][0].log, logs.of["a"][1]
        with Witness(TransactionPhase) as witness:
            for name in "ba":
                await nodes.stop(name)
            for name in "ba":
                await nodes.start(name)
            await until(lambda: witness.of(TransactionPhase, phase="end"))
    recovered = witness.of(TransactionPhase, phase="recover")
    nodes = {(event.role, event.node) for event in recovered}
    assert nodes == {("participant", "default:b"), ("participant", "default:a"), ("coordinator", "default:a")}
    assert witness.of(TransactionPhase, phase="end")[0].outcome == "committed"
    assert all(event.fields == [("traceparent", event.transaction_id.id)] for event in recovered)


@pytest.mark.parametrize("commit", [True, False])
async def test_a_decision_that_nobody_has_ordered(commit):
    """A participant that learns it by asking, or of an operator, tells of it as of any other."""
    identity, actor = TransactionId.new(NodeId("gone")), account("a")
    with Witness(TransactionPhase) as witness:
        async with DurableParticipants(NodeId("n")) as participants:
            participants.register(actor.addressable_type, BankAccount())
            await participants.prepare(actor, identity, [TransactionOperation("1", actor, "credit", {"amount": 1})])
            await participants.resolve(identity, commit=commit)
    told = [(event.phase, event.participants) for event in witness.events]
    assert told == [("vote", (actor,)), ("commit" if commit else "abort", (actor,))]
