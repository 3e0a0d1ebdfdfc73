"""The load balancer's state for each server: its subchannel, health, load reports and outlier detection counters."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._rpc.client.balancer.outlier_detection import Outliers
from orbit_net._rpc.client.balancer.reported_weight import ReportedWeight
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.load import LoadReader
from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
from orbit_net._rpc.client.response import outcome_of
from orbit_net._rpc.client.subchannel import Subchannel, queue_of
from orbit_net.errors import ConnectError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator, Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import OutlierDetection, PickFirst, WeightedRoundRobin
    from orbit_net._rpc.client.balancer.outlier_detection import Record
    from orbit_net._rpc.client.balancer.subchannel_pool import SubchannelPool
    from orbit_net._rpc.client.dialer import Connectors, Route
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.stream_queue import StreamQueue
    from orbit_net._rpc.transport.stream import StreamOutcome
    from orbit_net.proto.xds.data.orca.v3 import OrcaLoadReport


class Backend:
    """A subchannel with its health and ejection status.

    ``healthy`` is the health check's result: None while it is pending, True if checking is disabled. ``ejected`` is set
    by outlier detection. Policies use :attr:`state`, which combines them and stays TRANSIENT_FAILURE from a failure
    until the next connection (gRFC A61, "sticky").

    ``on_connection`` is called when the subchannel's state changes, and ``on_state``, with the previous value, when
    :attr:`state` does. Neither may block.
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
        "queue",
        "record",
        "reported",
        "scope",
        "state",
        "subchannel",
        "watch_failure",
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
        """Set right after construction, because taking it from the pool requires this backend's callback."""
        self.queue: StreamQueue
        self.name = endpoint.name
        self.state = Connectivity.IDLE
        self.healthy: bool | None = True
        self.watch_failure: str | None = None
        """Why the health watch has failed, if that is what makes the backend unhealthy."""
        self.ejected = False
        self.record: Record | None = None
        self.metrics: WeightedRoundRobin | None = None
        """The settings for load reports; None if they are not used."""
        self.reported: ReportedWeight | None = None
        self.scope: anyio.CancelScope | None = None
        """The cancel scope of the current connection's health and load streams."""
        self.failing = False
        """Whether connecting has failed since the last successful connection."""
        self._on_connection = on_connection
        self._on_state = on_state
        self._reader: LoadReader | None = None

    @property
    def active(self) -> int:
        """How many calls are open or wait for a stream."""
        return self.subchannel.active

    @property
    def health_pending(self) -> bool:
        """Whether the backend is connected but still waiting for its first health response."""
        known = self.state in (Connectivity.READY, Connectivity.TRANSIENT_FAILURE)
        return not known and self.subchannel.state is Connectivity.READY

    @property
    def watched(self) -> bool:
        """Whether call results are needed, for outlier detection or per-call load reports."""
        return self.record is not None or (self.metrics is not None and not self.metrics.out_of_band)

    @property
    def reason(self) -> str:
        """The reason why the backend cannot be picked."""
        if self.subchannel.last_error is not None:
            return str(self.subchannel.last_error)
        if self.healthy is False and self.watch_failure is not None:
            return f"the health watch of {self.name} failed: {self.watch_failure}"
        if self.healthy is False:
            return f"{self.name} reports that it is not serving"
        return f"{self.name} is ejected" if self.ejected else f"{self.name} is {self.state.value}"

    def connect(self) -> None:
        """Start connecting. Does not wait."""
        self.subchannel.connect()

    def on_connection(self, _: Subchannel) -> None:
        """Handle a state change of the subchannel."""
        self._on_connection(self)

    def update_health(self, healthy: bool | None, failure: str | None = None) -> None:
        """Record the result of the health check, or the failure of its stream."""
        self.watch_failure = failure
        self.healthy = healthy
        self.update_state()

    def update_state(self) -> None:
        """Recompute :attr:`state`, and report a change."""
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
        # SHUTDOWN means that a shared subchannel pool was closed before the channel.
        if state in (Connectivity.TRANSIENT_FAILURE, Connectivity.SHUTDOWN):
            self.failing = True
        # Sticky failure: otherwise a channel whose servers are all down would look CONNECTING, and calls would wait.
        return Connectivity.TRANSIENT_FAILURE if self.failing else state

    def released(self, stream: StreamOutcome) -> None:
        """Count a finished call's result, and read the load report in its trailers."""
        trailers = stream.trailers
        if self.record is not None:
            failure = stream.failure
            if stream.ended:
                self.record.count(ok=outcome_of(trailers, stream.headers).status is Status.OK)
            elif failure is not None and failure.status is not Status.CANCELLED:
                # Cancelled calls are not counted against the server.
                self.record.count(ok=False)
        if self.metrics is not None and trailers is not None and not self.metrics.out_of_band:
            if self._reader is None:
                self._reader = LoadReader()
            report = self._reader.read(trailers)
            if report is not None:
                self.report(report, self.metrics)

    def report(self, report: OrcaLoadReport, settings: WeightedRoundRobin) -> None:
        """Record a load report from the server."""
        if self.reported is None:
            self.reported = ReportedWeight()
        self.reported.report(
            anyio.current_time(),
            # Application utilization takes precedence over CPU utilization (gRFC A58).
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


_REASONS = 3
"""The number of backends whose failure reasons an error message includes."""
_SHOWN = 16
"""The number of backends that ``repr`` lists."""


class Backends:
    """A balancer's backends in resolver order, and the number in each state.

    For pick first, all endpoints are merged into one backend that races their addresses.
    """

    def __init__(
        self,
        target: str,
        connectors: Connectors,
        settings: ChannelSettings,
        random: Random,
        pool: SubchannelPool,
        *,
        on_connection: Callable[[Backend], None],
        on_state: Callable[[Backend, Connectivity], None],
    ) -> None:
        self.counts: dict[Connectivity, int] = {}
        self._by_key: dict[Hashable, Backend] = {}
        self._target = target
        self._connectors = connectors
        self._settings = settings
        self._random = random
        self._pool = pool
        self._on_connection = on_connection
        self._on_state = on_state
        self._outliers: Outliers[Backend] | None = None
        self._merged: Sequence[ResolvedEndpoint] = ()
        self._weighted: WeightedRoundRobin | None = None

    def __len__(self) -> int:
        return len(self._by_key)

    def __iter__(self) -> Iterator[Backend]:
        return iter(self._by_key.values())

    def __contains__(self, backend: Backend) -> bool:
        return self._by_key.get(backend.key) is backend

    def demand(self) -> None:
        """Shorten each backend's reconnect backoff, because a call found none ready."""
        for backend in list(self):
            backend.subchannel.demand()

    @property
    def failed(self) -> bool:
        """Whether every backend is in TRANSIENT_FAILURE."""
        return self.counts.get(Connectivity.TRANSIENT_FAILURE, 0) == len(self._by_key)

    @property
    def ready(self) -> list[Backend]:
        """The backends that are READY."""
        return [backend for backend in self if backend.state is Connectivity.READY]

    def renew(self, endpoints: Sequence[ResolvedEndpoint]) -> list[Backend]:
        """Keep one backend per endpoint. Return the removed backends, which the caller must release."""
        make = self._subchannel
        return self._keep({self._connectors.key(one): (one, partial(make, one)) for one in endpoints})

    def merge(self, endpoints: Sequence[ResolvedEndpoint], name: str, settings: PickFirst) -> list[Backend]:
        """Keep one backend, ``name``, for all endpoints. Return the removed backends."""
        if settings.shuffle:
            endpoints = list(endpoints)
            # Spreads clients that share one address list (gRFC A62).
            self._random.shuffle(endpoints)
        self._merged = endpoints
        names = {str(address): address for endpoint in endpoints for address in endpoint.addresses}
        whole = ResolvedEndpoint(addresses=tuple(names.values()))
        key = ("merged", id(self))
        dropped = self._keep({key: (whole, partial(self._racing, name, settings.attempt_delay))})
        subchannel = self._by_key[key].subchannel
        # The subchannel survives address updates. Drain its connection only if its address was removed.
        if subchannel.route is not None and subchannel.route not in names:
            subchannel.leave()
        return dropped

    def _keep(self, wanted: dict[Hashable, tuple[ResolvedEndpoint, Callable[[], Subchannel]]]) -> list[Backend]:
        old, self._by_key = self._by_key, {}
        for key, (endpoint, make) in wanted.items():
            backend = old.pop(key, None)
            if backend is None:
                backend = Backend(key, endpoint, self._on_connection, self._on_state)
                backend.subchannel = self._pool.take(key, make, backend.on_connection)
                backend.queue = queue_of(backend.subchannel)
            # The key excludes the weight, so a weight change keeps the connection.
            backend.endpoint = endpoint
            self._by_key[key] = backend
        self.count()
        return list(old.values())

    def _racing(self, name: str, attempt_delay: float) -> Subchannel:
        async def routes() -> list[Route]:
            return [route for endpoint in self._merged for route in self._connectors.routes(endpoint)]

        return Subchannel(
            name=name, settings=self._settings, random=self._random, routes=routes, attempt_delay=attempt_delay
        )

    def _subchannel(self, endpoint: ResolvedEndpoint) -> Subchannel:
        async def routes() -> list[Route]:
            return self._connectors.routes(endpoint)

        several = len(endpoint.addresses) > 1
        connector = None if several else self._connectors.connector(endpoint.addresses[0], endpoint.server_name)
        return Subchannel(
            connector,
            name=endpoint.name,
            settings=self._settings,
            random=self._random,
            routes=routes if several else None,
        )

    def release(self, backend: Backend) -> None:
        """Release the subchannel of a removed backend."""
        if backend.ejected and observed.connections is not None:
            from orbit_net._rpc.client.state_stats import emit_unejected  # noqa: PLC0415 - lazy import

            emit_unejected(self._target, backend.name)
        self._pool.give_back(backend.key, backend.on_connection)

    def count(self) -> None:
        """Recount the backends in each state."""
        self.counts = {}
        for backend in self:
            self.counts[backend.state] = self.counts.get(backend.state, 0) + 1

    def changed(self, backend: Backend, before: Connectivity) -> None:
        """Update the counts after a backend's state change."""
        # Incremental, because thousands of backends may change state together.
        self.counts[before] = self.counts.get(before, 0) - 1
        self.counts[backend.state] = self.counts.get(backend.state, 0) + 1

    def configure(self, metrics: WeightedRoundRobin | None, detection: OutlierDetection | None) -> None:
        """Apply the settings for load reports and outlier detection. None disables either."""
        if detection is None:
            self._outliers = None
        # With unchanged settings, as on every address update, ejections are kept.
        elif self._outliers is None or self._outliers.settings != detection:
            self._outliers = Outliers(detection)
        self._weighted = metrics
        outliers = self._outliers
        if outliers is not None:
            outliers.keep(self)
        for backend in self:
            backend.metrics = metrics
            backend.record = None if outliers is None else outliers.records[backend]

    def set_max_connections(self, limit: int) -> None:
        """Limit the connections of each backend."""
        for backend in self:
            self._pool._set_max_connections(backend.key, backend.on_connection, limit)  # noqa: SLF001 - not public

    def sweep(self, now: float) -> None:
        """Run one outlier detection interval: eject and uneject backends (gRFC A50)."""
        outliers = self._outliers
        if outliers is None:
            return
        changed = outliers.sweep(now, self._random)
        if observed.connections is not None and (changed or outliers.found):
            from orbit_net._rpc.client.state_stats import emit_outlier, emit_unejected  # noqa: PLC0415 - lazy import

            names = {id(record): backend.name for backend, record in outliers.records.items()}
            for record, rule, spared in outliers.found:
                emit_outlier(self._target, names[id(record)], rule, spared)
            for backend in changed:
                if not outliers.is_ejected(backend):
                    emit_unejected(self._target, backend.name)
        for backend in changed:
            backend.ejected = outliers.is_ejected(backend)
            backend.update_state()

    def emit_weights(self, now: float) -> None:
        """Emit the weights of the READY backends, if load reports are in use."""
        if observed.connections is not None and self._weighted is not None:
            from orbit_net._rpc.client.state_stats import emit_weights  # noqa: PLC0415 - lazy import

            emit_weights(self._target, [backend.reported for backend in self.ready], self._weighted, now)

    @property
    def last_error(self) -> ConnectError | None:
        """An error with the first few backends' reasons for not being ready; None if one is READY."""
        if self.counts.get(Connectivity.READY):
            return None
        reasons = dict.fromkeys(backend.reason for backend in islice(self, _REASONS))
        more = ", …" if len(self) > _REASONS else ""
        return ConnectError(f"none of {len(self)} backends is ready: {'; '.join(reasons)}{more}")

    def __repr__(self) -> str:
        shown = "".join(f" [{backend!r}]" for backend in islice(self, _SHOWN))
        return f"{shown} and {len(self) - _SHOWN} more" if len(self) > _SHOWN else shown
