"""Determines which rows of a PostgreSQL primary its synchronous standby certainly has. No I/O.

A commit normally becomes visible only after the standby has confirmed it. But an unconfirmed commit becomes visible too
if its wait for the standby is cancelled, its server process is terminated, or the primary restarts. Its rows then look
like any others, and a failover would lose them.

PostgreSQL replicates its WAL in order. Suppose that transaction 90 has already finished when transaction 100 takes its
snapshot. Once the standby has confirmed the commit of 100, it must also have 90.

So this module keeps the snapshots of the node's latest confirmed commits. Each snapshot shows which transactions had
already finished when it was taken.

A row's ``xmin`` names the transaction that wrote the row. The standby certainly has the row in two cases:

- The writing transaction is itself one of those confirmed commits.
- One of the kept snapshots shows the writing transaction as finished.

Transaction IDs are compared only within one run of a server: after a restore or a failover they may be used again.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from orbit_net._transports.common.postgres.standby import HAS_STANDBY

_RUN: Final = "extract(epoch FROM pg_postmaster_start_time())"
HORIZON: Final = f"concat_ws(' ', {_RUN}, txid_current(), txid_current_snapshot())"
"""SQL for the transactions that the current one confirms, if it writes to the WAL and its commit is confirmed."""
ORIGIN: Final = f"""
    CASE WHEN {HAS_STANDBY}
    THEN concat_ws(' ', {_RUN}, txid_snapshot_xmax(txid_current_snapshot()), xmin) END
"""
"""SQL for the transaction that wrote a row. Null without synchronous replication, where a visible row is durable."""
_KEPT: Final = 8
"""Concurrent commits do not see each other, so the last horizon does not include all earlier ones."""


class Horizons:
    """The horizons of a node's latest confirmed commits. Several threads may use it."""

    def __init__(self) -> None:
        self._latest: deque[str] = deque(maxlen=_KEPT)

    def add(self, horizon: str) -> None:
        """Record the value of :data:`HORIZON` in a transaction whose commit was confirmed."""
        self._latest.appendleft(horizon)

    def include(self, origin: str) -> bool:
        """Return whether a row with this value of :data:`ORIGIN` is known to be replicated."""
        run, upcoming, xmin = origin.split()
        # xmin has only the low 32 bits. A row from before a wraparound may seem newer than it is, but never older.
        writer = int(upcoming) - (int(upcoming) - int(xmin)) % 2**32
        for horizon in self._latest.copy():
            its_run, own, snapshot = horizon.split()
            _, end, running = snapshot.split(":")
            had_finished = writer < int(end) and str(writer) not in running.split(",")
            if its_run == run and (had_finished or writer == int(own)):
                return True
        return False
