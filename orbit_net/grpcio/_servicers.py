"""grpcio-style servicers as one native service: finds the handler of each call, and runs it in a thread."""

from __future__ import annotations

import logging
import sys
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from threading import Thread
from typing import TYPE_CHECKING, Any, Final

from grpclib.const import Cardinality, Handler
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.threads import submit_from_loop
from orbit_net._rpc.codec.foreign import google_class
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._rpc.server.descriptors import files_of_pool, service_names
from orbit_net._rpc.server.threads import HandlerThread
from orbit_net.grpcio._common import from_native
from orbit_net.grpcio._context import ThreadContext
from orbit_net.grpcio._handlers import HandlerTable, _HandlerCallDetails, behavior_of
from orbit_net.grpcio._types import public
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping, Sequence

    from orbit_net._rpc.server.call import ServerStream
    from orbit_net.grpcio._interfaces import GenericRpcHandler, RpcMethodHandler, ServerInterceptor

_log: Final = logging.getLogger("orbit_net.server")

NOT_FOUND: Final = "Method not found!"


class BaseServicers:
    """The handler table, the concurrency limit and the native service interface of both kinds of servicers."""

    _is_grpcio = False
    """Whether they belong to a ``grpc.server()`` rather than a native one; see ``CallRecord.is_grpcio``."""

    def __init__(
        self, executor: Executor | None, interceptors: Iterable[Any] | None, maximum_concurrent_rpcs: int | None
    ) -> None:
        self._executor = executor
        self._interceptors = tuple(interceptors or ())
        self._limit = maximum_concurrent_rpcs
        self._active: set[object] = set()
        self._table = HandlerTable()
        # For user code that must not wait for a busy pool: callbacks, and choosing a handler. Starts on first use.
        self._dispatcher = ThreadPoolExecutor(1, "orbit_net.grpcio.server")
        # Every call counts as a stream of bytes in both directions: an interceptor may choose a handler of any kind.
        self._handler = Handler(self._serve, Cardinality.STREAM_STREAM, bytes, bytes)

    def add_generic_rpc_handlers(self, generic_rpc_handlers: Iterable[GenericRpcHandler]) -> None:
        """Add objects that choose the handlers of calls."""
        self._table.add_generic(generic_rpc_handlers)

    def add_registered_method_handlers(
        self, service_name: str, method_handlers: Mapping[str, RpcMethodHandler]
    ) -> None:
        """Add the handlers of a service by method name. They take precedence over generic handlers."""
        self._table.add_registered(service_name, method_handlers)

    def route(self, _: ServerStream[Any, Any], /) -> Handler:
        """Take any call. Pass this as a server's ``router`` for generic handlers whose methods are not listed."""
        return self._handler

    def __mapping__(self) -> dict[str, Handler]:
        """Return a handler for each method that has been added so far."""
        return dict.fromkeys(self._table.known, self._handler)

    def __typed_handler__(self, path: str) -> Handler | None:
        """Return a method's handler for web clients, whose protocols depend on its cardinality and message classes."""
        if (known := self._table.known.get(path)) is None:
            return None
        request = reply = bytes
        with suppress(KeyError):  # without a descriptor the method has no JSON form
            pool = sys.modules["google.protobuf.descriptor_pool"].Default()
            method = pool.FindMethodByName(path[1:].replace("/", "."))
            request, reply = google_class(method.input_type.full_name), google_class(method.output_type.full_name)
        streams = bool(known.request_streaming), bool(known.response_streaming)
        cardinality = next(each for each in Cardinality if each.value == streams)
        return Handler(self._serve, cardinality, request, reply)

    def __descriptors__(self) -> tuple[bytes, ...]:
        """Return the files of the services, for reflection, from google.protobuf's default pool."""
        pools = sys.modules.get("google.protobuf.descriptor_pool")
        return () if pools is None else tuple(files_of_pool(pools.Default(), service_names(self)))

    async def _serve(self, call: ServerStream[Any, Any]) -> None:
        raise NotImplementedError

    def _admit(self, call: object) -> None:
        if self._limit is not None:
            if len(self._active) >= self._limit:
                raise GRPCError(Status.RESOURCE_EXHAUSTED, "Concurrent RPC limit exceeded!")
            self._active.add(call)


def run_callbacks(callbacks: Iterable[Callable[[], object]], method: str) -> None:
    """Run the callbacks of a call that has ended, and log their exceptions."""
    for callback in callbacks:
        try:
            callback()
        except Exception:  # noqa: BLE001 - user code
            _log.exception("a done callback of %s failed", method)


def submit_callbacks(executor: Executor, callbacks: list[Callable[[], object]], method: str) -> None:
    """Run the callbacks of a call that has ended in another thread."""
    try:
        submit_from_loop(executor, run_callbacks, callbacks, method)
    except RuntimeError:  # the program is exiting, and may wait for a handler that only a callback ends
        with suppress(RuntimeError):
            Thread(target=run_callbacks, args=(callbacks, method), daemon=True).start()


def _own_pool(handler: RpcMethodHandler) -> Executor | None:
    """Return the executor that a handler's function names. A mock has the attribute too, with another value."""
    pool = getattr(behavior_of(handler), "experimental_thread_pool", None)
    return pool if isinstance(pool, Executor) else None


@public
class Servicers(BaseServicers):
    """Servicers written for ``grpc.server()``, as one service of a native server. Not part of grpcio.

    Pass it to the generated ``add_..._to_server()`` functions, and then to the server. The arguments are those of
    :func:`server`, and apply only to these servicers. ``thread_pool`` defaults to the server's executor.

    Example::

        servicers = grpc.Servicers()
        add_GreeterServicer_to_server(Greeter(), servicers)
        server = orbit_net.server.Server([servicers, NativeService()])
    """

    def __init__(
        self,
        thread_pool: Executor | None = None,
        *,
        interceptors: Sequence[ServerInterceptor] | None = None,
        maximum_concurrent_rpcs: int | None = None,
    ) -> None:
        super().__init__(thread_pool, interceptors, maximum_concurrent_rpcs)

    async def _serve(self, call: ServerStream[Any, Any]) -> None:
        call._call_state.use_bytes()
        inherited_deadline.set(None)
        handler = self._table.fixed.get(call.method)
        pool = None if handler is None else _own_pool(handler)
        # The usual call has one thread hop: its interceptors run in the handler's thread.
        intercept = bool(self._interceptors) and handler is not None and pool is None
        variables = None
        if not intercept and (self._interceptors or (handler is None and self._table.has_dynamic)):
            handler, variables = await HandlerThread(call).run(partial(self._choose_apart, call), self._dispatcher)
            pool = _own_pool(handler)
        if handler is None:
            raise GRPCError(Status.UNIMPLEMENTED, NOT_FOUND)
        self._admit(call)
        call._call_state.runner.is_unary = not (handler.request_streaming or handler.response_streaming)
        context = None
        try:
            # A single request is awaited here, so that a slow client holds no thread.
            first = None if handler.request_streaming else await call.recv_message()
            context = ThreadContext(call, first)
            work = partial(self._work, context, None if intercept else handler)
            if variables is not None:
                work = partial(variables.run, work)
            await context._conclude(*await context._thread.run(work, pool or self._executor))
        finally:
            # A handler that has started counts until its thread is free again.
            if context is None or not context._started:
                self._active.discard(call)
            if context is not None and (callbacks := context._close()):
                submit_callbacks(self._dispatcher, callbacks, call.method)

    def _work(self, context: ThreadContext, handler: RpcMethodHandler | None) -> object:
        context._started = True
        try:
            return context._run(handler or self._choose(context._call))
        finally:
            self._active.discard(context._call)

    def _choose_apart(self, call: ServerStream[Any, Any]) -> tuple[RpcMethodHandler, Context]:
        """Choose the handler, and return the context variables that the interceptors have set for it."""
        return self._choose(call), copy_context()

    def _choose(self, call: ServerStream[Any, Any]) -> RpcMethodHandler:
        find: Callable[..., Any] = self._table.find
        try:
            for interceptor in reversed(self._interceptors):
                find = partial(interceptor.intercept_service, find)
            handler: RpcMethodHandler | None = find(_HandlerCallDetails(call.method, from_native(call.raw_metadata)))
        except BaseException:  # noqa: BLE001 - user code
            _log.exception("an interceptor or a generic handler failed on %s", call.method)
            raise GRPCError(Status.UNKNOWN, "Error in service handler!") from None
        if handler is None:
            raise GRPCError(Status.UNIMPLEMENTED, NOT_FOUND)
        return handler
