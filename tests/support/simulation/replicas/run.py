"""Run the simulation of a coordinator's replicas over a range of seeds."""

from __future__ import annotations

from support.simulation.replicas.cluster import simulate_replicas
from support.simulation.runs import command, run_seeds

__all__ = ["main", "run"]


def _count(outcomes):
    return {"committed": outcomes.count(True), "aborted": outcomes.count(False)}


def run(seed, runs, say=print):
    """Run ``runs`` seeds starting at ``seed``; return whether all passed."""
    summary = "{committed:,} commits, {aborted:,} aborts; all agreed, nothing locked, each rewound log refused"
    return run_seeds(simulate_replicas, _count, summary, seed, runs, say)


def main(arguments=None):
    """Return the exit status: 1 if an invariant was violated, else 0."""
    return command(run, "Simulate the replicas of a coordinator with fault injection.", "runs", 50, "seeds", arguments)
