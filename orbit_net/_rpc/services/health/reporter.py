"""The base of the gRPC and Orbit health services, which makes those of one server agree.

Two services with different registries report the worse of the two statuses for each name, unless the program has
given each of them its registry. The registries are read together and never merged, because either may also belong to
another server.
"""

# ruff: noqa: SLF001 - the members of HealthReporter are private only to keep them out of the services' public names

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._rpc.services.health.registry import OVERALL, ServingStatus, watch_status

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence

    from orbit_net._rpc.services.health.registry import HealthRegistry

_BEST_FIRST: Final = (
    ServingStatus.SERVING,
    ServingStatus.SERVICE_UNKNOWN,
    ServingStatus.UNKNOWN,
    ServingStatus.NOT_SERVING,
)


class HealthReporter:
    """A service that reports the statuses in a registry."""

    _serves_grpc_health = False
    """Whether it serves ``grpc.health.v1``. If the services are separate, the HTTP health endpoint follows that one."""
    _overall_names: tuple[str, ...] = ()
    """Further names under which its clients ask for the whole server."""

    def _own_registry(self) -> HealthRegistry:
        raise NotImplementedError

    def _has_given_registry(self) -> bool:
        """Return whether the program has chosen the registry."""
        return True

    def _shared_status(self, service: str) -> ServingStatus | None:
        """Return what the server's other health service takes into account for a name."""
        return self._own_registry().get(service)

    def _health_among(self, reporters: Sequence[HealthReporter]) -> HealthRegistry | CombinedHealth:
        """Return the statuses that this service reports on a server whose health services are ``reporters``."""
        own = self._own_registry()
        for other in reporters:
            if other is self or other._own_registry() is own:
                continue
            if not (self._has_given_registry() and other._has_given_registry()):
                return CombinedHealth(self, other)
        return own


class CombinedHealth:
    """The statuses that ``own`` reports beside ``other``. It has the methods for reading a :class:`HealthRegistry`."""

    def __init__(self, own: HealthReporter, other: HealthReporter) -> None:
        self._own = own._own_registry()
        self._other = other
        self._registries = (self._own, other._own_registry())
        self._overall_names = own._overall_names + other._overall_names

    @property
    def statuses(self) -> Mapping[str, ServingStatus]:
        """The status of each service that either registry has."""
        names = [name for registry in self._registries for name in registry.statuses]
        return {name: status for name in names if (status := self.get(name)) is not None}

    def get(self, service: str) -> ServingStatus | None:
        """Return the worse status of a service, or None if neither registry has it."""
        known = []
        for read in (self._own.get, self._other._shared_status):
            status = read(service)
            if status is None and service in self._overall_names:
                status = read(OVERALL)
            if status is not None:
                known.append(status)
        return max(known, key=_BEST_FIRST.index, default=None)

    def wake(self) -> None:
        """Wake every :meth:`watch` iterator."""
        self._own.wake()

    def watch(self, service: str, *, until: Callable[[], bool]) -> AsyncGenerator[ServingStatus, None]:
        """Yield a service's status now and after each change, like :meth:`HealthRegistry.watch`."""
        return watch_status(lambda: self.get(service), self._next_change, until)

    def _next_change(self) -> Callable[[], Awaitable[None]]:
        changes = [registry._next_change() for registry in self._registries]

        async def wait_for_one(change: Callable[[], Awaitable[None]], others: anyio.CancelScope) -> None:
            await change()
            others.cancel()

        async def wait_for_any() -> None:
            async with anyio.create_task_group() as tasks:
                for change in changes:
                    tasks.start_soon(wait_for_one, change, tasks.cancel_scope)

        return wait_for_any
