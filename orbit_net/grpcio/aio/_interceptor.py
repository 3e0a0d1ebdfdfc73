"""Client interceptors of ``grpc.aio``, and the calls that run them."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import deque
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._base.aio.backend import asyncio_module, current_backend, is_loop_shutdown
from orbit_net._base.aio.failing_loops import failure_checkpoint
from orbit_net._base.aio.tasks import Signal
from orbit_net.grpcio import _interfaces
from orbit_net.grpcio._cython.cygrpc import EOF, UsageError
from orbit_net.grpcio._exchange import CANCELLED
from orbit_net.grpcio._types import StatusCode
from orbit_net.grpcio.aio import _base_call as base
from orbit_net.grpcio.aio._base_call import public
from orbit_net.grpcio.aio._base_server import ServerInterceptor as ServerInterceptor
from orbit_net.grpcio.aio._call import FINISHED, HALF_CLOSED, MIXED_STYLES, AioExchange, Call, Responses, own_call
from orbit_net.grpcio.aio._call import StreamStreamCall as StreamStreamCall
from orbit_net.grpcio.aio._call import StreamUnaryCall as StreamUnaryCall
from orbit_net.grpcio.aio._call import UnaryStreamCall as UnaryStreamCall
from orbit_net.grpcio.aio._call import UnaryUnaryCall as UnaryUnaryCall
from orbit_net.grpcio.aio._errors import AioRpcError
from orbit_net.grpcio.aio._tasks import Background, cancelled_error, invalid_state, run_callbacks

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Sequence

    from orbit_net.grpcio._types import CallCredentials
    from orbit_net.grpcio.aio._metadata import Metadata
    from orbit_net.grpcio.aio._typing import DoneCallbackType, RequestIterableType


class _Details(NamedTuple):
    method: Any
    timeout: float | None
    metadata: Metadata | None
    credentials: CallCredentials | None
    wait_for_ready: bool | None


@public
class ClientCallDetails(_Details, _interfaces.ClientCallDetails):  # type: ignore[misc]
    """The method and options of a call, as a named tuple. An interceptor receives ``method`` as bytes."""


@public
class ClientInterceptor(ABC):
    """Base class of the four kinds of client interceptor."""


@public
class UnaryUnaryClientInterceptor(ClientInterceptor):
    """Intercepts unary-unary calls."""

    @abstractmethod
    async def intercept_unary_unary(
        self,
        continuation: Callable[[ClientCallDetails, Any], Awaitable[Any]],
        client_call_details: ClientCallDetails,
        request: Any,
    ) -> Any:
        """Return the call that ``await continuation(...)`` gives, or a response."""


@public
class UnaryStreamClientInterceptor(ClientInterceptor):
    """Intercepts unary-stream calls."""

    @abstractmethod
    async def intercept_unary_stream(
        self,
        continuation: Callable[[ClientCallDetails, Any], Awaitable[Any]],
        client_call_details: ClientCallDetails,
        request: Any,
    ) -> Any:
        """Return the call that ``await continuation(...)`` gives, or an async iterator of responses."""


@public
class StreamUnaryClientInterceptor(ClientInterceptor):
    """Intercepts stream-unary calls."""

    @abstractmethod
    async def intercept_stream_unary(
        self,
        continuation: Callable[[ClientCallDetails, Any], Awaitable[Any]],
        client_call_details: ClientCallDetails,
        request_iterator: RequestIterableType,
    ) -> Any:
        """Return the call that ``await continuation(...)`` gives, or a response."""


@public
class StreamStreamClientInterceptor(ClientInterceptor):
    """Intercepts stream-stream calls."""

    @abstractmethod
    async def intercept_stream_stream(
        self,
        continuation: Callable[[ClientCallDetails, Any], Awaitable[Any]],
        client_call_details: ClientCallDetails,
        request_iterator: RequestIterableType,
    ) -> Any:
        """Return the call that ``await continuation(...)`` gives, or an async iterator of responses."""


class _Chain:
    """Runs the interceptors of one call in a task.

    It does not refer to the application's call object, so that dropping that object is noticed.

    Attributes:
        call: What the interceptors have returned.
        error: What they have raised instead, or the cancellation.
        callbacks: Called once there is either.
    """

    def __init__(
        self,
        interceptors: Sequence[Callable[..., Awaitable[Any]]],
        invoke: Callable[[ClientCallDetails, Any], Call],
        channel: Any,
        details: ClientCallDetails,
        request: Any,
        *,
        streams_responses: bool,
    ) -> None:
        self._interceptors = interceptors
        self._invoke = invoke
        self._streams_responses = streams_responses
        self._started: list[Call] = []
        self._linger: Callable[[AioExchange], None] | None = None
        self._changed = Signal()
        self.channel = channel
        self.call: Any = None
        self.error: BaseException | None = None
        self.callbacks: list[Callable[[], object]] = []
        channel._bind()
        channel._calls.add(self)
        self.task = Background(partial(self._run, details, request))

    async def _run(self, details: ClientCallDetails, request: Any) -> None:
        own_call.set((self, id(current_backend().current_task())))
        try:
            if self.error is None:
                self._settle(await self._proceed(0, details, request), None)
        except Exception as error:  # noqa: BLE001 - raised where the call is awaited
            self._settle(None, error)
        except BaseException as error:
            self._settle(None, cancelled_error())
            # Awaiting a cancelled call raises asyncio's error also on trio, where it must not leave the task.
            if not isinstance(error, asyncio_module().CancelledError) or is_loop_shutdown(error):
                raise

    async def _proceed(self, index: int, details: ClientCallDetails, request: Any) -> Any:
        if index < len(self._interceptors):
            result = await self._interceptors[index](partial(self._proceed, index + 1), details, request)
            return result if isinstance(result, base.Call) else self._as_call(result)
        if self.error is not None:  # an interceptor has suppressed the cancellation
            raise cancelled_error()
        call = self._invoke(details, request)
        self._started = [*(earlier for earlier in self._started if not earlier.done()), call]
        if self._linger is not None:
            self._linger(call._exchange)
        return call

    def _as_call(self, result: Any) -> Any:
        """Wrap what an interceptor returned instead of a call."""
        if not self._streams_responses:
            return UnaryUnaryCallResponse(result)
        # An interceptor's generator may start the call late, or never.
        return _IteratorCall(result, lambda: self._started[-1] if self._started else UnaryUnaryCallResponse(None))

    def _settle(self, call: base.Call | None, error: BaseException | None) -> None:
        if self.settled:
            return
        self.call, self.error = call, error
        self.channel._forget(self)
        self._changed.set()
        if call is None:
            for started in self._started:
                started.cancel()
        callbacks, self.callbacks = self.callbacks, []
        run_callbacks(callbacks)

    @property
    def settled(self) -> bool:
        return self.call is not None or self.error is not None

    async def _wait(self) -> None:
        self.task.start()
        if self.error is not None:
            await failure_checkpoint()
        while not self.settled:
            self.channel._open()  # binds the channel to this loop, where cancel() must wake the waiter
            await self._changed.wait()

    async def result(self) -> Any:
        """Return the interceptors' call, or raise their error. Cancelling the waiting task cancels this call."""
        try:
            await self._wait()
        except BaseException:
            self.cancel()
            raise
        if self.error is not None:
            raise self.error
        return self.call

    async def query(self, name: str, if_cancelled: Any) -> Any:
        await self._wait()
        if self.error is None:
            return await getattr(self.call, name)()
        if isinstance(self.error, AioRpcError):
            return getattr(self.error, name)()
        if isinstance(self.error, Exception):
            raise self.error
        return if_cancelled

    def cancel(self) -> bool:
        if self.settled:
            return self.error is None and bool(self.call.cancel())
        if self.channel._runs_elsewhere():
            self.channel._call_soon(self.cancel)
        else:
            self._settle(None, cancelled_error())
            self.task.cancel()
        return True

    def done(self) -> bool:
        return self.error is not None or (self.call is not None and bool(self.call.done()))

    def on_done(self, callback: Callable[[], object]) -> None:
        if not self.settled:
            self.callbacks.append(partial(self.on_done, callback))
        elif self.done():
            callback()
        else:
            self.call.add_done_callback(lambda _: callback())

    def abandon(self) -> None:
        """Cancel the interceptors and every call that they have started."""
        for started in self._started:
            started.cancel()
        self.cancel()

    def linger(self, *, complete: bool) -> None:
        """Let the calls that the interceptors start deliver their requests; see :meth:`AioExchange.linger`."""
        self._linger = partial(AioExchange.linger, complete=complete)
        for started in self._started:
            self._linger(started._exchange)


class InterceptedCall(base.Call):
    """A call whose interceptors run in a task. Once they have returned a call, it delegates to that one.

    Args:
        interceptors: The bound ``intercept_*`` methods, outermost first.
        invoke: Starts the real call from details and a request.
        channel: Tracks this call while its interceptors run.
    """

    _streams_responses = False

    def __init__(
        self,
        interceptors: Sequence[Callable[..., Awaitable[Any]]],
        invoke: Callable[[ClientCallDetails, Any], Call],
        channel: Any,
        details: ClientCallDetails,
        request: Any,
    ) -> None:
        self._deadline = None if details.timeout is None else monotonic() + details.timeout
        self._chain = _Chain(interceptors, invoke, channel, details, request, streams_responses=self._streams_responses)

    def cancel(self) -> bool:
        return self._chain.cancel()

    def cancelled(self) -> bool:
        call, error = self._chain.call, self._chain.error
        if isinstance(error, AioRpcError):
            return error.code() is StatusCode.CANCELLED
        if error is not None:
            return not isinstance(error, Exception)
        return call is not None and bool(call.cancelled())

    def done(self) -> bool:
        return self._chain.done()

    def time_remaining(self) -> float | None:
        return None if self._deadline is None else max(self._deadline - monotonic(), 0)

    def add_done_callback(self, callback: DoneCallbackType) -> None:
        self._chain.on_done(partial(callback, self))

    async def initial_metadata(self) -> Any:
        return await self._chain.query("initial_metadata", None)

    async def trailing_metadata(self) -> Any:
        return await self._chain.query("trailing_metadata", None)

    async def code(self) -> Any:
        return await self._chain.query("code", CANCELLED.code)

    async def details(self) -> Any:
        return await self._chain.query("details", CANCELLED.details)

    async def debug_error_string(self) -> Any:
        return await self._chain.query("debug_error_string", "")

    async def wait_for_connection(self) -> None:
        await (await self._chain.result()).wait_for_connection()


class UnaryUnaryCallResponse(base.UnaryUnaryCall[Any, Any]):
    """A response that an interceptor returned, as a finished call."""

    def __init__(self, response: Any) -> None:
        self._response = response

    def __await__(self) -> Generator[Any, None, Any]:
        yield from ()
        return self._response

    def cancel(self) -> bool:
        return False

    cancelled = cancel

    def done(self) -> bool:
        return True

    def time_remaining(self) -> None:
        return None

    def add_done_callback(self, callback: DoneCallbackType) -> None:
        callback(self)

    async def code(self) -> StatusCode:
        return StatusCode.OK

    async def details(self) -> str:
        return ""

    async def initial_metadata(self) -> Any:
        return None

    trailing_metadata = debug_error_string = wait_for_connection = initial_metadata


class _IteratorCall:
    """The responses that an interceptor returned, with the other methods of the call behind them."""

    def __init__(self, responses: Any, call: Callable[[], base.Call]) -> None:
        self._responses = responses
        self._call = call

    def __aiter__(self) -> AsyncIterator[Any]:
        self._responses = aiter(self._responses)
        return self._responses  # type: ignore[no-any-return]

    async def read(self) -> Any:
        return await anext(aiter(self), EOF)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call(), name)


base.UnaryStreamCall.register(_IteratorCall)
base.StreamStreamCall.register(_IteratorCall)


class _UnaryResponse(InterceptedCall):
    def __await__(self) -> Generator[Any, None, Any]:
        call = yield from self._chain.result().__await__()
        return (yield from call.__await__())


class _StreamingCall(InterceptedCall):
    """A call that is cancelled when its last reference is dropped, unless it has streamed requests to deliver."""

    _has_all_requests = False
    _was_written = False

    def __del__(self) -> None:
        chain: _Chain | None = getattr(self, "_chain", None)  # unset if the constructor has raised
        if chain is not None:
            linger = partial(chain.linger, complete=self._has_all_requests)
            chain.channel._call_soon(linger if self._has_all_requests or self._was_written else chain.abandon)


class _StreamResponse(_StreamingCall):
    _streams_responses = True
    _responses: AsyncIterator[Any] | None = None
    _iterator_closed = False

    def __aiter__(self) -> AsyncIterator[Any]:
        return Responses(self, self.read)

    async def read(self) -> Any:
        if self._responses is None:
            self._responses = aiter(await self._chain.result())
        response = await anext(self._responses, EOF)
        if response is EOF and self.cancelled():  # a generator that has raised once is exhausted
            raise cancelled_error()
        return response


class _Writes:
    """The request that the application has written and the interceptors have not taken, if there is one."""

    def __init__(self) -> None:
        self.pending: deque[Any] = deque()
        self.ended = False
        self.moved = Signal()

    async def requests(self) -> AsyncIterator[Any]:
        while self.pending or not self.ended:
            if self.pending:
                self.moved.set()
                yield self.pending.popleft()
            else:
                await self.moved.wait()


class _StreamRequest(_StreamingCall):
    """Interceptors always get an iterator of requests. Without one from the application, it yields what is written."""

    def __init__(self, interceptors: Any, invoke: Any, channel: Any, details: ClientCallDetails, request: Any) -> None:
        writes = self._writes = _Writes() if request is None else None
        self._has_all_requests = writes is None
        super().__init__(interceptors, invoke, channel, details, request if writes is None else writes.requests())
        if writes is not None:
            self._chain.on_done(writes.moved.set)

    def _check_open(self) -> None:
        error = self._chain.error
        if isinstance(error, Exception) and not isinstance(error, AioRpcError):
            raise error
        if self.done():
            raise invalid_state(FINISHED)

    async def write(self, request: Any) -> None:
        try:
            writes = self._writes
            if writes is None:
                raise UsageError(MIXED_STYLES)
            self._check_open()
            if writes.ended:
                raise invalid_state(HALF_CLOSED)
            self._chain.task.start()
            while writes.pending:
                await writes.moved.wait()
                self._check_open()
            self._was_written = True
            writes.pending.append(request)
            writes.moved.set()
        except Exception:
            await failure_checkpoint()
            raise

    async def done_writing(self) -> None:
        if self._writes is None:
            raise UsageError(MIXED_STYLES)
        self._has_all_requests = self._writes.ended = True
        self._writes.moved.set()


@public
class InterceptedUnaryUnaryCall(_UnaryResponse, base.UnaryUnaryCall[Any, Any]):
    """A unary-unary call on a channel with interceptors."""


class InterceptedUnaryStreamCall(_StreamResponse, base.UnaryStreamCall[Any, Any]):
    pass


class InterceptedStreamUnaryCall(_StreamRequest, _UnaryResponse, base.StreamUnaryCall[Any, Any]):
    pass


class InterceptedStreamStreamCall(_StreamRequest, _StreamResponse, base.StreamStreamCall[Any, Any]):
    pass
