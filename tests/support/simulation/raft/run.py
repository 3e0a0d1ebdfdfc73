"""Run the Raft simulation over a range of seeds, and print how to reproduce a failure."""

from __future__ import annotations

import time

from support.simulation.raft.cluster import Cluster
from support.simulation.raft.life import Life, variant_of
from support.simulation.raft.variant import EMBEDDED, LIFE
from support.simulation.runs import annotate_failure, command, format_failure

__all__ = ["TURNS", "main", "run", "simulate"]

TURNS = 10_000
"""Event loop iterations with fault injection for each seed."""
_FIRST_LIFE_SEED = 200
"""From here on, every fourth seed lives the whole life of a cluster, and half of those have embedded nodes.

The deliberate bugs have lower seeds.
"""


def simulate(seed, turns=TURNS, variant=None):
    """Simulate one seed and return the cluster. Exceptions carry the trace and a replay command."""
    replay = f"repeat it with: make sim-raft SEED={seed} STEPS={turns}"
    if variant is None and seed >= _FIRST_LIFE_SEED and seed % 4 == 3:
        variant = variant_of(seed, EMBEDDED if seed % 8 == 7 else LIFE)
    kind = Life if variant is not None and variant.has_operator else Cluster
    with kind(seed, variant) as cluster, annotate_failure(cluster.world, replay):
        cluster.run(turns)
        return cluster


def run(seed, steps, say=print):
    """Simulate seeds from ``seed`` for ``steps`` loop iterations in total; return whether all passed."""
    started, first, done = time.perf_counter(), seed, 0
    elections = entries = answered = 0
    while done < steps:
        try:
            cluster = simulate(seed, min(TURNS, steps - done))
        except Exception as error:  # noqa: BLE001 - any exception is a defect
            say(format_failure(error, f"seed {seed}: "))
            return False
        elections += len(cluster.ledger.leaders)
        entries += cluster.ledger.highest
        answered += cluster.clients.answered
        done += cluster.world.turns
        seed += 1
    seconds = time.perf_counter() - started
    say(
        f"seeds {first} to {seed - 1}, {done:,} turns in {seconds:.1f} s: {elections:,} elections, "
        f"{entries:,} entries committed, {answered:,} responses; no invariant violated"
    )
    return True


def main(arguments=None):
    """Return the exit status: 1 if an invariant was violated, else 0."""
    meaning = f"total event loop iterations; {TURNS} per seed"
    return command(run, "Simulate Raft clusters with fault injection.", "steps", 1_000_000, meaning, arguments)
