"""Asks a resolver when it is time, and tells what came of it."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.validation import shown
from orbit_net._rpc.client.resolver.schedule import ResolveSchedule
from orbit_net.errors import ConnectError, OrbitError, RpcError
from orbit_net.status import Status, status_in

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
"""What a server's application may say, and the way to it may not (gRFC A54)."""


class ResolverWrapper:
    """Runs one resolver. It is asked at the first :meth:`want`, so a channel that makes no call asks nobody.

    ``on_resolution`` takes each answer, and raises :class:`OrbitError` when there is nothing to be done with it;
    ``on_error`` is told why there is no answer. Neither may block.
    """

    def __init__(
        self,
        resolver: Resolver,
        settings: ResolveSettings,
        target: str,
        random: Random,
        *,
        on_resolution: Callable[[Resolution], None],
        on_error: Callable[[OrbitError], None],
    ) -> None:
        self.schedule = ResolveSchedule(settings)
        self._resolver = resolver
        self._target = target
        self._random = random
        self._on_resolution = on_resolution
        self._on_error = on_error
        self._begun = False
        self._changed = Signal()

    def want(self) -> None:
        """Have the resolver asked as soon as that is allowed."""
        self._begun = True
        self.schedule.wanted()
        self._changed.set()

    def _pushed(self) -> None:
        self.schedule.pushed()
        self._changed.set()

    async def run(self) -> None:
        """Ask again and again, until cancelled. Never raises for what the resolver does."""
        stop = self._watch()
        try:
            while True:
                # A push alone begins nothing: a channel without calls has no use for addresses.
                due = self.schedule.due if self._begun else float("inf")
                if due <= anyio.current_time():
                    await self._ask()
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
            _log.exception("%r cannot be watched: its changes are seen when it is asked", self._resolver)
            return None

    def _stop(self, stop: Callable[[], None] | None) -> None:
        try:
            if stop is not None:
                stop()
        except BaseException as error:  # noqa: BLE001 - likewise
            reraise_fatal(error)
            _log.exception("%r does not end its watch", self._resolver)

    async def _ask(self) -> None:
        # What is pushed or wanted from here on may be news that this answer does not have.
        self.schedule.due = float("inf")
        try:
            resolution = await self._resolver.resolve()
            self._on_resolution(resolution)
        except BaseException as error:  # noqa: BLE001 - likewise
            reraise_fatal(error)
            self._failed(error)
        else:
            due = self.schedule.due
            self.schedule.succeeded(anyio.current_time())
            # The resolver has pushed while it was asked: that is at once, whatever the interval is.
            if due == -float("inf"):
                self.schedule.pushed()

    def _failed(self, error: BaseException) -> None:
        self.schedule.failed(anyio.current_time(), self._random)
        self._on_error(resolver_error(self._target, error))


def resolver_error(target: str, error: BaseException) -> OrbitError:
    """Return the error of calls that have nowhere to go: UNAVAILABLE, or the status that the resolver raised.

    A status that only applications may use becomes INTERNAL (gRFC A54).
    """
    if isinstance(error, GRPCError):
        said, text, _ = status_in(error) or (Status.UNKNOWN, shown(error), None)
        # A caller that treats NOT_FOUND as "there is no such account" must not get it from a name server.
        status = Status.INTERNAL if said in _FOR_APPLICATIONS else said
        text = f"{said.name}: {text or ''}" if status is not said else text or ""
        failure: OrbitError = RpcError(status, f"cannot resolve {target}: {text}")
    else:
        failure = ConnectError(f"cannot resolve {target}: {error if isinstance(error, OrbitError) else shown(error)}")
    failure.__cause__ = error
    return failure
