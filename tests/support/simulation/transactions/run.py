"""Run the transaction simulation over a range of seeds, and print how to reproduce a failure."""

from __future__ import annotations

from support.simulation.runs import annotate_failure, command, run_seeds
from support.simulation.transactions.bank import Bank
from support.simulation.transactions.own_participants import simulate_own
from support.simulation.transactions.procedures import simulate_procedures

__all__ = ["main", "run", "simulate"]

TRANSACTIONS = 100
"""Transactions of one run, which is one seed; then the next seed begins with new nodes."""
_PROCEDURES_EVERY = 5
"""One seed in so many also follows the operator's procedures, which take about as long as its run."""


def simulate(seed, transactions=TRANSACTIONS):
    """Simulate one seed and return the cluster. Exceptions carry the trace and a replay command."""
    with Bank(seed) as bank, annotate_failure(bank.world, f"replay: make sim-tx SEED={seed} RUNS=1"):
        bank.run(transactions)
        return bank


def _simulate_all(seed):
    bank = simulate(seed)
    simulate_own(seed)
    if seed % _PROCEDURES_EVERY == 0:
        simulate_procedures(seed)
    return bank


def _count(bank):
    return {
        "begun": bank.clients.begun,
        "committed": len(bank.ledger.decisions),
        "snapshots": bank.clients.snapshots,
        "lives": sum(host.lives for host in bank.world.hosts.values()),
    }


def run(seed, runs, say=print):
    """Run ``runs`` seeds starting at ``seed``; return whether all passed."""
    summary = (
        "{begun:,} clients, {committed:,} commits, {snapshots:,} snapshots, {lives:,} node starts; money conserved, "
        "all agreed, nothing forgotten or in doubt"
    )
    return run_seeds(_simulate_all, _count, summary, seed, runs, say)


def main(arguments=None):
    """Return the exit status: 1 if an invariant was violated, else 0."""
    meaning = f"banks, with {TRANSACTIONS} transactions each"
    return command(run, "Simulate distributed transactions with fault injection.", "runs", 100, meaning, arguments)
