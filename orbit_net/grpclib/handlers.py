"""A server interceptor that gives handlers grpclib's cancellation and error semantics."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, cast

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import block_of_this_task, clock, is_loop_shutdown, running_loop
from orbit_net.errors import RpcError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from anyio import CancelScope

    from orbit_net.server import ServerStream

__all__ = ["Handlers"]

_NEVER: Final = float("inf")


class Handlers:
    """A server interceptor that gives handlers grpclib's cancellation and error semantics.

    On asyncio, a handler whose call has ended is cancelled only once, so its ``finally`` blocks can still await, for at
    most ``cleanup`` seconds. On trio such awaits need a shielded cancel scope. An RpcError that escapes a handler
    becomes the call's status.
    """

    def __init__(self, cleanup: float) -> None:
        self._cleanup = cleanup
        self._running: dict[_Running, None] = {}

    async def __call__(self, call: ServerStream[Any, Any], proceed: Callable[[Any], Awaitable[None]]) -> None:
        """Run the handler of a call."""
        scope = call.scope
        assert scope is not None
        running = (_CancelledOnce if hasattr(running_loop(), "create_task") else _Running)(scope, self._cleanup)
        self._running[running] = None
        call.scope = cast("CancelScope", running)
        try:
            try:
                await proceed(call)
            finally:
                call.scope = scope
                del self._running[running]
                await running.end()
        except anyio.get_cancelled_exc_class() as error:
            if not running.forgiven or is_loop_shutdown(error):
                raise
        except RpcError as error:
            raise GRPCError(error.status, error.message, error.details) from error

    def cancel(self) -> None:
        """Cancel all running handlers. Does not wait."""
        for running in self._running:
            running.cancel()


class _Running:
    """A running handler. It replaces the call's cancel scope, and on trio simply cancels ``scope``."""

    forgiven = False
    """Whether the cancellation was one-shot, so that it ends the handler but not the rest of its task."""

    def __init__(self, scope: CancelScope, _: float) -> None:
        self._scope = scope

    def cancel(self) -> None:
        """Cancel it. Does not block."""
        self._scope.cancel()

    async def end(self) -> None:
        """Clean up after the handler has ended."""


class _CancelledOnce(_Running):
    """On asyncio: ``scope`` would cancel each of its awaits, and does when ``cleanup`` seconds are over."""

    def __init__(self, scope: CancelScope, cleanup: float) -> None:
        super().__init__(scope, cleanup)
        self._cleanup = cleanup
        self._block = block_of_this_task()
        self._now = clock()

    def cancel(self) -> None:
        """Cancel what it waits for, the first time."""
        if not self.forgiven:
            self.forgiven = True
            self._block.interrupt()
            self._scope.deadline = self._now() + self._cleanup
            self._scope.shield = True  # the end of the server waits for it too

    async def end(self) -> None:
        """Forget the cancellation, which may be still to come."""
        if self.forgiven:
            await self._block.leave()
            self._scope.deadline = _NEVER
            self._scope.shield = False
