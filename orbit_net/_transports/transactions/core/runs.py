"""The runs of a decision log, by which a coordinator recognises transactions that its log has never seen.

An older copy of a log has the log's ID, and numbers its next run like the one that was lost. Presumed abort would then
reverse that run's commits. So each run gets a random ID, which marks the UUIDs of its transactions.

A copy that was made during the last run has that run's ID, and cannot be told from a crash.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._transports.transactions.core.commits import NUMBER_BITS
from orbit_net._transports.transactions.transaction_id import is_marked

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._transports.transactions.transaction_id import TransactionId

MAX_RUNS: Final = 1_000
"""The runs that a log lists. The outcomes of earlier ones are unknown."""


def is_of_lost_run(identity: TransactionId, runs: Mapping[int, int]) -> bool:
    """Return whether a transaction of a log may be of a run that it lacks. ``runs`` has their IDs by opening."""
    opening = identity.number >> NUMBER_BITS
    if opening in runs:
        return not is_marked(identity.id, runs[opening])
    if not runs:  # a log of the program's own, or one in memory
        return False
    is_dropped = len(runs) >= MAX_RUNS and opening < min(runs)
    return is_dropped or opening > max(runs)  # any other run was that of a release before 0.13.0
