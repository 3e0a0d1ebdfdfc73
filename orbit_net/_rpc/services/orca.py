"""A server's ORCA load reports (gRFC A51): its metrics, sent in each call's trailers or streamed by a service."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._base.public import set_module
from orbit_net._base.sliding_window import SlidingWindow
from orbit_net._base.validation import duration
from orbit_net._rpc.server.call import current_call
from orbit_net._rpc.server.load import load_field, record
from orbit_net.errors import DecodeError, RpcError
from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport
from orbit_net.proto.xds.service.orca.v3.services import OpenRcaServiceBase
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable
    from datetime import timedelta

    from orbit_net._rpc.server.call import ServerStream
    from orbit_net.proto.xds.service.orca.v3 import OrcaLoadReportRequest

_SAMPLE = 1.0
"""The minimum seconds over which CPU utilisation is measured."""
_REUSED = 0.1
"""Seconds for which an encoded report is cached."""


@set_module("orbit_net.orca")
class Rate:
    """Events per second over the last ``window`` seconds, counted in one-second buckets.

    Until a whole window has passed, the rate covers the time since the first event, and at least one second.
    """

    __slots__ = ("_first", "_window")

    def __init__(self, window: int = 10) -> None:
        self._window = SlidingWindow(window)
        self._first: float | None = None

    def add(self, now: float) -> None:
        """Count an event at time ``now``."""
        if self._first is None:
            self._first = now
        self._window.add(now)

    def per_second(self, now: float) -> float:
        """Return the events per second at time ``now``."""
        total = self._window.total(now)
        if self._first is None or not total:
            self._first = None  # restart after an idle period, which must not dilute the next rate
            return 0.0
        # The oldest bucket may start before the window. It counts in full, and so does its time.
        return total / max(now - max(self._first, self._window.start), 1.0)


@set_module("orbit_net.orca")
class LoadMetrics:
    """A server's ORCA load metrics: measured calls and errors per second and CPU use, plus values that you set.

    An event loop runs on one thread, so ``application_utilization`` defaults to the process's share of one core.
    ``clock`` returns the time and ``cpu`` the process's CPU time, both in seconds. It belongs to one event loop;
    in a server thread, pass ``cpu=time.thread_time``.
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


@set_module("orbit_net.orca")
class LoadReporting:
    """A server interceptor that counts calls, and adds an ORCA load report to the trailers of each.

    Values that the handler sets with ``record_load`` take precedence over the server-wide ``metrics``. List this
    interceptor first, so that it also counts the calls that other interceptors reject.

    Example::

        metrics = LoadMetrics()
        Server([Greeter(), OrcaService(metrics)], interceptors=[LoadReporting(metrics)])
    """

    def __init__(self, metrics: LoadMetrics) -> None:
        self.metrics = metrics

    async def __call__(
        self, call: ServerStream[Any, Any], proceed: Callable[[ServerStream[Any, Any]], Awaitable[None]], /
    ) -> None:
        """Run the call, and add the load report to its trailers."""
        call.on_end(lambda status, _: self.metrics.count(ok=status is Status.OK))
        call.report_load(self.metrics)
        await proceed(call)


@set_module("orbit_net.orca")
class OrcaService(OpenRcaServiceBase):
    """The gRPC service ``xds.service.orca.v3.OpenRcaService``, which streams a server's load ``metrics`` to clients.

    A client gets one report immediately, and further ones at the interval that it requests, but at least
    ``minimum_interval`` seconds apart. The default of 30 s, as in other gRPC servers, bounds the cost of many clients.
    """

    def __init__(self, metrics: LoadMetrics, *, minimum_interval: float | timedelta = 30.0) -> None:
        self._metrics = metrics
        self._minimum = duration("OrcaService.minimum_interval", minimum_interval)

    async def stream_core_metrics(self, request: OrcaLoadReportRequest) -> AsyncIterator[OrcaLoadReport]:
        """Stream load reports until the client cancels or the server drains."""
        wished = request.report_interval
        try:
            interval = max(self._minimum, 0.0 if wished is None else wished.total_seconds())
        except DecodeError as error:
            raise RpcError(Status.INVALID_ARGUMENT, f"invalid report_interval: {error}") from None
        names = set(request.request_cost_names)
        call, over = current_call(), anyio.Event()
        call.on_drain(over.set)
        while not over.is_set():
            report = self._metrics.report()
            if names:
                report.request_cost = {name: cost for name, cost in report.request_cost.items() if name in names}
            yield report
            with anyio.move_on_after(interval):
                await over.wait()
