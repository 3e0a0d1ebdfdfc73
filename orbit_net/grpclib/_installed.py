"""The classes that ``install()`` puts into grpclib's modules: the adapter's, with grpclib's errors and deadlines.

A test compares the class, the text and the place of each error with grpclib's, for each kind of call, failure and
moment. These differences are deliberate:

- After GOAWAY, a call that the server finishes completes, so that a restart loses no calls. grpclib fails it.
- After REFUSED_STREAM, the call is sent again up to 5 times, because no handler has run. grpclib fails it.
- Headers or OK directly before a reset are delivered (RFC 9113 §8.1). grpclib may discard them.
- If the peer accepts a connection but does not start HTTP/2, the first send fails, because no request is sent before
  the server's SETTINGS. In grpclib, the first receive fails.
- If an HTTP error is caught inside the block, the exit returns, because no trailers will follow. grpclib's exit hangs.
- If the host is a URL or a placeholder, a call fails without a lookup, with a ``socket.gaierror`` that names the valid
  forms. In grpclib, it fails in the resolver.

A server has no limit on connections. The handlers of a ``ChannelFor`` get the context variables of their callers, on
top of those with which it was opened.

The texts of ``ProtocolError`` differ, and invalid metadata is rejected by ``request()`` instead of the first send. A
channel from ``orbit_net.grpclib`` is not an instance of the installed ``grpclib.client.Channel``. A
``SendTrailingMetadata`` listener sees a call that has timed out, but cannot add to its trailers.

A subclass may use any private name that grpclib does not, except those that start with ``_orbit_``. ``Channel.over``,
``Server.over``, ``Health._registry``, and ``server``, ``connector``, ``open``, ``close`` and ``aclose`` of
``ChannelFor`` are taken too.
"""

from __future__ import annotations

import sys
from functools import partial
from typing import TYPE_CHECKING, Any

import anyio
import grpclib.client
from grpclib.const import Status
from grpclib.exceptions import GRPCError
from grpclib.metadata import Deadline
from h2.errors import ErrorCodes
from multidict import MultiDict

from orbit_net._base.aio.backend import any_loop_runs
from orbit_net._base.validation import timeout_of
from orbit_net._rpc.client.retry.attempt_timeout import is_reached
from orbit_net._rpc.deadline import detached, inherited_deadline
from orbit_net._rpc.server.call_state import HIDDEN
from orbit_net._rpc.server.request import NO_HANDLER
from orbit_net.grpclib import client, handlers, server, testing
from orbit_net.grpclib._caller_context import Caller, CallerContexts
from orbit_net.grpclib._translation import DeferredStream, TranslatedStream, connect_error
from orbit_net.server import ConnectionLimits

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net.server import ServerStream

__all__ = ["Channel", "ChannelFor", "Server"]


class Channel(client.Channel):
    """``grpclib.client.Channel`` on orbit_net."""

    _orbit_checks_address = False
    _orbit_contexts: CallerContexts | None = None

    def request(self, *args: Any, **options: Any) -> TranslatedStream:
        """Return a call, to be entered with ``async with``. It inherits no deadline, and needs no event loop yet."""
        address = None if self._path else (self._host, self._port)
        if any_loop_runs():
            return TranslatedStream(self.__native_call(args, options), address)
        return DeferredStream(partial(self.__native_call, args, _as_of_now(options)), address)

    def __native_call(self, args: tuple[Any, ...], options: dict[str, Any]) -> Any:
        caller = None
        if self._orbit_contexts is not None and "watcher" not in options:
            caller = options["watcher"] = Caller(self._orbit_contexts)
        if inherited_deadline.get() is None:  # hot path: detached() costs several function calls
            call: Any = super().request(*args, **options)
        else:
            with detached():
                call = super().request(*args, **options)
        if caller is not None:
            caller.call = call._call  # noqa: SLF001
        return call

    def _orbit_translate_connect_error(self, error: Exception) -> Exception:
        return connect_error(error, None if self._path else (self._host, self._port))

    def _orbit_assigned_user_agent(self) -> str:
        return str(vars(grpclib.client)["USER_AGENT"])

    def __repr__(self) -> str:
        return f"Channel({self._host!r}, {self._port!r}, ..., path={self._path!r})"


def _as_of_now(options: dict[str, Any]) -> dict[str, Any]:
    """Return the options for a call that is created later: its timeout has started, and its metadata is copied."""
    fixed = {**options, "metadata": MultiDict(options.get("metadata") or ())}
    if (timeout := fixed.pop("timeout", None)) is not None:
        deadline = Deadline.from_timeout(timeout_of(timeout))
        fixed["deadline"] = min(deadline, fixed.get("deadline") or deadline)
    return fixed


class _Handlers(handlers.Handlers):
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

    _orbit_connection_limits = ConnectionLimits(total=sys.maxsize, per_peer=sys.maxsize)  # no argument could raise them
    _orbit_handlers_class = _Handlers
    _orbit_sees_unknown_methods = True
    # grpclib's close() leaves connections open, so a reply that was just sent always arrives.
    _orbit_waits_for_idle = True


class ChannelFor(testing.ChannelFor):
    """``grpclib.testing.ChannelFor`` on orbit_net."""

    _orbit_channel_class = Channel
    _orbit_server_class = Server
    _orbit_handlers_class = _Handlers
    _orbit_sees_unknown_methods = True

    async def open(self) -> client.Channel:  # type: ignore[override]
        """Open the in-memory server and the channel, and return the channel. Handlers get their callers' contexts."""
        channel = await super().open()
        pool = self.server._handler_pool  # noqa: SLF001
        if isinstance(channel, Channel) and pool is not None:
            contexts = channel._orbit_contexts = CallerContexts()  # noqa: SLF001
            pool.context_of = contexts.take
        return channel
