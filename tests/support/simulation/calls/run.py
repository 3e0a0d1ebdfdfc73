"""Run the simulation of a group's actors over a range of seeds, and print how to reproduce a failure."""

from collections import Counter

from support.simulation.calls.cluster import Cluster
from support.simulation.runs import annotate_failure, command, run_seeds

__all__ = ["count", "main", "run", "simulate"]

REQUESTS = 200
"""Calls of one run, which is one seed."""


def simulate(seed, requests=REQUESTS):
    """Simulate one seed and return the cluster. Exceptions carry the trace and a replay command."""
    with Cluster(seed) as cluster, annotate_failure(cluster.world, f"replay: make sim-calls SEED={seed} RUNS=1"):
        cluster.run(requests)
        return cluster


def count(cluster):
    """Return the totals of a run."""
    outcomes = Counter(call.outcome for call in cluster.history.calls)
    return {
        **{outcome: outcomes[outcome] for outcome in ("done", "unchanged", "unknown")},
        "reminders": len(cluster.history.planned),
        "waits": len(cluster.history.effects),
        "unlogged": cluster.unlogged,
        "batches": cluster.batches,
        "rebuilds": cluster.rebuilds,
        "lives": sum(each.host.lives for each in cluster.voters),
        "disks": cluster.faults.lost_disks,
        "steps": cluster.wrong_clock.steps,
    }


def run(seed, runs, say=print):
    """Run ``runs`` seeds starting at ``seed``; return whether all passed."""
    summary = (
        "{done:,} calls done, {unchanged:,} without effect, {unknown:,} unknown; {reminders:,} reminders, {waits:,} "
        "waits; {unlogged:,} outcomes without an entry, {batches:,} batches; {lives:,} node starts, {disks:,} lost "
        "disks, {steps:,} clock steps, {rebuilds:,} indexes rebuilt from a snapshot; "
        "strictly serializable, each call and each reminder once"
    )
    return run_seeds(simulate, count, summary, seed, runs, say)


def main(arguments=None):
    """Return the exit status: 1 if an invariant was violated, else 0."""
    meaning = f"groups, with {REQUESTS} calls each"
    return command(run, "Simulate actor classes in a Raft group with fault injection.", "runs", 20, meaning, arguments)
