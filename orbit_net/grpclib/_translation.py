"""Translates the failures of a client call into grpclib's exceptions, for code that runs through ``install()``.

orbit_net reports every failure as a status, from the first operation that meets it. grpclib has a class for each
source, and programs decide by that class whether a request may be repeated:

================================== ========================== ================================================
Failure                            Exception                  Raised
================================== ========================== ================================================
no connection                      the system's ``OSError``   by the first send
connection lost or closed          ``StreamTerminatedError``  by each operation, but not by a later exit
stream reset                       ``StreamTerminatedError``  by each operation, and by the exit
deadline                           ``TimeoutError``           by each operation, and by the exit
status without response headers    ``GRPCError``              by the first receive
status after response headers      ``GRPCError``              by ``recv_trailing_metadata()``, or else the exit
================================== ========================== ================================================

A server that fails a call before the request has ended also resets the stream (RFC 9113 §8.1). grpclib then raises the
reset inside the block, and the exit replaces it with the status.

grpclib's ``cancel()`` fails on a call that has already ended, and its exit then raises as without it. Here it returns.

Stubs that use a call without ``async with`` have no exit, so they get a status immediately.
"""
# ruff: noqa: SLF001 - the source of a failure is not part of a call's public API

from __future__ import annotations

import errno
import ssl
from copy import copy
from typing import TYPE_CHECKING, Any, Final, Self

import grpclib.client
from grpclib.const import Status
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from h2.errors import ErrorCodes

from orbit_net._base.status_codes import STATUS_BY_TEXT
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.lifecycle import _ABORTED
from orbit_net._rpc.client.response import outcome_of
from orbit_net._rpc.client.retry.attempt_timeout import is_reached
from orbit_net._rpc.client.stream import http_head_of
from orbit_net._rpc.http2.non_grpc_body import http_fault
from orbit_net._rpc.transport.stream import Failure
from orbit_net.errors import (
    CodecError,
    ConnectError,
    LocalProtocolError,
    MessageTypeError,
    NetworkError,
    OrbitError,
    RemoteProtocolError,
    RpcError,
)
from orbit_net.grpclib._connecting import system_error

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
    from types import TracebackType

    from orbit_net._rpc.client.stream import AttemptStream
    from orbit_net.client import ClientStream

__all__ = ["DeferredStream", "TranslatedStream", "connect_error"]

_DEADLINE: Final = "Deadline exceeded"
_UNREACHABLE: Final = frozenset({errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ETIMEDOUT})
"""The errors of a TCP connection attempt that asyncio reports as "Connect call failed"."""


class TranslatedStream(grpclib.client.Stream[Any, Any]):
    """A native call that fails as grpclib's stream does. ``address`` is the server's, or None for a Unix socket."""

    _is_in_block = False
    _has_raised_status = False
    _at_exit: BaseException | None = None
    """The error for the exit of the block. The native call considers it delivered."""

    def __init__(self, native: ClientStream[Any, Any], address: tuple[str, int] | None) -> None:
        self._native = native
        self._address = address

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_native"), name)

    # The base class has defaults for these, which __getattr__ would not replace.
    initial_metadata: Any = property(lambda self: self._native.initial_metadata)
    trailing_metadata: Any = property(lambda self: self._native.trailing_metadata)
    peer: Any = property(lambda self: self._native.peer)
    batch_writes: Any = property(
        lambda self: self._native.batch_writes, lambda self, value: setattr(self._native, "batch_writes", value)
    )
    _send_request_done: Any = property(lambda self: self._native._requested)
    _end_done: Any = property(lambda self: self._native._call.replay.ended)

    # --- where errors are raised ---

    async def send_request(self, *, end: bool = False) -> None:
        """Send the request headers."""
        await self._run(self._native.send_request(end=end))

    async def send_message(self, message: Any, *, end: bool = False) -> None:
        """Send one request message."""
        try:  # hot path: _run() would add a coroutine
            await self._native.send_message(message, end=end)
        except OrbitError as error:
            raise self._raised_now(error) from error.__cause__

    async def end(self) -> None:
        """End the request stream."""
        await self._run(self._native.end())

    async def reply_to(self, messages: Any) -> Any:
        """Run a whole client-streaming call, for betterproto's stubs and our own."""
        return await self._run(self._native.reply_to(messages))

    async def recv_initial_metadata(self) -> None:
        """Wait for the response headers."""
        if not self._native._requested:
            self._require_sender()
        await self._receive_metadata(self._native.recv_initial_metadata())

    async def recv_message(self) -> Any:
        """Return the next response message, or None after the last, whatever status follows it."""
        if not self._native._requested:
            self._require_sender()
        try:
            return await self._native.recv_message()
        except OrbitError as error:
            stream = self._answered_stream(error)
            if stream is not None and self._is_in_block:
                if self._has_raised_status or _is_ok(stream):
                    return None
                if self._end_done and stream.headers is not None and _not_grpc(stream) is None:
                    self._at_exit = self._translated(error)
                    return None
            raise self._raised_now(error) from error.__cause__

    async def recv_trailing_metadata(self) -> None:
        """Wait for the trailers, and raise their status unless it is OK."""
        if not self._native._requested:
            self._require_sender()
        await self._receive_metadata(self._native.recv_trailing_metadata())

    def _require_sender(self) -> None:
        """Reject a receive before any send. The native call would send the headers, and might then wait for ever."""
        if self._native._sender is None:
            raise ProtocolError("Request was not sent yet")

    async def _receive_metadata(self, operation: Awaitable[None]) -> None:
        try:
            await operation
        except OrbitError as error:
            stream = self._answered_stream(error)
            if stream is None or not (self._has_raised_status or _is_ok(stream)):
                raise self._raised_now(error) from error.__cause__

    async def cancel(self) -> None:
        """Cancel the call. The exit then raises nothing, but does raise the error of an earlier end."""
        native = self._native
        if self._is_in_block and self._has_failed():
            native._context.timers.check_home("a call")
            return
        self._cancel_done = True
        await native.cancel()

    def _has_failed(self) -> bool:
        """Return whether the call has ended with an error. After OK, only a cancellation makes its senders fail."""
        call = self._native._call
        if call.failure is None and call.stream is not None and self._native.answered:
            return not _is_ok(call.stream)
        return call.ended

    def __aiter__(self) -> Self:
        aiter(self._native)
        return self

    async def __aenter__(self) -> Self:
        call = self._native._call
        if call.deadline is not None and call.deadline <= call._timers.now():
            self._native.close()
            raise TimeoutError(_DEADLINE)
        self._is_in_block = call.owned = True
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        stream = self._native._call.stream
        if stream is not None and stream.failure is not None and _is_disconnection(stream.failure):
            self._native.close()
            return
        try:
            await self._native.__aexit__(kind, error, trace)
            if self._at_exit is not None:
                replaces_reset = isinstance(error, StreamTerminatedError) and isinstance(self._at_exit, GRPCError)
                if error is None or replaces_reset:
                    raise self._at_exit
        except OrbitError as failure:
            stream = self._answered_stream(failure)
            if stream is None or not _is_ok(stream):
                raise self._translated(failure) from failure.__cause__
        finally:
            self._at_exit = None  # its traceback refers to this object

    async def _run(self, operation: Awaitable[Any]) -> Any:
        try:
            return await operation
        except OrbitError as error:
            raise self._raised_now(error) from error.__cause__

    def _raised_now(self, error: OrbitError) -> BaseException:
        """Return the exception for an operation, and record the one for the exit."""
        translated = self._translated(error)
        if translated is error or not self._is_in_block or self._cancel_done or self._native._call.stream is None:
            return translated
        if isinstance(translated, (TimeoutError, StreamTerminatedError)):
            self._at_exit = translated
        elif self._answered_stream(error) is not None:
            if not self._end_done:
                self._at_exit = translated
                return _reset(ErrorCodes.NO_ERROR)
            self._at_exit = None
            self._has_raised_status = True
        return translated

    def _answered_stream(self, error: OrbitError) -> AttemptStream | None:
        """Return the call's stream if ``error`` is the status with which the server ended it in time."""
        call = self._native._call
        if isinstance(error, RpcError) and call.ended and call.failure is None and not self._is_timeout(error):
            return call.stream
        return None

    # --- which errors are raised ---

    def _is_timeout(self, error: RpcError) -> bool:
        # The server enforces the same deadline, and its status may overtake our timer.
        deadline = self._native._call.deadline
        return error.status is Status.DEADLINE_EXCEEDED and deadline is not None and is_reached(deadline)

    def _translated(self, error: OrbitError) -> BaseException:
        """Return grpclib's exception for ``error``, or ``error`` itself if the program's own code has raised it."""
        call = self._native._call
        if not isinstance(error, RpcError):
            return _local_error(error)
        if call.stream is None and call.ended and isinstance(error.__cause__, NetworkError):
            return self._connect_error(error.__cause__)
        if call.failure is _ABORTED or not call.ended:
            return error
        if self._is_timeout(error):
            return TimeoutError(_DEADLINE)
        if isinstance(error.__cause__, CodecError):
            return _local_error(error.__cause__)
        return self._response_error(error)

    def _response_error(self, error: RpcError) -> Exception:
        call = self._native._call
        failure = call.failure
        if (text := _not_grpc(call.stream)) is not None:
            return GRPCError(error.status, text)
        if failure is None:
            return GRPCError(error.status, _invalid_status(call.stream) or error.message, error.details)
        if failure.error_code is not None:
            return _reset(failure.error_code)
        if failure.status in (Status.UNAVAILABLE, Status.INTERNAL, Status.CANCELLED):
            return StreamTerminatedError(self._termination(failure))
        return GRPCError(error.status, error.message)  # a limit or a check that grpclib lacks

    def _termination(self, failure: Failure) -> str:
        connection = getattr(self._native._call.stream, "connection", None)
        if connection is None or failure.status is Status.CANCELLED:
            return "Connection closed"
        if failure.status is Status.INTERNAL and connection.error is None:
            return "Protocol error"
        # grpclib overwrites the reason when its transport has closed. Only with TLS does a waiting call run earlier.
        if self._native.secure:
            if self._is_channel_closed():
                return "Connection closed"
            if connection.counters.goaway is not None:
                return f"Received GOAWAY frame, closing connection; error_code: {connection.counters.goaway:d}"
            if isinstance(connection.error, RemoteProtocolError):
                return "Protocol error"
        return "Connection lost"

    def _is_channel_closed(self) -> bool:
        return getattr(self._native._context.transport, "state", None) is Connectivity.SHUTDOWN

    def _connect_error(self, error: NetworkError) -> Exception:
        if self._is_channel_closed() and not isinstance(error, ConnectError):
            return StreamTerminatedError("Connection closed")
        return connect_error(error, self._address)


class DeferredStream(TranslatedStream):
    """A call that was requested outside an event loop. Its first operation gets the native call from ``create()``."""

    def __init__(self, create: Callable[[], ClientStream[Any, Any]], address: tuple[str, int] | None) -> None:
        self._create = create
        self._address = address

    def __getattr__(self, name: str) -> Any:
        if name == "_native":
            self._native = object.__getattribute__(self, "_create")()
            return self._native
        return getattr(self._native, name)


def connect_error(error: Exception, address: tuple[str, int] | None) -> Exception:
    """Return what asyncio, and so grpclib, raises for a failed attempt to connect to ``address``."""
    found = system_error(error)
    for cause in _causes(error):
        if isinstance(cause, ConnectError):
            # grpclib does not wait for the server's SETTINGS, so a failure at that stage is one of an open call.
            if cause._was_accepted:
                return StreamTerminatedError("Connection lost")
            if cause._system_error is not None:
                found = copy(cause._system_error)
    if isinstance(found, OrbitError):
        return ConnectionError(str(found))
    if isinstance(found, ssl.SSLEOFError):
        return ConnectionResetError()
    if isinstance(found, OSError) and found.errno in _UNREACHABLE and address is not None:
        return OSError(found.errno, f"Connect call failed {address}")
    return found


def _reset(error_code: int) -> StreamTerminatedError:
    return StreamTerminatedError(f"Stream reset by remote party, error_code: {error_code:d}")


def _is_disconnection(failure: Failure) -> bool:
    """Return whether the connection has ended under an attempt that will not be repeated."""
    return type(failure) is Failure and failure.status is Status.UNAVAILABLE and not failure.unprocessed


def _is_ok(stream: AttemptStream) -> bool:
    """Return whether the server has sent OK. Only the native call rejects a unary response without a message."""
    return outcome_of(stream.trailers, stream.headers).status is Status.OK


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__


def _local_error(error: OrbitError) -> BaseException:
    """Return grpclib's exception for a wrong use of a call, or the message class's own for a failure of the codec."""
    if type(error) is LocalProtocolError:
        return ProtocolError(str(error))
    if isinstance(error, MessageTypeError):
        return TypeError(str(error))
    if isinstance(error, CodecError):
        for cause in _causes(error):
            if not isinstance(cause, OrbitError):
                return copy(cause)  # the original as its own effect would be a cycle of causes
    return error


def _not_grpc(stream: AttemptStream | None) -> str | None:
    """Return grpclib's text for a response that is not gRPC, such as a proxy's error page."""
    head = http_head_of(stream)
    if head is None or http_fault(head) is None or head.get(b"grpc-status") is not None:
        return None
    status = head.pseudo[b":status"].decode("latin-1")
    if status != "200":
        return f"Received :status = {status!r}"
    content_type = head.get(b"content-type")
    if content_type is None:
        return "Missing content-type header"
    return f"Invalid content-type: {content_type.decode('latin-1')!r}"


def _invalid_status(stream: AttemptStream | None) -> str | None:
    """Return grpclib's text for a response that has ended without a valid ``grpc-status``."""
    status = None if stream is None or stream.trailers is None else stream.trailers.get(b"grpc-status")
    if status is None:
        return "Missing grpc-status header"
    return None if status in STATUS_BY_TEXT else f"Invalid grpc-status: {status.decode('latin-1')!r}"
