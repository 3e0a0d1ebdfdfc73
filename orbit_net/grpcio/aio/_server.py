"""``grpc.aio.server()``: a server on the caller's event loop, asyncio or trio."""

from __future__ import annotations

import math
from contextlib import suppress
from contextvars import Context
from functools import partial
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, isawaitable, iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import block_of_this_task, is_loop_shutdown
from orbit_net._base.aio.closing import wait_for_close
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import close_iterator, reraise_fatal
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.errors import ConfigurationError
from orbit_net.grpcio._context import status_of
from orbit_net.grpcio._cython.cygrpc import EOF, AbortError, UsageError
from orbit_net.grpcio._handlers import _HandlerCallDetails, behavior_of
from orbit_net.grpcio._server_core import BaseServer, shut_down
from orbit_net.grpcio._servicers import NOT_FOUND, BaseServicers, run_callbacks, submit_callbacks
from orbit_net.grpcio.aio._base_server import Server as AbstractServer
from orbit_net.grpcio.aio._base_server import ServerInterceptor, public
from orbit_net.grpcio.aio._context import AsyncContext, ClosedError, MigrationContext, RequestIterator, unexpected
from orbit_net.grpcio.aio._tasks import Background
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from concurrent.futures import Executor

    from orbit_net._rpc.server.call import ServerStream
    from orbit_net.grpcio._interfaces import GenericRpcHandler, HandlerCallDetails, RpcMethodHandler
    from orbit_net.grpcio._types import Compression

_ASYNC: Final = CO_COROUTINE | CO_ASYNC_GENERATOR


def _is_async(behavior: Any) -> bool:
    """Return whether a handler's function runs on the event loop. Any other runs in a thread."""
    if _has_async_code(behavior) or _has_async_code(type(behavior).__call__):
        return True
    if isinstance(behavior, partial):
        return _is_async(behavior.func)
    try:
        return iscoroutinefunction(behavior)
    except TypeError:  # a mock with a function as its spec has no real code flags
        return False


def _has_async_code(function: Any) -> bool:
    flags = getattr(getattr(function, "__code__", None), "co_flags", None)
    return isinstance(flags, int) and bool(flags & _ASYNC)


class _Cancellation:
    """Replaces a call's cancel scope. On asyncio it cancels the handler once, so that its cleanup can still await."""

    __slots__ = ("block", "requested")

    def __init__(self) -> None:
        self.block = block_of_this_task()
        self.requested = False

    def cancel(self) -> None:
        """Cancel the handler. Does not block."""
        if not self.requested:
            self.requested = True
            self.block.interrupt()


@public
class Servicers(BaseServicers):
    """Servicers written for ``grpc.aio.server()``, as one service of a native server. Not part of grpcio.

    Pass it to the generated ``add_..._to_server()`` functions, and then to the server. The arguments are those of
    :func:`server`, and apply only to these servicers. ``migration_thread_pool`` defaults to the server's executor.
    """

    def __init__(
        self,
        migration_thread_pool: Executor | None = None,
        *,
        interceptors: Sequence[ServerInterceptor] | None = None,
        maximum_concurrent_rpcs: int | None = None,
    ) -> None:
        super().__init__(migration_thread_pool, interceptors, maximum_concurrent_rpcs)
        self._find: Callable[..., Any] = self._find_last
        for interceptor in reversed(self._interceptors):
            if not isinstance(interceptor, ServerInterceptor):
                raise ValueError(f"{interceptor!r} is not a grpc.aio.ServerInterceptor")
            self._find = partial(interceptor.intercept_service, self._find)

    async def _find_last(self, details: HandlerCallDetails) -> RpcMethodHandler | None:
        return self._table.find(details)

    async def _serve(self, call: ServerStream[Any, Any]) -> None:
        call._call_state.use_bytes()
        inherited_deadline.set(None)
        self._admit(call)
        context = AsyncContext(call)
        cancellation: Any = _Cancellation()
        scope, call.scope = call.scope, cancellation
        try:
            await self._run(call, context)
        except BaseException as error:
            if not (cancellation.requested and isinstance(error, anyio.get_cancelled_exc_class())):
                if is_loop_shutdown(error):
                    raise
                reraise_fatal(error)
            await _fail(context, error)
        finally:
            call.scope = scope
            self._active.discard(call)
            context._closed = True
            await cancellation.block.leave()
            if context._callbacks:
                run_callbacks([context._run_callbacks], call.method)

    async def _run(self, call: ServerStream[Any, Any], context: AsyncContext) -> None:
        handler = None if self._interceptors else self._table.fixed.get(call.method)
        if handler is None:
            handler = await self._find(_HandlerCallDetails(call.method, context.invocation_metadata()))
            if handler is None:
                await context._send_status(Status.UNIMPLEMENTED, NOT_FOUND)
                return
        call._call_state.runner.is_unary = not (handler.request_streaming or handler.response_streaming)
        behavior = behavior_of(handler)
        if not _is_async(behavior):
            await self._run_in_thread(call, handler)
            return
        context._deserializer, context._serializer = handler.request_deserializer, handler.response_serializer
        argument = RequestIterator(context) if handler.request_streaming else await context.read()
        if argument is EOF:
            await context._send_status(Status.UNIMPLEMENTED, f"{call.method} takes one message, and the request had 0")
            return
        result = behavior(argument, context)
        if not handler.response_streaming:
            response = await result
            if context._code is None or status_of(context._code) is Status.OK:
                call.batch_writes = True  # a unary response shares a write with its status
                await context.write(response)
        elif isawaitable(result):
            await result
        else:
            try:
                async for response in result:
                    await context.write(response)
            finally:
                await close_iterator(result, f"the generator of {call.method}")
        await context._send_status(status_of(context._code), context._details)

    async def _run_in_thread(self, call: ServerStream[Any, Any], handler: RpcMethodHandler) -> None:
        context = None
        try:
            first = None if handler.request_streaming else await call.recv_message()
            context = MigrationContext(call, first)
            await context._conclude(*await context._thread.run(partial(context._run, handler), self._executor))
        except GRPCError as error:
            await AsyncContext(call)._send_status(error.status, error.message)
        finally:
            if context is not None and (callbacks := context._close()):
                submit_callbacks(self._dispatcher, callbacks, call.method)


async def _fail(context: AsyncContext, error: BaseException) -> None:
    """Send the status for a handler's exception, and log it unless it only reports the end of the call."""
    call = context._call
    while isinstance(error, BaseExceptionGroup) and len(error.exceptions) == 1:
        error = error.exceptions[0]
    state = call._call_state
    if not (state.finished and (isinstance(error, AbortError | ClosedError) or not isinstance(error, Exception))):
        await context._send_status(*unexpected(error, context._code, call.method))


class Server(BaseServer, AbstractServer):
    """The async server. It belongs to the event loop in which it is started. Ray Serve subclasses it."""

    def __init__(
        self,
        thread_pool: Executor | None,
        generic_handlers: Sequence[GenericRpcHandler] | None,
        interceptors: Sequence[ServerInterceptor] | None,
        options: Sequence[tuple[str, Any]] | None,
        maximum_concurrent_rpcs: int | None,
        compression: Compression | None,
    ) -> None:
        self._started = self._stopping = self._stopped = False
        self._changed = Signal()
        self._shutdowns: list[Background] = []
        self._failure: BaseException | None = None
        servicers = Servicers(thread_pool, interceptors=interceptors, maximum_concurrent_rpcs=maximum_concurrent_rpcs)
        super().__init__(servicers, generic_handlers, options, compression)

    async def start(self) -> None:
        """Start accepting calls. No effect on a running server. Raises :class:`UsageError` after :meth:`stop`."""
        if self._stopping:
            raise UsageError("the server was stopped; create a new one")
        if not self._started:
            self._started = True
            await self._native.open()
            await self._listen()

    def _port_added(self) -> None:
        if self._stopping:
            self._release_ports()
        elif self._started:
            self._native._tasks.start_soon(self._listen_later)

    async def _listen_later(self) -> None:
        with suppress(ConfigurationError):  # the server was stopped meanwhile
            await self._listen()

    async def stop(self, grace: float | None) -> None:
        """Reject new calls, cancel open ones after ``grace`` seconds, and wait briefly for their handlers.

        Of concurrent calls, the shortest grace period applies. Cancelling this does not shorten it. In a handler, this
        waits for the other calls only, and the handler can still respond. Without ``grace`` it is cancelled too.
        """
        self._release_ports()
        if self._started and not self._stopped:
            self._native._tasks.check_home()
            self._stopping = True
            # In a task of its own: the caller may be a handler, which the shutdown cancels and waits for.
            self._shutdowns.append(Context().run(Background, partial(self._shut_down, grace)))
            await self.wait_for_termination()
            await anyio.lowlevel.checkpoint()  # other callers of wait_for_termination() return first
            failure, self._failure = self._failure, None
            if failure is not None:
                raise failure

    async def _shut_down(self, grace: float | None) -> None:
        self._native.on_slow_cleanup = self._set_stopped
        try:
            await shut_down(self._native, grace)
        except anyio.get_cancelled_exc_class():
            raise
        except BaseException as error:  # noqa: BLE001 - stop() raises it
            self._failure = error
        finally:
            self._native.on_slow_cleanup = None
            self._set_stopped()

    def _set_stopped(self) -> None:
        self._stopped = True
        self._changed.set()

    async def wait_for_termination(self, timeout: float | None = None) -> bool:
        """Wait until the server has stopped. Return True if ``timeout`` expired first."""
        with anyio.move_on_after(math.inf if timeout is None else timeout):
            await wait_for_close(self._wait_stopped, self._native._caller())
            return False
        return not self._stopped

    async def _wait_stopped(self) -> None:
        while not self._stopped:
            await self._changed.wait()

    def __del__(self) -> None:
        self._release_ports()


def server(
    migration_thread_pool: Executor | None = None,
    handlers: Sequence[GenericRpcHandler] | None = None,
    interceptors: Sequence[ServerInterceptor] | None = None,
    options: Sequence[tuple[str, Any]] | None = None,
    maximum_concurrent_rpcs: int | None = None,
    compression: Compression | None = None,
) -> Server:
    """Create a server whose async handlers run on the event loop.

    Args:
        migration_thread_pool: Runs the handlers that are not async. The default is a pool of the server.
        handlers: Generic handlers, which are tried in order.
        interceptors: Run before each call's handler is chosen, the first one outermost.
        options: Pairs of a name and a value. Unknown ones are ignored.
        maximum_concurrent_rpcs: Further calls fail with RESOURCE_EXHAUSTED. None for no limit.
        compression: The default compression of responses.
    """
    return Server(migration_thread_pool, handlers, interceptors, options, maximum_concurrent_rpcs, compression)
