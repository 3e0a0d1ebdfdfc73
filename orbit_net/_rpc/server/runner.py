"""Runs and cancels the handler of one server call."""

from __future__ import annotations

import logging
import operator
from contextvars import copy_context
from functools import partial
from inspect import isawaitable
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import anyio
from grpclib.const import Handler
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.steps import Steps
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.burst import BUDGET
from orbit_net._rpc.call_variables import adopt, handled_call, inherited_deadline
from orbit_net._rpc.cancellation import Cancellation
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.work import Work
from orbit_net._rpc.transport.fair_queue import size_of
from orbit_net.errors import LocalProtocolError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.overload.pacer import Pacer
    from orbit_net._rpc.overload.start_queue import Ticket
    from orbit_net._rpc.server.call import ServerStream

    Call: TypeAlias = ServerStream[Any, Any]

_log: Final = logging.getLogger("orbit_net.server")

_SMALL_REQUEST: Final = 4_096
"""Bytes that are decoded in a millisecond or two, whatever they hold."""


class HandlerRunner:
    """The task, the cancel scopes and the cancellation of one call's handler.

    The caller enters ``outer`` and then ``scope``, awaits :meth:`wait` if the pacer is not open and then :meth:`start`,
    and calls :meth:`end`. On trio the two may be one scope. The call is an argument, because a reference to it would be
    a cycle.

    Attributes:
        task: The asyncio or trio task, while the handler runs.
        inner_task: The ID of the task in which the interceptors have called the handler.
        cleanup_timeout: If set, the handler is cancelled once with this timeout, whatever the server's settings.
        is_unary: Set by an adapter that serves a unary method as a stream.
    """

    # Class-level defaults: a constructor would add a function call to every RPC.
    outer: anyio.CancelScope | None = None
    scope: anyio.CancelScope | None = None
    task: Any = None
    cleanup_timeout: float | None = None
    handled = is_unary = False
    inner_task = 0
    _steps: Steps | None = None
    _work: Work | None = None
    _ticket: Ticket | None = None
    _cancellation: Cancellation | None = None

    def is_sheddable(self, call: Call) -> bool:
        """Return whether the running call is unary, and not of an essential service."""
        return self._work is not None and self._is_unary(call)

    def _is_unary(self, call: Call) -> bool:
        state = call._call_state
        return self.is_unary or not (state.client_streaming or state.server_streaming)

    async def wait(self, call: Call, pacer: Pacer) -> bool:
        """Wait until the handler may start. Return False if the call has ended instead."""
        state = call._call_state
        if not state.head.is_essential:
            self._ticket = await _wait_for_pacer(call, pacer)
            if self._ticket is None:
                _shed(call)
        return not state.finished

    async def wait_with_request(self, call: Call) -> None:
        """Pass the pacer again, because the only request came after the handler started. Raises if it is shed."""
        pacer, work = current_pacer(), self._work
        is_shed = False
        if work is not None:
            work.return_booking()
        if work is not None and not pacer.is_open():
            self._ticket = await _wait_for_pacer(call, pacer)
            is_shed = self._ticket is None
        if _has_expired(call):
            raise GRPCError(Status.DEADLINE_EXCEEDED, "Deadline exceeded")
        if is_shed:
            raise call._call_state.shed_error()
        if work is not None:
            work.restart()

    def is_over_budget(self) -> bool:
        """Return whether the handler is running, and has held the event loop long enough to yield it."""
        return self._work is not None and stopwatch.now() - self._work.began > BUDGET

    def start(self, call: Call, task: object, pacer: Pacer, step: Callable[[Any, Any], Any] = operator.call) -> Steps:
        """Return the awaitable that runs ``call`` in the current ``task``. ``step`` is as for ``in_steps``."""
        self.task = task
        state = call._call_state
        # Cork the writer, so that headers, response and trailers go out in one write.
        writer = state.stream.connection.writer
        if state.head.is_essential:
            self._steps = Steps(run_call(call), writer.cork, writer.uncork, step)
        else:
            self._steps = self._work = Work(run_call(call), pacer, state.head.path, writer.cork, writer.uncork, step)
            if self.is_unary or not state.client_streaming:
                state.stream.call_start = self._work
            if pacer.running_limits and state.deadline is not None and not self._work.admit(_timeout_of(call), writer):
                _shed(call)
        return self._steps

    def cancel(self, call: Call) -> None:
        """Cancel the handler by the rule of its event loop and server. Does not block."""
        call.cancelled = True
        scope, outer, settings = self.scope, self.outer, call._call_state.context.settings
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
        work = self._work
        state = call._call_state
        self.scope = self.task = self._steps = self._work = state.stream.call_start = None
        if self._cancellation is not None:
            self._cancellation.end()
            self._cancellation = None
        call.close()
        if work is None or state.deadline is None or (self._ticket is None and work.limit is None and not work.lag):
            return
        if state.shed_as is not None or not self._is_unary(call):
            work.release()
        else:
            timeout = _timeout_of(call)
            work.finish(self._ticket, state.deadline - timeout, timeout, is_cancelled=not state.sent)


async def run_call(call: Call) -> None:
    """Run the interceptors and the handler, and send the resulting status. Internal.

    Re-raises KeyboardInterrupt, SystemExit and any cancellation, which may come from the event loop's shutdown.
    """
    if handled_call.get() is not None:  # the server was opened in a handler, or an ASGI server has reused a context
        adopt(None)
    handled_call.set(call)
    state = call._call_state
    if state.deadline is not None:
        if _has_expired(call):
            call.expire()
            return
        if state.trailers_sent:  # it was shed
            return
        inherited_deadline.set(state.deadline)
    if state.arrival is not None:
        state.report_start()
    try:
        if state.context.chain is None:
            await run_handler(call)
        else:
            await state.context.chain(call)
        if not state.finished:
            await state.finish()
    except BaseException as error:
        late = state.finished
        if late:
            state.log_late(error)
        # KeyboardInterrupt ends the program and is not the handler's result: close() then sends UNAVAILABLE.
        reraise_fatal(error)
        if not late:
            await state.finish_with_exception(error)
        if isinstance(error, anyio.get_cancelled_exc_class()):
            raise


async def run_handler(call: Call) -> None:
    """Run the handler, as the last step of the interceptor chain. Its exceptions propagate. Internal."""
    state = call._call_state
    runner = state.runner
    if runner.handled:
        raise LocalProtocolError(f"an interceptor called next() more than once for {call.method}")
    runner.handled = True
    if state.context.chain is not None:
        runner.inner_task = id(current_backend().current_task())
    func = state.handler.func
    if state.hooks.sees_metadata:
        metadata, func = await state.hooks.built_in.dispatch_request(call, func, state.head.content_type)
        if call is state.call or call.metadata is state.metadata:  # a wrapper may have metadata of its own
            state.metadata = metadata
    # After the interceptors and hooks, so that a call they reject gets a trailers-only response.
    if (state.client_streaming or state.server_streaming) and state.context.settings.response_headers == "at-once":
        await state.open_response("the handler was called", call)
    if state.hooks.sees_messages:
        state.variables = copy_context()
    if state.context.chain is not None and _has_expired(call):
        raise GRPCError(Status.DEADLINE_EXCEEDED, "Deadline exceeded")
    if state.trailers_sent or call.cancelled:
        await state.stop_if_failed()
    await func(call)
    # The call keeps its deadline and its place in a concurrency limit until a large last message is mostly sent.
    if state.senders is not None:
        await state.wait_for_room()


async def run_routed(call: Call) -> bool:
    """Run the handler that the server's router chooses. Return False if there is none."""
    state = call._call_state
    router = state.context.router
    handler: Any = None if router is None else router(call)
    if isawaitable(handler):
        handler = await handler
    if handler is None:
        return False
    if not isinstance(handler, Handler):
        raise TypeError(f"the router returned a {type(handler).__name__}, not a grpclib.const.Handler or None")
    state.client_streaming, state.server_streaming = handler.cardinality.value
    state.handler, state.request_type, state.reply_type = handler, handler.request_type, handler.reply_type
    if (state.client_streaming or state.server_streaming) and state.context.settings.response_headers == "at-once":
        await state.open_response("the handler was called", call)
    if state.trailers_sent or call.cancelled:
        await state.stop_if_failed()
    await handler.func(call)
    return True


def _timeout_of(call: Call) -> float:
    """Return the timeout that the client has sent, or infinity."""
    headers = call._call_state.stream.headers
    return inf if headers is None or headers.timeout is None else headers.timeout


async def _wait_for_pacer(call: Call, pacer: Pacer) -> Ticket | None:
    """Queue a call among those of its connection. Only the time from now counts as waiting, not that of an upload."""
    now = pacer.backend.clock()
    state = call._call_state
    timeout = inf if state.deadline is None else state.deadline - now
    stream = state.stream
    is_small = not stream.inbox or size_of(stream.inbox) <= _SMALL_REQUEST
    return await pacer.wait(call.method, now, timeout, source=stream.connection.writer, is_small=is_small)


def _shed(call: Call) -> None:
    """End a call whose handler has not started."""
    if _has_expired(call):
        call.expire()
    state = call._call_state
    error = state.shed_error()
    state.try_trailers(error.status, error.message)


def _has_expired(call: Call) -> bool:
    """Return whether the deadline has passed. On a busy event loop its timer may not have run yet."""
    state = call._call_state
    return state.deadline is not None and state.deadline <= state.context.timers.now()


def _log_slow(method: str, seconds: float) -> None:
    _log.warning(
        "the handler of %s is still running %g s after it was cancelled; cancelling it again "
        "(ServerSettings.cleanup_timeout)",
        method,
        seconds,
    )
