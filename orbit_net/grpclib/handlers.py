"""A server interceptor that gives handlers grpclib's cancellation and error semantics."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from grpclib.exceptions import GRPCError

from orbit_net.errors import RpcError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net.server import ServerStream

__all__ = ["Handlers"]


class Handlers:
    """A server interceptor that gives handlers grpclib's error semantics, and can cancel them all.

    An RpcError that escapes a handler becomes the call's status. ``cleanup`` replaces
    ``ServerSettings.cleanup_timeout``.
    """

    def __init__(self, cleanup: float) -> None:
        self._cleanup = cleanup
        self._running: dict[ServerStream[Any, Any], None] = {}

    async def __call__(self, call: ServerStream[Any, Any], proceed: Callable[[Any], Awaitable[None]]) -> None:
        """Run the handler of a call."""
        call._runner.cleanup_timeout = self._cleanup  # noqa: SLF001
        self._running[call] = None
        try:
            await proceed(call)
        except RpcError as error:
            raise GRPCError(error.status, error.message, error.details) from error
        finally:
            del self._running[call]

    def cancel(self) -> None:
        """Cancel all running handlers. Does not wait."""
        for call in self._running:
            call._runner.cancel(call)  # noqa: SLF001
