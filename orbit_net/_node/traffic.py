"""Counts the calls, invocations and transactions of the process, but only while an operator polls the node.

Metrics observe every call of the process, also the program's own, so they must cost nothing by default. Rates come
from the difference between two reports, which needs no earlier counts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._operations.traffic import invocation_outcomes, method_reports, transaction_report
from orbit_net.proto.orbit.node import ActorReport
from orbit_net.telemetry.metrics import Metrics

if TYPE_CHECKING:
    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net.proto.orbit.node import GetReportResponse

_LINGER: Final = 60.0
"""Seconds for which the counting continues after a report: far more than any useful interval of ``top``."""


class TrafficMeter:
    """The counters of a node's report. One of ``tasks`` stops them."""

    def __init__(self, tasks: TaskOwner) -> None:
        self._tasks = tasks
        self._metrics = Metrics()
        self._counting: anyio.CancelScope | None = None

    def report(self, report: GetReportResponse) -> None:
        """Add the counts so far to a report, and continue counting."""
        if self._counting is None:
            self._counting = anyio.CancelScope()
            self._tasks.start_soon(self._close_when_unused, self._counting)
            self._metrics.open()
        self._counting.deadline = anyio.current_time() + _LINGER
        counted = {instrument.name: readings for instrument, readings in self._metrics.families()}
        report.methods = method_reports(counted["grpc.server.call.duration"])
        outcomes = invocation_outcomes(counted["orbit.invocation.duration"])
        report.actors = [ActorReport(type=kind, invocations=dict(outcomes[kind])) for kind in sorted(outcomes)]
        if report.transactions is not None:
            report.transactions = transaction_report(counted["orbit.transaction.phase"])

    async def _close_when_unused(self, counting: anyio.CancelScope) -> None:
        with counting:
            await anyio.Event().wait()
        self.close()

    def close(self) -> None:
        """Stop counting, and keep the counts. Idempotent."""
        self._counting = None
        self._metrics.close()
