"""The classes that ``install()`` puts into grpclib's modules: the adapter's, with grpclib's errors and deadlines."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import anyio
import grpclib.client
from grpclib.const import Status
from grpclib.exceptions import GRPCError
from h2.errors import ErrorCodes

from orbit_net._rpc.client.retry.attempt_timeout import is_reached
from orbit_net._rpc.deadline import detached, inherited_deadline
from orbit_net._rpc.server.call_state import HIDDEN
from orbit_net._rpc.server.request import NO_HANDLER
from orbit_net.grpclib import client, handlers, server, testing
from orbit_net.grpclib._translation import TranslatedStream, connect_error

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net.server import ServerStream

__all__ = ["Channel", "ChannelFor", "Server"]


class Channel(client.Channel):
    """``grpclib.client.Channel`` on orbit_net."""

    def request(self, *args: Any, **options: Any) -> TranslatedStream:
        """Return a call, to be entered with ``async with``. It inherits no deadline."""
        if inherited_deadline.get() is None:  # hot path: detached() costs several function calls
            call: Any = super().request(*args, **options)
        else:
            with detached():
                call = super().request(*args, **options)
        return TranslatedStream(call, None if self._path else (self._host, self._port))

    def _translate_connect_error(self, error: Exception) -> Exception:
        return connect_error(error, None if self._path else (self._host, self._port))

    def _assigned_user_agent(self) -> str:
        return str(vars(grpclib.client)["USER_AGENT"])

    def __repr__(self) -> str:
        return f"Channel({self._host!r}, {self._port!r}, ..., path={self._path!r})"


class _Handlers(handlers.Handlers):
    _sees_unknown_methods = True

    async def __call__(self, call: ServerStream[Any, Any], proceed: Callable[[Any], Awaitable[None]]) -> None:
        inherited_deadline.set(None)
        state = call._call_state
        state.cancel_code = ErrorCodes.NO_ERROR
        if state.handler is NO_HANDLER:
            raise GRPCError(Status.UNIMPLEMENTED, "Method not found")
        try:
            await super().__call__(call, proceed)
        finally:
            if call.cancelled and state.hooks.sees_metadata and not state.hooks_saw_trailers:
                with anyio.move_on_after(self._cleanup, shield=True):
                    await _report_cancellation(call)


async def _report_cancellation(call: ServerStream[Any, Any]) -> None:
    """Dispatch ``SendTrailingMetadata`` for a call that has timed out or that its client has reset, as grpclib does."""
    state = call._call_state
    failure = state.stream.failure
    if state.deadline is not None and is_reached(state.deadline):
        await state.dispatch_trailers(None, Status.DEADLINE_EXCEEDED, None, None)
    elif failure is not None and failure.error_code is not None:
        await state.dispatch_trailers(None, Status.UNKNOWN, HIDDEN, None)


class Server(server.Server):
    """``grpclib.server.Server`` on orbit_net."""

    _handlers_class = _Handlers
    _waits_for_idle = True  # grpclib's close() leaves connections open, so a reply that was just sent always arrives


class ChannelFor(testing.ChannelFor):
    """``grpclib.testing.ChannelFor`` on orbit_net."""

    _channel_class = Channel
    _server_class = Server
