"""Run the simulation of a group over a range of seeds, and print how to reproduce a failure."""

from __future__ import annotations

from collections import Counter

from support.simulation.group.cluster import Cluster
from support.simulation.runs import annotate_failure, command, run_seeds

__all__ = ["count", "main", "run", "simulate"]

REQUESTS = 120
"""Requests of one run, which is one seed."""


def simulate(seed, requests=REQUESTS):
    """Simulate one seed and return the cluster. Exceptions carry the trace and a replay command."""
    with Cluster(seed) as cluster, annotate_failure(cluster.world, f"replay: make sim-group SEED={seed} RUNS=1"):
        cluster.run(requests)
        return cluster


def count(cluster):
    """Return the totals of a run."""
    outcomes = Counter(call.outcome for request in cluster.history.requests for call in request.calls)
    return {
        **{outcome: outcomes[outcome] for outcome in ("done", "refused", "aborted", "unknown")},
        "committed": len(cluster.history.committed),
        "lives": sum(host.lives for host in cluster.world.hosts.values()),
        "disks": cluster.faults.lost_disks,
        "tallies": len(cluster.clients.tallies.names),
        "steps": cluster.wrong_clock.steps,
        "changes": cluster.replacements.changes,
        "editions": cluster.edition,
        "rollbacks": cluster.rollbacks,
        "shared": cluster.shared_parts,
    }


def run(seed, runs, say=print):
    """Run ``runs`` seeds starting at ``seed``; return whether all passed."""
    summary = (
        "{committed:,} commits; {done:,} calls done, {refused:,} refused, {aborted:,} aborted, {unknown:,} unknown; "
        "{lives:,} node starts, {disks:,} lost disks, {steps:,} clock steps, {changes:,} member changes, "
        "{editions:,} editions, {rollbacks:,} rollbacks; {tallies:,} tallies; "
        "strictly serializable, each key once, no lock left"
    )
    return run_seeds(simulate, count, summary, seed, runs, say)


def main(arguments=None):
    """Return the exit status: 1 if an invariant was violated, else 0."""
    meaning = f"groups, with {REQUESTS} requests each"
    return command(run, "Simulate replicated participants with fault injection.", "runs", 20, meaning, arguments)
