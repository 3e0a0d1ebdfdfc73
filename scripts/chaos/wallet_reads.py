"""Checks that reads of wallets are linearizable. The final entries of a wallet give the order of its changes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from math import inf

from chaos.wallet_app import Purse, Statement


@dataclass(frozen=True)
class Read:
    """A successful read. All times are from one clock, outside the cluster."""

    wallet: int
    statement: Statement
    began: float
    ended: float


def wrong_reads(reads: Sequence[Read], acknowledged: Mapping[int, float], purses: Mapping[int, Purse]) -> Iterator[str]:
    """Yield each read that is stale, or shows what did not commit. ``acknowledged`` has the times by operation."""
    known = _known_since(reads, acknowledged, purses)
    for read in reads:
        entries = purses[read.wallet].entries
        count = read.statement.entries
        if read.statement != Statement.of(entries[:count]):
            yield f"{read} shows a state that was never committed"
        elif missed := [entry.number for entry in entries[count:] if known[entry.number] < read.began]:
            yield f"{read} is stale: it lacks operation {missed[0]}, which was known at {known[missed[0]]}"


def _known_since(
    reads: Sequence[Read], acknowledged: Mapping[int, float], purses: Mapping[int, Purse]
) -> dict[int, float]:
    """Return when each operation was first acknowledged, or seen by a read of either of its wallets."""
    known = defaultdict(lambda: inf, acknowledged)
    seen = dict.fromkeys(purses, 0)
    for read in sorted(reads, key=lambda one: one.ended):
        for entry in purses[read.wallet].entries[seen[read.wallet] : read.statement.entries]:
            known[entry.number] = min(known[entry.number], read.ended)
        seen[read.wallet] = max(seen[read.wallet], read.statement.entries)
    return known
