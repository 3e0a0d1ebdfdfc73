"""Runs and cancels the handler of one server call."""
# ruff: noqa: SLF001 - how a call runs is not part of its public API

from __future__ import annotations

import logging
import operator
from contextvars import ContextVar, copy_context
from functools import partial
from inspect import isawaitable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio
from grpclib.const import Handler

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._rpc.cancellation import Cancellation
from orbit_net._rpc.deadline import Steps, inherited_deadline
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.server.call import ServerStream

    Call: TypeAlias = ServerStream[Any, Any]

_log: Final = logging.getLogger("orbit_net.server")

current: Final[ContextVar[Call]] = ContextVar("orbit_net_call")


class HandlerRunner:
    """The task, the cancel scopes and the cancellation of one call's handler.

    The caller enters ``outer`` and then ``scope``, awaits :meth:`start` in them, and calls :meth:`end`. The call is an
    argument, because a reference to it would be a cycle.

    Attributes:
        task: The asyncio or trio task, while the handler runs.
        inner_task: The ID of the task in which the interceptors have called the handler.
        cleanup_timeout: If set, the handler is cancelled once with this timeout, whatever the server's settings.
    """

    # Class-level defaults: a constructor would add a function call to every RPC.
    outer: anyio.CancelScope | None = None
    scope: anyio.CancelScope | None = None
    task: Any = None
    cleanup_timeout: float | None = None
    handled = False
    inner_task = 0
    _steps: Steps | None = None
    _cancellation: Cancellation | None = None

    def start(self, call: Call, task: object, step: Callable[[Any, Any], Any] = operator.call) -> Steps:
        """Return the awaitable that runs ``call`` in the current ``task``. ``step`` is as for ``in_steps``."""
        self.task = task
        # Cork the writer, so that headers, response and trailers go out in one write.
        writer = call._stream.connection.writer
        steps = self._steps = Steps(run_call(call), writer.cork, writer.uncork, step)
        return steps

    def cancel(self, call: Call) -> None:
        """Cancel the handler by the rule of its event loop and server. Does not block."""
        call.cancelled = True
        scope, outer, settings = self.scope, self.outer, call._context.settings
        if scope is None or self._cancellation is not None:
            return
        once = hasattr(self.task, "uncancel") and (settings.cancellation == "once" or self.cleanup_timeout is not None)
        # An adapter may have replaced the scope with a cancellation of its own.
        if once and self._steps is not None and outer is not None and isinstance(scope, anyio.CancelScope):
            seconds = settings.cleanup_timeout if self.cleanup_timeout is None else self.cleanup_timeout
            expired = partial(_log_slow, call.method, seconds)
            self._cancellation = Cancellation((self.task, self._steps), outer, scope, seconds, expired)
        else:
            scope.cancel()

    def end(self, call: Call) -> None:
        """Release ``call``, whose handler has ended or will never start."""
        self.scope = self.task = self._steps = None
        if self._cancellation is not None:
            self._cancellation.end()
            self._cancellation = None
        call.close()


async def run_call(call: Call) -> None:
    """Run the interceptors and the handler, and send the resulting status. Internal.

    Re-raises KeyboardInterrupt, SystemExit and any cancellation, which may come from the event loop's shutdown.
    """
    current.set(call)
    if call._deadline is not None:
        inherited_deadline.set(call._deadline)
    if call._arrival is not None:
        call._report_start()
    try:
        if call._context.chain is None:
            await run_handler(call)
        else:
            await call._context.chain(call)
        if not call._finished:
            await call._finish()
    except BaseException as error:
        late = call._finished
        if late:
            call._log_late(error)
        # KeyboardInterrupt ends the program and is not the handler's result: close() then sends UNAVAILABLE.
        reraise_fatal(error)
        if not late:
            await call._finish_with_exception(error)
        if isinstance(error, anyio.get_cancelled_exc_class()):
            raise


async def run_handler(call: Call) -> None:
    """Run the handler, as the last step of the interceptor chain. Its exceptions propagate. Internal."""
    runner = call._runner
    if runner.handled:
        raise LocalProtocolError(f"an interceptor called next() more than once for {call.method}")
    runner.handled = True
    if call._context.chain is not None:
        runner.inner_task = id(current_backend().current_task())
    func = call._handler.func
    if call._hooks.sees_metadata:
        call._metadata, func = await call._hooks.built_in.dispatch_request(call, func, call._head.content_type)
    # After the interceptors and hooks, so that a call they reject gets a trailers-only response.
    if (call._client_streaming or call._server_streaming) and call._context.settings.response_headers == "at-once":
        await call._open_response("the handler was called")
    if call._hooks.sees_messages:
        call._variables = copy_context()
    await func(call)
    # The call keeps its deadline and its place in a concurrency limit until a large last message is mostly sent.
    if call._senders is not None:
        await call._wait_for_room()


async def run_routed(call: Call) -> bool:
    """Run the handler that the server's router chooses. Return False if there is none."""
    router = call._context.router
    handler: Any = None if router is None else router(call)
    if isawaitable(handler):
        handler = await handler
    if handler is None:
        return False
    if not isinstance(handler, Handler):
        raise TypeError(f"the router returned a {type(handler).__name__}, not a grpclib.const.Handler or None")
    call._client_streaming, call._server_streaming = handler.cardinality.value
    call._handler, call._request_type, call._reply_type = handler, handler.request_type, handler.reply_type
    if (call._client_streaming or call._server_streaming) and call._context.settings.response_headers == "at-once":
        await call._open_response("the handler was called")
    await handler.func(call)
    return True


def _log_slow(method: str, seconds: float) -> None:
    _log.warning(
        "the handler of %s is still running %g s after it was cancelled; cancelling it again "
        "(ServerSettings.cleanup_timeout)",
        method,
        seconds,
    )
