"""Server-wide ORCA load metrics: call rate, error rate and CPU utilisation."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._rpc.server.load import load_field, record
from orbit_net._rpc.services.orca.rate import Rate
from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport

if TYPE_CHECKING:
    from collections.abc import Callable


_SAMPLE = 1.0
"""The minimum seconds over which CPU utilisation is measured."""
_REUSED = 0.1
"""Seconds for which an encoded report is cached."""


@set_module("orbit_net.load")
class LoadMetrics:
    """A server's ORCA load metrics: measured calls and errors per second and CPU use, plus values that you set.

    An event loop runs on one thread, so ``application_utilization`` defaults to the process's share of one core.
    ``clock`` returns the time and ``cpu`` the process's CPU time, both in seconds.
    """

    def __init__(
        self, *, clock: Callable[[], float] = anyio.current_time, cpu: Callable[[], float] = time.process_time
    ) -> None:
        self._clock = clock
        self._cpu = cpu
        self._set: dict[str, Any] = {}
        self._calls = Rate()
        self._errors = Rate()
        self._sample: tuple[float, float] | None = None
        self._busy = 0.0
        self._made = 0.0
        self._field: tuple[bytes, bytes] | None = None

    def set(self, **values: Any) -> None:
        """Set metrics by the keywords of :meth:`~orbit_net.server.ServerStream.record_load`; None unsets one.

        A value that is set overrides the measured one. Raises :class:`LocalProtocolError` for an invalid value.
        """
        record(OrcaLoadReport(), values)  # validate now, not during a later call
        self._set.update(values)
        self._field = None

    def count(self, *, ok: bool) -> None:
        """Count a finished call towards the server's reported rates of calls and errors per second."""
        now = self._clock()
        self._calls.add(now)
        if not ok:
            self._errors.add(now)

    def report(self) -> OrcaLoadReport:
        """Return the current load report."""
        now = self._clock()
        report = OrcaLoadReport()
        measured = {
            "qps": self._calls.per_second(now),
            "eps": self._errors.per_second(now),
            "application_utilization": self._measure(now),
        }
        record(report, {**measured, **{name: value for name, value in self._set.items() if value is not None}})
        if observed.connections is not None:
            from orbit_net._base.observe.connections import ServerLoad  # noqa: PLC0415 - few observe

            used = report.application_utilization, report.cpu_utilization, report.mem_utilization
            observed.connections.tell(ServerLoad(*used, report.rps_fractional, report.eps))
        return report

    def field(self) -> tuple[bytes, bytes]:
        """Return the encoded ORCA load report as a trailer field.

        The result is cached for 0.1 s, because encoding it for every call would add about 25 % to a call's CPU time.
        """
        now = self._clock()
        if self._field is None or now - self._made >= _REUSED:
            self._made, self._field = now, load_field(self.report())
        return self._field

    def _measure(self, now: float) -> float:
        cpu = self._cpu()
        if self._sample is None:
            self._sample = now, cpu
        began, used = self._sample
        # The CPU clock is coarse: over a few milliseconds it reads as 0 or 100 %.
        if now - began >= _SAMPLE:
            self._busy = max(0.0, (cpu - used) / (now - began))
            self._sample = now, cpu
        return self._busy

    def __repr__(self) -> str:
        now = self._clock()
        return f"<LoadMetrics {self._calls.per_second(now):.1f} calls/s, {self._errors.per_second(now):.1f} errors/s>"
