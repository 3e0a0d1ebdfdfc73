"""The registry of per-service health statuses, with change notification for watchers."""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.fork import fork_safe_lock
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Callable, Mapping

    from orbit_net._base.aio.backend import EventLoop


OVERALL: Final = ""
"""The service name that stands for the whole server in gRPC health checks."""

_changing: Final = fork_safe_lock()
"""Held while statuses change. One for all registries, so that they can be pickled for worker processes."""


@set_module("orbit_net.health")
class ServingStatus(IntEnum):
    """The health status of a service. The numbers match both gRPC's and Orbit's health checking protocols."""

    UNKNOWN = 0
    SERVING = 1
    NOT_SERVING = 2
    SERVICE_UNKNOWN = 3


@set_module("orbit_net.health")
class HealthRegistry:
    """The health status of each service, by name. The whole server is :data:`OVERALL`, initially SERVING.

    A watcher receives only the latest status, so a slow one skips intermediate changes. Thread-safe: the servers of
    several event loops may share one.
    """

    def __init__(self) -> None:
        self._statuses: dict[str, ServingStatus] = {OVERALL: ServingStatus.SERVING}
        self._watchers: dict[Signal, EventLoop] = {}
        self._shut_down = False

    @property
    def statuses(self) -> Mapping[str, ServingStatus]:
        """The current health status of each service, by name."""
        return self._statuses.copy()

    def get(self, service: str) -> ServingStatus | None:
        """Return the status of a service, or None for one that was never set."""
        return self._statuses.get(service)

    def set(self, service: str, status: ServingStatus) -> None:
        """Set a service's health status and notify its watchers. Ignored after :meth:`shut_down`."""
        # gRPC health checking: no service recovers after a shutdown, even if a late task sets it.
        with _changing:
            if not self._shut_down and self._statuses.get(service) is not status:
                self._statuses[service] = ServingStatus(status)
                self.wake()

    def remove(self, service: str) -> None:
        """Unregister a service."""
        with _changing:
            if not self._shut_down and self._statuses.pop(service, None) is not None:
                self.wake()

    def shut_down(self) -> None:
        """Set every service to NOT_SERVING permanently, so that clients move away before the server drains."""
        with _changing:
            self._shut_down = True
            self._statuses = dict.fromkeys(self._statuses, ServingStatus.NOT_SERVING)
        self.wake()

    def wake(self) -> None:
        """Wake every :meth:`watch` iterator, so that it checks whether its ``until`` callback asks it to stop."""
        for changed, loop in self._watchers.copy().items():
            loop.call(changed.set)

    async def watch(
        self, service: str, *, until: Callable[[], bool] = lambda: False
    ) -> AsyncGenerator[ServingStatus, None]:
        """Yield a service's status now and after each change; SERVICE_UNKNOWN while it is not registered.

        The callback ``until`` is checked after each change and after :meth:`wake`. Once it returns true, the generator
        yields NOT_SERVING and ends. To stop earlier, close the generator with :func:`contextlib.aclosing`.
        """
        last: ServingStatus | None = None
        changed = Signal()
        self._watchers[changed] = current_backend()
        try:
            while True:
                over = until()
                status = self._statuses.get(service, ServingStatus.SERVICE_UNKNOWN)
                status = ServingStatus.NOT_SERVING if over else status
                if status is not last:
                    last = status
                    yield status
                    continue  # it may have changed while the consumer was busy
                if over:
                    return
                await changed.wait()
        finally:
            del self._watchers[changed]

    def __repr__(self) -> str:
        shown = ", ".join(f"{name or 'overall'} {status.name}" for name, status in self.statuses.items())
        return f"<HealthRegistry {shown}{', shut down' if self._shut_down else ''}>"
