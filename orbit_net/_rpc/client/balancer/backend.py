"""One endpoint as a balancer sees it: its connection, its health, and how its calls go."""

from __future__ import annotations

from typing import TYPE_CHECKING

import anyio

from orbit_net._rpc.client.balancer.reported_weight import ReportedWeight
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.load import LoadReader
from orbit_net._rpc.client.response import outcome_of
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable

    from orbit_net._rpc.client.balancer.config import WeightedRoundRobin
    from orbit_net._rpc.client.balancer.outlier_detection import Record
    from orbit_net._rpc.client.load import LoadReport
    from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
    from orbit_net._rpc.client.subchannel import Subchannel
    from orbit_net._rpc.transport.stream import Stream


class Backend:
    """A subchannel, and what keeps it from being picked though it is connected.

    ``healthy`` is what the server says of itself: None while it has not, True also where it is not asked. ``ejected``
    says whether outlier detection leaves it out. :attr:`state` is what policies go by; it stays TRANSIENT_FAILURE from
    a failure until there is a connection (gRFC A61, "sticky"), so that a channel whose servers are all gone says so.
    ``on_connection`` is called when the connection has another state, ``on_state`` with the state before when
    :attr:`state` is another one. Neither may block.
    """

    __slots__ = (
        "_on_connection",
        "_on_state",
        "_reader",
        "ejected",
        "endpoint",
        "failing",
        "healthy",
        "key",
        "metrics",
        "name",
        "record",
        "reported",
        "scope",
        "state",
        "subchannel",
    )

    def __init__(
        self,
        key: Hashable,
        endpoint: ResolvedEndpoint,
        on_connection: Callable[[Backend], None],
        on_state: Callable[[Backend, Connectivity], None],
    ) -> None:
        self.key = key
        self.endpoint = endpoint
        self.subchannel: Subchannel
        """Set at once by the maker, which needs the backend to ask for one."""
        self.name = endpoint.name
        self.state = Connectivity.IDLE
        self.healthy: bool | None = True
        self.ejected = False
        self.record: Record | None = None
        self.metrics: WeightedRoundRobin | None = None
        """How reports in trailers count; None where nobody reads them."""
        self.reported: ReportedWeight | None = None
        self.scope: anyio.CancelScope | None = None
        """Of the tasks that belong to the connection of the moment."""
        self.failing = False
        """Whether it has failed, and was not connected since."""
        self._on_connection = on_connection
        self._on_state = on_state
        self._reader: LoadReader | None = None

    @property
    def active(self) -> int:
        """How many calls are open or wait for a stream."""
        return self.subchannel.active

    @property
    def health_pending(self) -> bool:
        """Whether it is connected, and is not READY because it has not said yet whether it is healthy."""
        known = self.state in (Connectivity.READY, Connectivity.TRANSIENT_FAILURE)
        return not known and self.subchannel.state is Connectivity.READY

    @property
    def watched(self) -> bool:
        """Whether the ends of its calls say something that is wanted."""
        return self.record is not None or (self.metrics is not None and not self.metrics.out_of_band)

    @property
    def reason(self) -> str:
        """Why it cannot be picked."""
        if self.subchannel.last_error is not None:
            return str(self.subchannel.last_error)
        if self.healthy is False:
            return f"{self.name} says that it is not serving"
        return f"{self.name} is ejected" if self.ejected else f"{self.name} is {self.state.value}"

    def connect(self) -> None:
        """Begin to connect. Does not wait."""
        self.subchannel.connect()

    def on_connection(self, _: Subchannel) -> None:
        """Take notice that the connection has another state: the observer of the subchannel."""
        self._on_connection(self)

    def update_health(self, healthy: bool | None) -> None:
        """Take notice of what the server says of itself."""
        self.healthy = healthy
        self.update_state()

    def update_state(self) -> None:
        """Find out the state, and tell of another one."""
        state = self._state_by(self.subchannel.state)
        if state is not self.state:
            before, self.state = self.state, state
            self._on_state(self, before)

    def _state_by(self, state: Connectivity) -> Connectivity:
        if state is Connectivity.READY:
            self.failing = False
            if self.ejected or self.healthy is False:
                return Connectivity.TRANSIENT_FAILURE
            return state if self.healthy else Connectivity.CONNECTING
        # One that is shut down belongs to a pool that was closed under the channel.
        if state in (Connectivity.TRANSIENT_FAILURE, Connectivity.SHUTDOWN):
            self.failing = True
        # CONNECTING after a failure is no better than the failure: calls would wait for it, and the channel would seem
        # to be on its way for as long as its servers are gone.
        return Connectivity.TRANSIENT_FAILURE if self.failing else state

    def released(self, stream: Stream) -> None:
        """Count how a call has ended, and read the report in its trailers."""
        trailers = stream.trailers
        if self.record is not None:
            failure = stream.failure
            if stream.ended:
                self.record.count(ok=outcome_of(trailers, stream.headers).status is Status.OK)
            elif failure is not None and failure.status is not Status.CANCELLED:
                # A call that its caller left says nothing of the server.
                self.record.count(ok=False)
        if self.metrics is not None and trailers is not None and not self.metrics.out_of_band:
            if self._reader is None:
                self._reader = LoadReader()
            report = self._reader.read(trailers)
            if report is not None:
                self.report(report, self.metrics)

    def report(self, report: LoadReport, settings: WeightedRoundRobin) -> None:
        """Take notice of a report of the server."""
        if self.reported is None:
            self.reported = ReportedWeight()
        self.reported.report(
            anyio.current_time(),
            # gRFC A58: what the application says of itself comes before the CPU, which is idle in a server that waits
            # for a database.
            utilization=report.application_utilization or report.cpu_utilization,
            qps=report.rps_fractional,
            eps=report.eps,
            penalty=settings.error_penalty,
        )

    def __repr__(self) -> str:
        subchannel = self.subchannel
        shown = [f"{subchannel.route or self.name} {subchannel.state.value}", f"{subchannel.streams} streams"]
        if self.reported is not None:
            shown.append(repr(self.reported))
        elif self.endpoint.weight != 1.0:
            shown.append(f"weight {self.endpoint.weight:g}")
        if self.healthy is not True:
            shown.append("health unknown" if self.healthy is None else "not serving")
        if self.ejected:
            shown.append("ejected")
        if subchannel.last_error is not None:
            shown.append(str(subchannel.last_error))
        return ", ".join(shown)
