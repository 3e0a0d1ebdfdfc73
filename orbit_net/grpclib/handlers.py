"""A server interceptor that gives handlers grpclib's cancellation and error semantics."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net.errors import RpcError
from orbit_net.grpclib._call_gate import CallGate

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net.server import ServerStream

__all__ = ["Handlers"]

_CLOSED: Final = "the server is shutting down"


class Handlers:
    """A server interceptor that gives handlers grpclib's error semantics, and can cancel them all.

    An RpcError that escapes a handler becomes the call's status. ``cleanup`` replaces
    ``ServerSettings.cleanup_timeout``.
    """

    def __init__(self, cleanup: float) -> None:
        self._cleanup = cleanup
        self._running: dict[ServerStream[Any, Any], None] = {}
        self._gate = CallGate()

    async def __call__(self, call: ServerStream[Any, Any], proceed: Callable[[Any], Awaitable[None]]) -> None:
        """Run the handler of a call."""
        gate = self._gate
        if gate.is_closing:
            raise GRPCError(Status.UNAVAILABLE, _CLOSED)
        state = call._call_state
        if gate.admit is not None and (connection := state.stream.connection) not in gate.admitted:
            gate.admitted[connection] = gate.admit()
        state.runner.cleanup_timeout = self._cleanup
        self._running[call] = None
        try:
            await proceed(call)
            if getattr(call, "_cancel_done", False):
                await _keep_open(call)
        except RpcError as error:
            raise GRPCError(error.status, error.message, error.details) from error
        finally:
            del self._running[call]

    def cancel(self) -> None:
        """Cancel all running handlers. Does not wait."""
        for call in self._running:
            call._call_state.runner.cancel(call)


async def _keep_open(call: ServerStream[Any, Any]) -> None:
    """Wait until another task ends the call, or it is cancelled.

    A handler sets grpclib's ``_cancel_done`` so that its return does not end the call, and callbacks go on sending.
    """
    state = call._call_state
    if not state.finished:
        finished = anyio.Event()
        state.on_finished = finished.set
        await finished.wait()
