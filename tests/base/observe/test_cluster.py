"""Observer events of actors, transactions, Raft and directories."""

from contextvars import ContextVar
from dataclasses import replace
from uuid import UUID

import anyio
import pytest

from orbit_net._transports.transactions.core.records import Decided
from orbit_net.errors import InvocationFailed, TransactionAborted, TransactionInDoubt, TransactionRefused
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
from orbit_net.telemetry import Metrics
from orbit_net.transactions import (
    Abort,
    Commit,
    DiskVoteLog,
    DurableParticipants,
    MemoryLog,
    MemoryVoteLog,
    Prepare,
    TransactionId,
    TransactionOperation,
)
from support.cluster import Ledger, cluster, owned_by
from support.event_recorder import Witness
from support.metric_values import counted
from support.raftmembers import CONFIG, running
from support.settle import until
from support.txlogs import Gate, kept
from support.txnet import BankAccount, account, bank, transfer

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_invocations_and_activations_emit_events_with_their_outcomes():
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
    [refused] = witness.of(InvocationRefused)
    assert (refused.reference, refused.method) == (reference, "nothing")
    assert "no method 'nothing'" in refused.reason
    assert witness.of(ActorActivated) == [ActorActivated(reference)]
    assert witness.of(ActorDeactivated) == [ActorDeactivated(reference)]
    assert witness.of(NodeChanged, node=str(node.node_id), status=NodeStatus.STOPPED.name)


class Relay(Ledger):
    """Passes on what it is asked."""

    node = None

    async def ask(self, key):
        """Read another one."""
        return await self.node.ref("Relay", key).invoke("read")


@pytest.mark.slow
async def test_trace_context_propagates_through_forwarded_and_nested_actor_calls():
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
async def test_invalid_observer_field_is_dropped_and_the_invocation_succeeds(field):
    def add(event):
        if event.side == "client":
            event.fields.append(field)

    async with cluster("n1", "c1") as ([_, caller], _):
        with Witness() as witness, observe(add, InvocationStarted):
            assert await caller.ref("Ledger", "a").invoke("add", 1) == 1
    [begun] = witness.of(InvocationStarted, side="server")
    assert begun.fields == []


async def test_retried_invocation_emits_retry_events_and_one_end_event():
    async with cluster("n1", "c1") as ([_, caller], wires):
        wires.down.add("n1:1")
        with Witness() as witness:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(caller.ref("Ledger", "a").invoke, "add", 1)
                await until(lambda: witness.of(InvocationRetried, method="add", attempts=2))
                wires.down.clear()
    assert [event.outcome for event in witness.of(InvocationEnded, side="client")] == ["value"]
    assert "n1" in witness.of(InvocationRetried)[0].reason


async def test_forwarded_invocation_emits_reroute_and_owner_change_events():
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


@pytest.mark.slow
async def test_transaction_phases_are_emitted_on_coordinator_and_participants():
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


async def test_raft_emits_role_commit_proposal_and_snapshot_events():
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


async def test_trace_context_set_at_begin_reaches_every_transaction_phase():
    with observe(trace, TransactionPhase), Witness(TransactionPhase) as witness:
        async with bank("a", "b") as nodes:
            await transfer(nodes.nodes["a"], account("a"), account("b"), 1)
            await until(lambda: witness.of(TransactionPhase, phase="end"))
    assert {event.role for event in witness.events} == {"coordinator", "participant"}
    assert all(event.fields == [("traceparent", event.transaction_id.id)] for event in witness.events)


@pytest.mark.slow
async def test_recovered_transaction_emits_recovery_events_with_its_trace_context():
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
async def test_manually_resolved_transaction_emits_its_commit_or_abort_event(commit):
    identity, actor = TransactionId.new(NodeId("gone")), account("a")
    with Witness(TransactionPhase) as witness:
        async with DurableParticipants(NodeId("n"), log=MemoryVoteLog()) as participants:
            participants.register(actor.addressable_type, BankAccount())
            await participants.prepare(actor, identity, [TransactionOperation("1", actor, "credit", {"amount": 1})])
            await participants.resolve(identity, commit=commit)
    told = [(event.phase, event.participants) for event in witness.events]
    assert told == [("vote", (actor,)), ("commit" if commit else "abort", (actor,))]


ACTOR = account("b")
YES, NO, COMMITTED, ABORTED = ("vote", "yes"), ("vote", "no"), ("commit", "done"), ("abort", "done")


def debit(amount):
    """Return the operations of a transaction."""
    return (TransactionOperation("1", ACTOR, "debit", {"amount": amount}),)


def identity(created_at=1):
    """Name a transaction; of two the older one waits for the younger."""
    return TransactionId(str(UUID(int=created_at)), NodeId("a"), created_at)


def steps(witness, of):
    """Return what was told of a transaction."""
    return [(event.phase, event.outcome) for event in witness.of(TransactionPhase, transaction_id=of)]


def participants(log=None):
    """Return those of a node that asks nobody."""
    made = DurableParticipants(NodeId("b"), log=log or MemoryVoteLog())
    made.register(ACTOR.addressable_type, BankAccount())
    return made


@pytest.mark.parametrize("awaited", [True, False])
@pytest.mark.parametrize(
    ("orders", "expected"),
    [
        ("prepare prepare commit commit prepare", [YES, COMMITTED]),
        ("prepare abort abort prepare", [YES, ABORTED]),
        ("overdraw overdraw abort", [NO]),
        ("abort prepare abort", [ABORTED]),
    ],
)
async def test_repeated_transaction_messages_emit_each_participant_phase_once(orders, expected, awaited):
    one = identity()
    known = {
        "prepare": Prepare(one, debit(1)),
        "overdraw": Prepare(one, debit(1_000)),
        "commit": Commit(one),
        "abort": Abort(one, "no more"),
    }
    with Witness(TransactionPhase) as witness, Metrics() as metrics:
        async with participants() as node:
            for order in orders.split():
                reply = node._host.submit(ACTOR, known[order], lambda answer: None)
                if not awaited:
                    reply.drop()
            await node.status(ACTOR, one)
        assert counted(metrics, "orbit.transactions.in_doubt") == {("default:b",): 0}
    assert steps(witness, one) == expected


@pytest.mark.parametrize("waiting", [0, 1, 2])
@pytest.mark.usefixtures("virtual_time")
async def test_vote_that_waits_for_a_lock_is_emitted_once_when_it_is_cast(waiting):
    older, younger = identity(1), identity(2)
    answers = []
    with Witness(TransactionPhase) as witness:
        async with participants() as node:
            await node.prepare(ACTOR, younger, debit(1))
            replies = [node._host.submit(ACTOR, Prepare(older, debit(1)), answers.append) for _ in range(2)]
            for reply in replies[waiting:]:
                reply.drop()
            await node.status(ACTOR, older)
            assert steps(witness, older) == []
            await node.commit(ACTOR, younger)
            await node.status(ACTOR, older)
    assert len(answers) == waiting
    assert steps(witness, older) == [YES]


async def test_2pc_yes_vote_is_not_reported_to_observers_if_an_abort_arrives_before_it_is_durable(tmp_path):
    """The vote waits for the disk and the abort does not. A late vote would show the actor as in doubt again."""
    one = identity()
    with Witness(TransactionPhase) as witness:
        async with participants(DiskVoteLog(tmp_path / "votes")) as node:
            for order in (Prepare(one, debit(1)), Abort(one, "another has said no")):
                node._host.submit(ACTOR, order, lambda answer: None)
            await node.status(ACTOR, one)
    assert steps(witness, one) == [ABORTED]


async def test_2pc_commit_after_abort_is_reported_to_observers_as_refused():
    one = identity()
    with Witness(TransactionPhase) as witness:
        async with participants() as node:
            await node.abort(ACTOR, one, "no more")
            with pytest.raises(TransactionRefused):
                await node.commit(ACTOR, one)
    assert steps(witness, one) == [ABORTED, ("commit", "refused")]
