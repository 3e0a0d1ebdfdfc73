"""Run the actor simulation over a range of seeds, and print how to reproduce a failure."""

from __future__ import annotations

from functools import partial

from support.simulation.actors.cluster import Cluster
from support.simulation.actors.durable.cluster import DurableCluster
from support.simulation.runs import annotate_failure, command, run_seeds

__all__ = ["main", "run", "simulate"]

SECONDS = 30.0
"""Duration of fault injection for each seed."""

_DURABLE = (
    "durable: {answered:,} operations acknowledged, {failed:,} failed; {commits:,} commits, {transactions:,} of "
    "several actors, {rejected:,} rejected; {reminders:,} reminders; each acknowledged operation applied once"
)


def simulate(seed, seconds=SECONDS, *, static=False, durable=False, linearizable=False):
    """Simulate one seed and return the cluster. Exceptions carry the trace and a replay command.

    With ``linearizable`` no node makes serializable reads. Bugs that few seeds show, and that do not depend on such
    reads, are recorded so: a change of those reads then does not move their seeds.
    """
    kind = DurableCluster if durable else Cluster
    with (
        kind(seed, static=static, linearizable=linearizable) as cluster,
        annotate_failure(cluster.world, f"replay: make sim-actors SEED={seed} RUNS=1"),
    ):
        cluster.run(seconds)
        return cluster


def _count(cluster):
    clients, ledger = cluster.clients, cluster.ledger
    return {
        "answered": clients.answered,
        "failed": clients.failed,
        "turns": ledger.turns,
        "activations": ledger.activations,
    }


def run(seed, runs, say=print):
    """Run ``runs`` seeds from ``seed`` on with etcd, then with a static directory, then a third of them with durable
    actors; return whether all held."""
    summary = (
        "{answered:,} invocations answered, {failed:,} failed; {turns:,} turns in {activations:,} activations, "
        "never two at once; nothing lost, and nothing run twice"
    )
    return all(
        run_seeds(partial(simulate, static=static), _count, f"{name}: {summary}", seed, runs, say)
        for name, static in (("etcd", False), ("static", True))
    ) and run_seeds(partial(simulate, durable=True), DurableCluster.count, _DURABLE, seed, -(-runs // 3), say)


def main(arguments=None):
    """Return the exit status: 1 if an invariant was violated, else 0."""
    meaning = f"number of clusters, each with {SECONDS:g} s of faults"
    return command(run, "Simulate actor nodes with fault injection.", "runs", 15, meaning, arguments)
