"""The task that runs a channel's name resolver on schedule and reports its results."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.status_codes import status_in
from orbit_net._base.validation import shown
from orbit_net._rpc.client.resolver.registry import DnsResolver
from orbit_net._rpc.client.resolver.schedule import ResolveSchedule
from orbit_net.errors import ConnectError, OrbitError, RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable
    from random import Random

    from orbit_net._rpc.client.resolver.resolution import Resolution, Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings


_log = logging.getLogger("orbit_net.client")

_FOR_APPLICATIONS: Final = frozenset(
    {
        Status.OK,
        Status.INVALID_ARGUMENT,
        Status.NOT_FOUND,
        Status.ALREADY_EXISTS,
        Status.FAILED_PRECONDITION,
        Status.ABORTED,
        Status.OUT_OF_RANGE,
        Status.DATA_LOSS,
    }
)
"""Status codes reserved for applications, which a resolver must not produce (gRFC A54)."""


class ResolverWrapper:
    """Runs one resolver, starting with the first :meth:`resolve_soon`, so that an unused channel resolves nothing.

    ``on_resolution`` receives each result, and raises :class:`OrbitError` if it is unusable. ``on_error`` receives each
    failure. Neither may block. A resolution fails after ``timeout`` seconds, and later ones then get twice as long.
    """

    def __init__(
        self,
        resolver: Resolver,
        settings: ResolveSettings,
        target: str,
        random: Random,
        *,
        timeout: float,
        on_resolution: Callable[[Resolution], None],
        on_error: Callable[[OrbitError], None],
    ) -> None:
        self.schedule = ResolveSchedule(settings)
        self._resolver = resolver
        self._target = target
        is_dns = isinstance(resolver, DnsResolver)  # a registry of services may be much slower than a connection
        self._least_timeout = self._timeout = timeout if is_dns else max(timeout, 20.0)
        self._random = random
        self._on_resolution = on_resolution
        self._on_error = on_error
        self._started = False
        self._changed = Signal()

    def resolve_soon(self) -> None:
        """Request a resolution as soon as the rate limit allows."""
        self._started = True
        self.schedule.wanted()
        self._changed.set()

    def _pushed(self) -> None:
        self.schedule.pushed()
        self._changed.set()

    async def run(self) -> None:
        """Resolve whenever it is due, until cancelled. The resolver's exceptions do not propagate."""
        stop = self._watch()
        try:
            while True:
                # Ignore pushes until the channel is first used.
                due = self.schedule.due if self._started else float("inf")
                if due <= anyio.current_time():
                    await self._resolve()
                    continue
                with anyio.CancelScope(deadline=due):
                    await self._changed.wait()
        finally:
            self._stop(stop)

    def _watch(self) -> Callable[[], None] | None:
        try:
            watch = getattr(self._resolver, "watch", None)
            return None if watch is None else watch(self._pushed)
        except BaseException as error:  # noqa: BLE001 - a user's resolver may raise anything
            reraise_fatal(error)
            _log.exception("watch() of resolver %r failed; its changes are seen only on re-resolution", self._resolver)
            return None

    def _stop(self, stop: Callable[[], None] | None) -> None:
        try:
            if stop is not None:
                stop()
        except BaseException as error:  # noqa: BLE001 - see above
            reraise_fatal(error)
            _log.exception("failed to stop watching resolver %r", self._resolver)

    async def _resolve(self) -> None:
        # A push or request from here on may concern a change that this result misses.
        self.schedule.due = float("inf")
        try:
            self._on_resolution(await self._query())
        except BaseException as error:  # noqa: BLE001 - see above
            reraise_fatal(error)
            self._failed(error)
        else:
            due = self.schedule.due
            self.schedule.succeeded(anyio.current_time())
            # A push during the resolution triggers another one immediately.
            if due == -float("inf"):
                self.schedule.pushed()

    async def _query(self) -> Resolution:
        began, timeout = anyio.current_time(), self._timeout
        with anyio.move_on_after(timeout):
            resolution = await self._resolver.resolve()
            self._timeout = max(self._least_timeout, 2 * (anyio.current_time() - began))
            return resolution
        self._timeout *= 2
        raise ConnectError(f"timed out after {timeout:g} s")

    def _failed(self, error: BaseException) -> None:
        self.schedule.failed(anyio.current_time(), self._random)
        self._on_error(resolver_error(self._target, error))


def resolver_error(target: str, error: BaseException) -> OrbitError:
    """Convert a resolver's exception into the error for calls: UNAVAILABLE, or the status that it raised.

    A status reserved for applications becomes INTERNAL (gRFC A54).
    """
    if isinstance(error, GRPCError):
        raised, text, _ = status_in(error) or (Status.UNKNOWN, shown(error), None)
        # For example, a caller must not mistake a name server's NOT_FOUND for the application's.
        status = Status.INTERNAL if raised in _FOR_APPLICATIONS else raised
        text = f"{raised.name}: {text or ''}" if status is not raised else text or ""
        failure: OrbitError = RpcError(status, f"cannot resolve {target}: {text}")
    else:
        failure = ConnectError(f"cannot resolve {target}: {error if isinstance(error, OrbitError) else shown(error)}")
    failure.__cause__ = error
    return failure
