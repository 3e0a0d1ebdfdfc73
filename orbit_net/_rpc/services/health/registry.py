"""The registry of per-service health statuses, with change notification for watchers."""

from __future__ import annotations

from contextlib import aclosing
from enum import IntEnum
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.fork import fork_safe_lock, notice_fork
from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping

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
        self._events: dict[EventLoop, anyio.Event] = {}
        self._shut_down = False

    @property
    def statuses(self) -> Mapping[str, ServingStatus]:
        """The current health status of each service, by name."""
        return self._statuses.copy()

    def get(self, service: str) -> ServingStatus | None:
        """Return the status of a service, or None for one that was never set."""
        return self._statuses.get(service)

    def set(self, service: str, status: ServingStatus | bool) -> None:
        """Set a service's health status and notify its watchers. Ignored after :meth:`shut_down`.

        True and False stand for SERVING and NOT_SERVING.
        """
        if status is False:  # it equals UNKNOWN, while True equals SERVING
            status = ServingStatus.NOT_SERVING
        # gRPC health checking: no service recovers after a shutdown, even if a late task sets it.
        notice_fork()
        with _changing:
            if not self._shut_down and self._statuses.get(service) is not status:
                self._statuses[service] = ServingStatus(status)
                self.wake()

    def remove(self, service: str) -> None:
        """Unregister a service."""
        notice_fork()
        with _changing:
            if not self._shut_down and self._statuses.pop(service, None) is not None:
                self.wake()

    def shut_down(self) -> None:
        """Set every service to NOT_SERVING permanently, so that clients move away before the server drains."""
        notice_fork()
        with _changing:
            self._shut_down = True
            self._statuses = dict.fromkeys(self._statuses, ServingStatus.NOT_SERVING)
        self.wake()

    def wake(self) -> None:
        """Wake every :meth:`watch` iterator, so that it checks whether its ``until`` callback asks it to stop."""
        # A drain calls this once per watcher, so its cost must not depend on their number.
        notice_fork()
        with _changing:
            events, self._events = self._events, {}
        for loop, changed in events.items():
            loop.call(changed.set)

    async def watch(
        self, service: str, *, until: Callable[[], bool] = lambda: False
    ) -> AsyncGenerator[ServingStatus, None]:
        """Yield a service's status now and after each change; SERVICE_UNKNOWN while it is not registered.

        The callback ``until`` is checked after each change and after :meth:`wake`. Once it returns true, the generator
        yields NOT_SERVING and ends. To stop earlier, close the generator with :func:`contextlib.aclosing`.
        """
        changes = watch_status(lambda: self._statuses.get(service), self._next_change, until)
        async with aclosing(changes):
            async for status in changes:
                yield status

    def _next_change(self) -> Callable[[], Awaitable[None]]:
        """Return a function that waits for the first :meth:`wake` from now on, on the running event loop."""
        here = current_backend()
        notice_fork()
        with _changing:
            changed = self._events.get(here)
            if changed is None:
                self._events = {loop: event for loop, event in self._events.items() if not loop.has_ended()}
                changed = self._events[here] = anyio.Event()
        return changed.wait

    def __repr__(self) -> str:
        shown = ", ".join(f"{name or 'overall'} {status.name}" for name, status in self.statuses.items())
        return f"<HealthRegistry {shown}{', shut down' if self._shut_down else ''}>"


async def watch_status(
    read: Callable[[], ServingStatus | None],
    next_change: Callable[[], Callable[[], Awaitable[None]]],
    until: Callable[[], bool],
) -> AsyncGenerator[ServingStatus, None]:
    """Yield ``read()`` now and whenever it has changed, as :meth:`HealthRegistry.watch` describes."""
    last: ServingStatus | None = None
    while True:
        changed = next_change()  # first, because another thread may change what is read below
        over = until()
        status = ServingStatus.NOT_SERVING if over else read()
        if status is None:
            status = ServingStatus.SERVICE_UNKNOWN
        if status is not last:
            last = status
            yield status
            continue  # it may have changed while the consumer was busy
        if over:
            return
        await changed()
