"""The servicer contexts of ``grpc.aio``: of async handlers, and of plain ones that run in a thread."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._rpc.codec.codec import deserializer_steps, run_deserializer, run_serializer
from orbit_net._rpc.codec.generators.expansion import widest
from orbit_net._rpc.codec.meter import SMALL
from orbit_net._rpc.reading.reading import Reading
from orbit_net.grpcio._common import decode, to_native
from orbit_net.grpcio._context import BaseContext, ThreadContext, _CallEndedError, printed, status_of
from orbit_net.grpcio._cython.cygrpc import EOF, AbortError, InternalError, UsageError
from orbit_net.grpcio._types import StatusCode
from orbit_net.grpcio.aio._base_server import ServicerContext
from orbit_net.grpcio.aio._metadata import Metadata
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.server.call import ServerStream
    from orbit_net.grpcio import _interfaces
    from orbit_net.grpcio._types import Compression

_log: Final = logging.getLogger("orbit_net.server")

_CODES: Final = {code.value[0]: code for code in StatusCode}


def _code_of(code: Any) -> Any:
    """Return the :class:`StatusCode` for a number, which the async API accepts too."""
    return _CODES.get(code, code) if isinstance(code, int) else code


def _checked(metadata: Any) -> tuple[Any, ...]:
    if not (isinstance(metadata, Sequence | Metadata) and all(isinstance(pair, tuple) for pair in metadata)):
        raise TypeError(f"invalid trailing metadata: expected a sequence of pairs, not this {type(metadata).__name__}")
    return tuple(metadata)


def _serialized(response: Any, serializer: Callable[[Any], bytes] | None) -> bytes:
    data = response if serializer is None else run_serializer(serializer, response)
    if isinstance(data, bytes):
        return data
    if data is None or isinstance(data, str):
        return (data or "").encode()
    raise TypeError(f"a serialized response must be bytes, not {type(data).__name__}")


def unexpected(error: BaseException, code: object, method: str) -> tuple[Status, str]:
    """Log the exception of a handler that had set ``code``, and return the status of its call."""
    _log.error("the handler of %s failed", method, exc_info=error)
    status = status_of(code)
    return Status.UNKNOWN if status is Status.OK else status, f"Unexpected {type(error)}: {printed(error)}"


class ClosedError(InternalError):
    """Raised by an operation on a call that was cancelled or has failed. It is not logged."""


class RequestIterator:
    """The requests of a call, for an async handler."""

    def __init__(self, context: AsyncContext) -> None:
        self._context = context

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Any:
        request = await self._context.read()
        if request is EOF:
            raise StopAsyncIteration
        return request


class AsyncContext(BaseContext, ServicerContext[Any, Any]):
    """The context of an async handler."""

    _trailing: Any = ()
    _aborted = _closed = False
    _callbacks: tuple[Callable[[Any], object], ...] = ()
    _deserializer: Callable[[bytes], Any] | None = None
    _serializer: Callable[[Any], bytes] | None = None
    _reading: Reading | None = None
    """A large request whose deserialization has started. A cancelled read leaves it for the next."""
    _deserialized: anyio.Event | None = None
    """Present while a task deserializes that request. Other readers wait for it."""

    def __init__(self, call: ServerStream[Any, Any]) -> None:
        self._call = call

    async def read(self) -> Any:
        """Return the next request, or ``EOF`` after the last and once the call is cancelled."""
        while self._deserialized is not None:
            await self._deserialized.wait()
        if self._aborted:
            raise AbortError("the call was aborted")
        if self._reading is not None:
            return await self._finish_reading(self._reading)
        try:
            data = await self._call.recv_message()
        except GRPCError as error:
            if self._call.cancelled:
                return EOF
            await self._send_status(error.status, error.message)
            raise ClosedError(error.message) from None
        if data is None:
            return EOF
        if self._deserializer is None:
            return data
        if len(data) <= SMALL:
            request = run_serializer(self._deserializer, data)
            memory = self._call._call_state.context.memory
            if len(data) * widest.expansion > memory.notable:
                memory.note_small(self._call._call_state.stream, request, len(data))
            return request
        steps = partial(deserializer_steps, self._deserializer)
        sender = self._call._call_state.sender()
        self._reading = Reading(data, partial(run_deserializer, self._deserializer), sender, steps=steps)
        return await self._finish_reading(self._reading)

    async def _finish_reading(self, reading: Reading) -> Any:
        deserialized = self._deserialized = anyio.Event()
        try:
            return await self._call._call_state.finish_reading(reading, self._call)
        finally:
            self._deserialized = None
            deserialized.set()
            if reading.has_ended:
                self._reading = None

    async def write(self, message: Any) -> None:
        """Send a response. Waits while the client is slow to read."""
        self._check_open()
        compress, self._compress_next = self._compress_next, True
        try:
            await self._send_message(_serialized(message, self._serializer), compress)
        except GRPCError as error:
            await self._send_status(error.status, error.message)
            raise ClosedError(error.message) from None

    def _check_open(self) -> None:
        if self._aborted:
            raise AbortError("the call was aborted")
        if self._call._call_state.finished:
            raise ClosedError("the call has ended")

    async def send_initial_metadata(self, initial_metadata: Any) -> None:
        """Send the response headers now. Raises :class:`UsageError` if they were already sent."""
        self._check_open()
        if self._call.headers_sent:
            raise UsageError("the initial metadata was already sent")
        await self._send_headers(to_native(initial_metadata))

    async def abort(self, code: StatusCode, details: str = "", trailing_metadata: Any = ()) -> NoReturn:
        """Send the status now, and raise :class:`AbortError`. Catching that does not undo the abort."""
        if self._aborted:
            raise UsageError("abort() was already called")
        if trailing_metadata != ():
            self._trailing = _checked(trailing_metadata or ())
        self._details = decode(details) or self._details
        self._code, self._aborted = _code_of(code), True
        status = status_of(self._code)
        await self._send_status(Status.UNKNOWN if status is Status.OK else status, self._details)
        raise AbortError("the call was aborted")

    async def abort_with_status(self, status: _interfaces.Status) -> NoReturn:
        """Send ``status`` now, and raise :class:`AbortError`."""
        await self.abort(status.code, status.details, status.trailing_metadata)

    def set_code(self, code: StatusCode) -> None:
        """Set the status code with which the call will end."""
        self._code = _code_of(code)

    def set_compression(self, compression: Compression) -> None:
        """Set the compression of the responses. Raises :class:`RuntimeError` once the headers are sent."""
        if self._call.headers_sent:
            raise RuntimeError("cannot set the compression: the initial metadata was already sent")
        self._compression = compression

    def details(self) -> str:
        """Return the status message set so far."""
        return self._details or ""

    def set_trailing_metadata(self, trailing_metadata: Any) -> None:
        """Set the metadata of the trailers. Raises :class:`TypeError` unless it is a sequence of pairs."""
        self._trailing = _checked(trailing_metadata)

    def trailing_metadata(self) -> Any:
        """Return the trailing metadata set so far."""
        return self._trailing

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None without one."""
        deadline = self._call.deadline
        return None if deadline is None else deadline.time_remaining()

    def add_done_callback(self, callback: Callable[[Any], object]) -> None:
        """Call ``callback(context)`` on the event loop when the handler has ended. One that raises skips the rest."""
        self._callbacks = (*self._callbacks, callback)

    def cancelled(self) -> bool:
        """Return whether the call was cancelled, or its deadline has expired."""
        return self._call.cancelled

    def done(self) -> bool:
        """Return whether the call has ended."""
        return self._closed or self._call._call_state.finished

    def _run_callbacks(self) -> None:
        callbacks, self._callbacks = self._callbacks, ()
        for callback in callbacks:
            callback(self)


class MigrationContext(ThreadContext):
    """The context of a plain handler of an async server. It reports errors as an async handler's does."""

    def time_remaining(self) -> float | None:
        """Return the seconds until the deadline, or None without one."""
        return None if self._thread.deadline is None else super().time_remaining()

    def set_code(self, code: StatusCode) -> None:
        """Set the status code with which the call will end."""
        self._code = _code_of(code)

    def abort(self, code: StatusCode, details: str = "", trailing_metadata: Any = ()) -> NoReturn:
        """End the call now, and raise :class:`AbortError`. Catching that does not undo the abort."""
        if trailing_metadata != ():
            self._trailing = _checked(trailing_metadata or ())
        self._code, self._details, self._aborted = _code_of(code), decode(details) or self._details, True
        self._end(self._error(Status.UNKNOWN, ""))
        raise AbortError("the call was aborted")

    def _is_non_blocking(self, flag: object) -> bool:
        return bool(flag) and not callable(flag)  # grpcio's async server gives a mock no callback

    def _failure(self, error: BaseException, _: str) -> tuple[Status, str | None]:
        if isinstance(error, AbortError | _CallEndedError):
            return self._error(Status.UNKNOWN, "")
        return unexpected(error, self._code, self._call.method)

    def _deserialize(self, data: bytes, deserializer: Callable[[bytes], Any] | None) -> Any:
        return data if deserializer is None else run_serializer(deserializer, data)

    def _serialize(self, response: Any, serializer: Callable[[Any], bytes] | None) -> bytes:
        return _serialized(response, serializer)

    def _respond(self, response: Any, serializer: Callable[[Any], bytes] | None) -> object:
        return super()._respond(response, serializer) if status_of(self._code) is Status.OK else self._outcome()
