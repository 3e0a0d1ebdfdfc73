"""Spans of invocations, transactions and commands of Raft."""

from collections import Counter
from decimal import Decimal
from typing import ClassVar

import anyio
import pytest
from opentelemetry import context, trace
from opentelemetry.trace import StatusCode

from orbit_net._transports.transactions.core.records import Decided
from orbit_net.errors import ConfigurationError, InvocationFailed, NotLeader, TransactionAborted, TransactionInDoubt
from orbit_net.raft import UserCommand
from orbit_net.transactions import DiskLog, MemoryLog, MemoryVoteLog
from support.by_hand import without_streams
from support.cluster import cluster, owned_by
from support.raftmembers import running
from support.settle import until
from support.spans import named, parents, recorded
from support.txlogs import Gate, kept
from support.txnet import account, bank, transfer
from support.wallets import Wallet

pytestmark = pytest.mark.anyio


class Relay:
    """An actor that asks the next one."""

    nodes: ClassVar = {}

    def __init__(self, reference):
        self.reference = reference

    async def tell(self, keys):
        """Return how many have been asked."""
        if not keys:
            return 1
        return 1 + await self.nodes[keys[0]].ref("Relay", keys[0]).invoke("tell", keys[1:])


async def test_nested_and_forwarded_invocations_form_one_trace():
    async with cluster("n1", "n2", "c1", actor=Relay) as ([one, two, caller], _):
        [first], [second] = owned_by(one, actor="Relay"), owned_by(two, actor="Relay")
        Relay.nodes = {second: one}
        caller.directory.disowned(caller.ref("Relay", first).reference, one.node_id, found=two.node_id)
        with recorded() as (tracer, finished):
            with tracer.start_as_current_span("caller"):
                assert await caller.ref("Relay", first).invoke("tell", [second]) == 2
            # A node's first activation also queries its peers, which has spans of its own.
            await until(lambda: sum("Relay.tell" in span.name for span in finished()) == 5)
    spans = finished()
    rerouted = named(spans, "Reroute.Relay.tell")
    assert parents(spans, rerouted) == ["Reroute.Relay.tell", "Invoke.Relay.tell", "caller"]
    assert rerouted.attributes == {"orbit.node": str(two.node_id), "orbit.target": str(one.node_id)}
    [last] = [span for span in spans if span.name == "Run.Relay.tell" and span.attributes["orbit.actor.key"] == second]
    assert parents(spans, last) == [*["Run.Relay.tell", "Invoke.Relay.tell"] * 2, "caller"]
    assert {span.status.status_code for span in spans if span.name[:3] in ("Inv", "Run")} == {StatusCode.OK}


async def test_failed_invocation_marks_its_spans_and_does_not_parent_the_next():
    async with cluster("n1", "c1") as ([_, caller], _):
        ledger = caller.ref("Ledger", "a")
        with recorded() as (tracer, finished):
            with pytest.raises(InvocationFailed):
                await ledger.invoke("fail", "no")
            with tracer.start_as_current_span("caller"):
                await ledger.invoke("add", 1)
            await until(lambda: len(finished()) == 5)
    spans = finished()
    assert named(spans, "Invoke.Ledger.fail").status.description == "InvocationFailed"
    assert named(spans, "Run.Ledger.fail").status.description == "failure"
    assert parents(spans, named(spans, "Run.Ledger.add")) == ["Run.Ledger.add", "Invoke.Ledger.add", "caller"]


async def test_invocation_retry_is_a_span_event_with_its_reason():
    async with cluster("n1", "c1") as ([_, caller], wires):
        wires.down.add("n1:1")
        with recorded() as (_, finished):
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(caller.ref("Ledger", "a").invoke, "add", 1)
                await until(lambda: len(wires.connects) > 3)
                wires.down.clear()
            await until(lambda: len(finished()) == 2)
    event = named(finished(), "Invoke.Ledger.add").events[0]
    assert event.name == "Asked again"
    assert event.attributes["attempts"] >= 1
    assert "n1" in event.attributes["reason"]


async def test_actor_state_writes_and_reminders_are_traced_as_spans_of_their_actor_call(actor_cluster):
    with recorded() as (_, finished):
        await (await actor_cluster(Wallet)).actor(Wallet).promise(Decimal(1))
        await anyio.sleep(61)
    spans = finished()
    saves = [parents(spans, span)[1] for span in spans if span.name == "Save.Wallet"]
    assert saves == ["Run.Wallet.promise", "Run.Wallet._orbit_remind"]
    assert named(spans, "Remind.Wallet.deposit").attributes["orbit.reminder"] == "promise"


async def test_unsampled_caller_produces_no_invocation_spans():
    parent = trace.SpanContext(0xABC, 0xDEF, is_remote=False, trace_flags=trace.TraceFlags(0))
    async with cluster("n1", "c1", actor=Relay) as ([node, caller], _):
        Relay.nodes = {"b": node}
        with recorded() as (_, finished):
            token = context.attach(trace.set_span_in_context(trace.NonRecordingSpan(parent)))
            assert await caller.ref("Relay", "a").invoke("tell", ["b"]) == 2
            context.detach(token)
    assert finished() == ()


async def test_transaction_span_has_a_child_span_for_each_participant():
    async with bank("a", "b") as nodes:
        with recorded() as (tracer, finished):
            with tracer.start_as_current_span("caller"):
                await transfer(nodes.nodes["a"], account("a"), account("b"), 1)
            await until(lambda: [span.name for span in finished()].count("Transaction") == 1)
    spans = finished()
    transaction = named(spans, "Transaction")
    assert parents(spans, transaction) == ["Transaction", "caller"]
    assert [event.name for event in transaction.events] == ["prepare", "decide", "end"]
    assert transaction.events[0].attributes["participants"] == (str(account("a")), str(account("b")))
    taken = {span.attributes["orbit.actor"]: span for span in spans if span.name == "Participant"}
    assert taken.keys() == {str(account("a")), str(account("b"))}
    for span in taken.values():
        assert parents(spans, span) == ["Participant", "Transaction", "caller"]
        assert [event.name for event in span.events] == ["vote", "commit"]
    assert {span.status.status_code for span in (transaction, *taken.values())} == {StatusCode.OK}


async def test_calls_of_a_commit_belong_to_the_callers_trace(tmp_path):
    async with bank("a", "b", logs=lambda name: (DiskLog(tmp_path / name), None)) as nodes:
        with recorded() as (tracer, finished), tracer.start_as_current_span("caller") as caller:
            without_streams(nodes.nodes["a"])
            await transfer(nodes.nodes["a"], account("b", 1), account("b", 2), 1)
    calls = [span for span in finished() if span.name.endswith("BroadcastTransactionMessage")]
    assert len(calls) >= 4  # the client's and the server's, of the Prepare and the Commit
    assert {span.context.trace_id for span in calls} == {caller.get_span_context().trace_id}


async def test_spans_of_an_aborted_transaction_show_the_abort_and_the_no_vote():
    async with bank("a", "b") as nodes:
        with recorded() as (_, finished):
            with pytest.raises(TransactionAborted):
                await transfer(nodes.nodes["a"], account("a"), account("b"), 1_000)
            await until(lambda: len([span for span in finished() if span.name in ("Transaction", "Participant")]) == 3)
    assert named(finished(), "Transaction").status.description == "aborted"
    assert "no" in {span.status.description for span in finished() if span.name == "Participant"}


async def test_recovery_spans_join_the_trace_of_the_original_transaction():
    logs = kept()
    logs.of["a"] = Gate(MemoryLog(), Decided, after=True), MemoryVoteLog()
    async with bank("a", "b", logs=logs) as nodes:
        with recorded() as (_, finished):
            with pytest.raises(TransactionInDoubt):
                await transfer(nodes.nodes["a"], account("a"), account("b"), 10)
        cut = named(finished(), "Transaction")
        logs.of["a"] = logs.of["a"][0].log, logs.of["a"][1]
        with recorded() as (_, finished):
            for name in "ba":
                await nodes.stop(name)
            for name in "ba":
                await nodes.start(name)
            await until(lambda: [span.name for span in finished()].count("Transaction recovered") == 1)
            await until(lambda: [span.name for span in finished()].count("Participant recovered") == 2)
    recovered = [span for span in finished() if span.name.endswith("recovered")]
    assert {(span.context.trace_id, span.parent.span_id) for span in recovered} == {
        (cut.context.trace_id, cut.context.span_id)
    }
    assert {span.status.status_code for span in recovered} == {StatusCode.OK}


async def test_raft_proposal_span_has_a_child_for_each_phase_on_each_node():
    async with running() as members:
        leader = await members.leader()
        with recorded() as (tracer, finished):
            await leader.kv.put("k", "unseen")
            with tracer.start_as_current_span("caller"):
                await leader.kv.put("k", "v")
            await until(lambda: [span.name for span in finished()].count("Raft.apply") == 6)
    spans = [span for span in finished() if span.context.trace_id == named(finished(), "caller").context.trace_id]
    command = named(spans, "Propose")
    assert parents(spans, command) == ["Propose", "caller"]
    assert named(spans, "caller").start_time <= command.end_time
    assert command.start_time < command.end_time
    phases = Counter((span.name, span.attributes["orbit.node"]) for span in spans if span.name.startswith("Raft."))
    nodes = [str(member.consensus.node_id) for member in members]
    expected = [(f"Raft.{phase}", node) for phase in ("fsync", "commit", "apply") for node in nodes]
    assert phases == Counter([("Raft.append", str(leader.consensus.node_id)), *expected])
    assert {span.parent.span_id for span in spans if span.name.startswith("Raft.")} == {command.context.span_id}


async def test_proposal_on_a_follower_ends_its_span_with_not_leader():
    async with running() as members:
        leader = await members.leader()
        other = next(member for member in members if member is not leader)
        with recorded() as (_, finished):
            with pytest.raises(NotLeader):
                await other.kv.put("k", "v")
            with pytest.raises(ConfigurationError):
                await leader.consensus.propose(UserCommand({"Delete": {"key": "k"}}), timeout="soon")
    [span] = finished()
    assert (span.name, span.status.description) == ("Propose", "NotLeader")
