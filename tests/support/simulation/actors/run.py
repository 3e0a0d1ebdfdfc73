"""Simulates seed after seed, and says how to repeat the one that breaks."""

from __future__ import annotations

from functools import partial

from support.simulation.actors.cluster import Cluster
from support.simulation.runs import command, retold, run_seeds

__all__ = ["main", "run", "simulate"]

SECONDS = 30.0
"""Of bad luck in one run, which is one seed; then the next seed begins with new nodes."""


def simulate(seed, seconds=SECONDS, *, static=False):
    """Run one cluster and return it; raises what breaks, with the end of the story and how to repeat it."""
    with Cluster(seed, static=static) as cluster, retold(cluster.world, f"replay: make sim-actors SEED={seed} RUNS=1"):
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
    """Run ``runs`` seeds from ``seed`` on with etcd, then with a static directory; return whether all held."""
    summary = (
        "{answered:,} invocations answered, {failed:,} failed; {turns:,} turns in {activations:,} activations, "
        "never two at once; nothing lost, and nothing run twice"
    )
    return all(
        run_seeds(partial(simulate, static=static), _count, f"{name}: {summary}", seed, runs, say)
        for name, static in (("etcd", False), ("static", True))
    )


def main(arguments=None):
    """Return 0, or 1 when something did not hold."""
    meaning = f"clusters, with {SECONDS:g} s of bad luck each"
    return command(run, "Simulate nodes of actors in bad conditions.", "runs", 15, meaning, arguments)
