"""The backends of a balancer: one for each endpoint, kept over updates of the resolver."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING

from orbit_net._base.observe.topics import observed
from orbit_net._rpc.client.balancer.backend import Backend
from orbit_net._rpc.client.balancer.outlier_detection import Outliers
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
from orbit_net._rpc.client.subchannel import Subchannel
from orbit_net.errors import ConnectError

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator, Sequence
    from random import Random

    from orbit_net._rpc.client.balancer.config import OutlierDetection, PickFirst, WeightedRoundRobin
    from orbit_net._rpc.client.balancer.subchannel_pool import SubchannelPool
    from orbit_net._rpc.client.connectors import Connectors
    from orbit_net._rpc.client.dialing import Route
    from orbit_net._rpc.client.settings import ChannelSettings


_REASONS = 3
"""Backends that an error speaks of."""
_SHOWN = 16
"""Backends that a text shows one by one."""


class Backends:
    """The backends by what they connect to, in the order of the resolver, and how many are in each state.

    When they are ``merged``, all endpoints together are the one backend, whose connection goes to the first address
    that answers.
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
        """Have each connect soon, as a call wants it to that found none."""
        for backend in list(self):
            backend.subchannel.demand()

    @property
    def failed(self) -> bool:
        """Whether none of them may yet take a call."""
        return self.counts.get(Connectivity.TRANSIENT_FAILURE, 0) == len(self._by_key)

    @property
    def ready(self) -> list[Backend]:
        """Those that can be picked."""
        return [backend for backend in self if backend.state is Connectivity.READY]

    def renew(self, endpoints: Sequence[ResolvedEndpoint]) -> list[Backend]:
        """Have a backend for each endpoint; return those that are no longer there, to be given back."""
        make = self._subchannel
        return self._keep({self._connectors.key(one): (one, partial(make, one)) for one in endpoints})

    def merge(self, endpoints: Sequence[ResolvedEndpoint], name: str, settings: PickFirst) -> list[Backend]:
        """Have one backend for all endpoints, called ``name``; a connection stays if its address is among them."""
        if settings.shuffle:
            endpoints = list(endpoints)
            # gRFC A62: a thousand clients with one list would otherwise all go to its first address.
            self._random.shuffle(endpoints)
        self._merged = endpoints
        names = {str(address): address for endpoint in endpoints for address in endpoint.addresses}
        whole = ResolvedEndpoint(addresses=tuple(names.values()))
        key = ("merged", id(self))
        dropped = self._keep({key: (whole, partial(self._racing, name, settings.attempt_delay))})
        subchannel = self._by_key[key].subchannel
        # The key is the same whatever the addresses are, so the subchannel stays, and with it a connection to an
        # address that is still listed. One to any other finishes its calls while the next is made.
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
            # The key has the addresses and not the weight: a resolver that only weighs otherwise costs no connection.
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

    def give_back(self, backend: Backend) -> None:
        """Let go of the connection of a backend that is no longer there."""
        if backend.ejected and observed.connections is not None:
            from orbit_net._rpc.client.state_report import tell_return  # noqa: PLC0415 - few observe

            tell_return(self._target, backend.name)
        self._pool.give_back(backend.key, backend.on_connection)

    def count(self) -> None:
        """Count the states anew."""
        self.counts = {}
        for backend in self:
            self.counts[backend.state] = self.counts.get(backend.state, 0) + 1

    def changed(self, backend: Backend, before: Connectivity) -> None:
        """Take notice that a backend has another state."""
        # Counted along, and not anew: thousands of backends may connect at once, and each brings several changes.
        self.counts[before] = self.counts.get(before, 0) - 1
        self.counts[backend.state] = self.counts.get(backend.state, 0) + 1

    def configure(self, metrics: WeightedRoundRobin | None, detection: OutlierDetection | None) -> None:
        """Have reports in trailers read as ``metrics`` says, and calls counted for ``detection``; None: not."""
        if detection is None:
            self._outliers = None
        # The same settings again, as with each update of the addresses: who is ejected stays so.
        elif self._outliers is None or self._outliers.settings != detection:
            self._outliers = Outliers(detection)
        self._weighted = metrics
        outliers = self._outliers
        if outliers is not None:
            outliers.keep(self)
        for backend in self:
            backend.metrics = metrics
            backend.record = None if outliers is None else outliers.records[backend]

    def sweep(self, now: float) -> None:
        """Judge the calls since the last time, and leave out, or take back, whom outlier detection says (gRFC A50)."""
        outliers = self._outliers
        if outliers is None:
            return
        changed = outliers.sweep(now, self._random)
        if observed.connections is not None and (changed or outliers.found):
            from orbit_net._rpc.client.state_report import tell_outlier, tell_return  # noqa: PLC0415 - few observe

            names = {id(record): backend.name for backend, record in outliers.records.items()}
            for record, rule, spared in outliers.found:
                tell_outlier(self._target, names[id(record)], rule, spared)
            for backend in changed:
                if not outliers.is_ejected(backend):
                    tell_return(self._target, backend.name)
        for backend in changed:
            backend.ejected = outliers.is_ejected(backend)
            backend.update_state()

    def tell_weights(self, now: float) -> None:
        """Tell observers what those that can be picked are weighed by, if it is their own reports."""
        if observed.connections is not None and self._weighted is not None:
            from orbit_net._rpc.client.state_report import tell_weights  # noqa: PLC0415 - few observe

            tell_weights(self._target, [backend.reported for backend in self.ready], self._weighted, now)

    @property
    def last_error(self) -> ConnectError | None:
        """Why none of them can be picked, with the reasons of the first ones; None while one can."""
        if self.counts.get(Connectivity.READY):
            return None
        reasons = dict.fromkeys(backend.reason for backend in islice(self, _REASONS))
        more = ", …" if len(self) > _REASONS else ""
        return ConnectError(f"none of {len(self)} backends is ready: {'; '.join(reasons)}{more}")

    def __repr__(self) -> str:
        shown = "".join(f" [{backend!r}]" for backend in islice(self, _SHOWN))
        return f"{shown} and {len(self) - _SHOWN} more" if len(self) > _SHOWN else shown
