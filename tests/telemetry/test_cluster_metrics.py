"""Metrics of actors, transactions, Raft and directories."""

import time
from dataclasses import replace
from decimal import Decimal

import anyio
import pytest

from orbit_net.errors import InvocationFailed, TransactionAborted
from orbit_net.model import AddressableReference, StringKey
from orbit_net.observe import TransactionPhase
from orbit_net.telemetry import Metrics
from orbit_net.telemetry.registry import Tallies
from orbit_net.telemetry.transaction_metrics import INSTRUMENTS, TransactionMetrics
from support.cluster import cluster, owned_by
from support.metric_values import counted
from support.raftmembers import CONFIG, running
from support.settle import until
from support.txnet import account, bank, transfer
from support.wallets import Wallet

pytestmark = pytest.mark.anyio


def numbers(metrics, name):
    """Return how many values a histogram has for each set of labels."""
    return {labels: number for labels, (number, _) in counted(metrics, name).items()}


async def test_invocations_are_counted_by_outcome_and_actors_while_active():
    with Metrics() as metrics:
        async with cluster("n1", "c1") as ([node, caller], _):
            ledger = caller.ref("Ledger", "a")
            for _ in range(2):
                await ledger.invoke("add", 1)
            with pytest.raises(InvocationFailed):
                await ledger.invoke("nothing")
            assert counted(metrics, "orbit.actors.active") == {("Ledger",): 1}
            assert numbers(metrics, "orbit.invocation.duration") == {
                ("server", "Ledger", "add", "value"): 2,
                ("client", "Ledger", "add", "value"): 2,
                ("client", "Ledger", "nothing", "InvocationFailed"): 1,
            }
            assert counted(metrics, "orbit.invocation.refusals") == {("Ledger",): 1}
            await node.drain()
            await until(lambda: counted(metrics, "orbit.actors.active") == {("Ledger",): 0})
        assert counted(metrics, "orbit.actors.activations") == {("Ledger",): 1}
        assert counted(metrics, "orbit.directory.node_active")[str(node.node_id),] == 0


async def test_forwarded_invocation_counts_a_reroute_and_a_directory_correction():
    async with cluster("n1", "n2", "c1") as ([one, two, caller], _):
        [key] = owned_by(two)
        caller.directory.disowned(caller.ref("Ledger", key).reference, two.node_id, found=one.node_id)
        with Metrics() as metrics:
            await caller.ref("Ledger", key).invoke("add", 1)
    assert counted(metrics, "orbit.invocation.reroutes") == {("Ledger",): 1}
    assert counted(metrics, "orbit.directory.corrections") == {("Ledger",): 1}


async def test_metrics_count_actor_state_writes_and_reminders(actor_cluster):
    with Metrics() as metrics:
        await (await actor_cluster(Wallet)).actor(Wallet).promise(Decimal(1))
        await anyio.sleep(61)
    assert numbers(metrics, "orbit.state.save.duration") == {("Wallet", "saved"): 2}
    assert numbers(metrics, "orbit.reminder.delay") == {("Wallet", "deposit", "value"): 1}


async def test_transaction_phases_are_counted_by_role_and_outcome():
    with Metrics() as metrics:
        async with bank("a", "b") as nodes:
            await transfer(nodes.nodes["a"], account("a"), account("b"), 1)
            with pytest.raises(TransactionAborted):
                await transfer(nodes.nodes["a"], account("a"), account("b"), 1_000)
            await until(lambda: len(_ends(metrics)) == 2)
            phases = numbers(metrics, "orbit.transaction.phase")
            assert _ends(metrics) == {"committed": 1, "aborted": 1}
            assert phases["participant", "commit", "done"] == 2
            assert phases["participant", "vote", "yes"] + phases["participant", "vote", "no"] == 4
            await until(lambda: set(counted(metrics, "orbit.transactions.in_doubt").values()) == {0})


def _ends(metrics):
    phases = numbers(metrics, "orbit.transaction.phase")
    return {outcome: number for (_, phase, outcome), number in phases.items() if phase == "end"}


def test_in_doubt_gauges_track_votes_until_their_decision():
    tallies = Tallies(INSTRUMENTS, 10)
    metrics = TransactionMetrics(tallies)
    actors = tuple(AddressableReference("Account", StringKey(key)) for key in "ab")

    def doubts():
        return {one.name: dict(readings).get(("n",)) for one, readings in tallies.families() if one.kind == "gauge"}

    def tell(transaction, phase, outcome="", participants=actors):
        metrics.count(TransactionPhase(transaction, "participant", phase, "n", outcome, participants, 0.5, []))

    before = time.time()
    tell(1, "vote", "no")
    assert doubts() == {"orbit.transactions.in_doubt": 0, "orbit.transactions.in_doubt_since": 0}
    tell(2, "vote", "yes", actors[:1])
    tell(3, "recover", participants=actors[1:])
    found = doubts()
    assert found["orbit.transactions.in_doubt"] == 2
    assert before <= (first := found["orbit.transactions.in_doubt_since"]) <= time.time()
    tell(2, "commit", "done", actors[:1])
    assert doubts()["orbit.transactions.in_doubt_since"] >= first
    tell(3, "abort", "done")
    assert doubts() == {"orbit.transactions.in_doubt": 0, "orbit.transactions.in_doubt_since": 0}


@pytest.mark.slow
async def test_raft_metrics_show_the_leader_commits_and_snapshots():
    with Metrics() as metrics:
        async with running(config=replace(CONFIG, snapshot_threshold=10)) as members:
            leader = await members.leader()
            name = (str(leader.consensus.node_id),)
            for number in range(12):
                await leader.kv.put(f"k{number}", "v")
            await until(lambda: counted(metrics, "orbit.raft.snapshots.taken").get(name))
            await until(lambda: set(counted(metrics, "orbit.raft.apply_lag").values()) == {0})
            leads = counted(metrics, "orbit.raft.leads")
            assert [node for node, number in leads.items() if number] == [name]
            assert set(counted(metrics, "orbit.raft.knows_leader").values()) == {1}
            assert len(set(counted(metrics, "orbit.raft.term").values())) == 1
            assert counted(metrics, "orbit.raft.committed")[name] == counted(metrics, "orbit.raft.applied")[name] >= 12
            assert counted(metrics, "orbit.raft.snapshot.size")[name] > 0
    assert numbers(metrics, "orbit.raft.proposal.duration") == {(*name, "applied"): 12}
    assert counted(metrics, "orbit.raft.role_changes")[*name, "leader"] >= 1
