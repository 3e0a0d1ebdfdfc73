"""Runs one orbit_net call on behalf of a grpcio call object, for both the blocking and the aio client.

A grpcio call runs by itself once it is created. The *native* call behind it, which is orbit_net's own, advances only
when it is awaited. An :class:`Exchange` bridges the two: :meth:`Exchange.run` awaits the native call on the event loop,
and publishes its progress in attributes that any thread may read.

This module handles messages only as bytes, because the serializers run in the application's thread or task.

A handler that is marked ``experimental_non_blocking`` sends its responses by calling a callback. In the event loop's
thread, that callback cannot wait for a slow client, so the responses pile up. The call ends with RESOURCE_EXHAUSTED
once over 64 MiB are buffered.
"""

from __future__ import annotations

import logging
from collections import deque
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._base.aio.backend import LoneSignal
from orbit_net._base.aio.user_errors import is_from_signal_handler
from orbit_net._rpc.client.config.method_table import RawPath
from orbit_net._rpc.client.retry.attempt_timeout import DEADLINE_MESSAGE
from orbit_net._rpc.codec.codec import deserializer_steps, run_deserializer, run_serializer
from orbit_net._rpc.codec.meter import SMALL
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.client import RawMetadata, detached
from orbit_net.errors import MetadataError, OrbitError, RpcError
from orbit_net.grpcio._common import CODE_OF, ENCODING_OF, decode, to_native
from orbit_net.grpcio._credentials import providers_of
from orbit_net.grpcio._types import StatusCode

if TYPE_CHECKING:
    from collections.abc import AsyncIterable, Iterable

    from grpclib.const import Cardinality

    from orbit_net._rpc.codec.steps import Steps
    from orbit_net.client import Channel, ClientStream
    from orbit_net.grpcio._types import CallCredentials
    from orbit_net.grpcio._typing import DeserializingFunction, SerializingFunction

_log = logging.getLogger("orbit_net.grpcio")

_BATCH: Final = 64
"""The most responses handed over at a time. Only those already received count, so flow control bounds their size."""


class Payload:
    """A serialized message with the interface of a protobuf class, so that a native channel's codec passes it on."""

    _is_grpcio = True  # see CallRecord.is_grpcio

    __slots__ = ("data",)

    def __init__(self, data: bytes) -> None:
        self.data = data

    def __bytes__(self) -> bytes:
        return self.data

    SerializeToString = __bytes__
    FromString = bytes


class Ending(NamedTuple):
    """The final status of a call. ``cause`` is a fuller text than ``details``, if there is one."""

    code: StatusCode
    details: str
    cause: str | None = None

    @property
    def debug(self) -> str:
        return "" if self.code is StatusCode.OK else f"{self.code.name}:{self.cause or self.details}"


# Programs and grpcio's tests compare these texts.
OK: Final = Ending(StatusCode.OK, "")
CANCELLED: Final = Ending(StatusCode.CANCELLED, "Locally cancelled by application!")
UNSERIALIZABLE: Final = Ending(StatusCode.INTERNAL, "Exception serializing request!")
UNDESERIALIZABLE: Final = Ending(StatusCode.INTERNAL, "Exception deserializing response!")


class Method:
    """The base class of multi-callables: a method of a channel, with its serializers."""

    _cardinality: Cardinality

    def __init__(
        self,
        channel: Any,
        method: str | bytes,
        request_serializer: SerializingFunction | None,
        response_deserializer: DeserializingFunction | None,
    ) -> None:
        self._channel = channel
        self._path = RawPath(decode(method))
        self._method = self._path.encode()
        self._request_serializer = request_serializer
        self._response_deserializer = response_deserializer

    def _serialize(self, request: Any) -> Payload | None:
        """Return the serialized request, or None if the serializer fails. Raises TypeError unless it is bytes."""
        if self._request_serializer is None and type(request) is bytes:
            return Payload(request)
        try:
            data = request if self._request_serializer is None else run_serializer(self._request_serializer, request)
        except Exception as error:  # from application code
            if is_from_signal_handler(error):
                raise
            _log.exception("failed to serialize a request of %s", self._path)
            return None
        if isinstance(data, bytes):
            return Payload(data)
        if data is None:
            return None
        raise TypeError(f"a serialized request must be bytes, not {type(data).__name__}")

    def _deserialize(self, data: bytes) -> Any:
        """Return the response, or None if the deserializer fails."""
        if self._response_deserializer is None:
            return data
        try:
            run = run_serializer if len(data) <= SMALL else run_deserializer
            return run(self._response_deserializer, data)
        except Exception as error:  # noqa: BLE001 - from application code
            self._report_invalid_response(error)
            return None

    def _deserialize_steps(self, data: bytes) -> Steps:
        """Like :meth:`_deserialize`, in steps."""
        if self._response_deserializer is None:
            return data
        try:
            return (yield from deserializer_steps(self._response_deserializer, data))
        except Exception as error:  # noqa: BLE001 - from application code
            self._report_invalid_response(error)
            return None

    def _report_invalid_response(self, error: Exception) -> None:
        if is_from_signal_handler(error):
            raise error
        _log.error("failed to deserialize a response of %s", self._path, exc_info=error)


class Exchange:
    """One call. Subclasses wake their waiters in :meth:`changed`, and release the native call in :meth:`stop`.

    Attributes:
        request: The only request, if the method has one.
        requests: The stream of requests. None for a call whose requests are written one by one.
        opened: Whether the request headers were sent.
        answered: Whether the response headers have arrived.
        response: The only response, once it has arrived.
        responses: The unread responses of a stream. The status is withheld until they are read.
        ending: The final status.
    """

    # Class-level defaults: assigning them for each call is a measurable cost.
    stream: ClientStream[Payload, Any] | None = None
    request: Payload | None = None
    requests: AsyncIterable[Payload] | None = None
    opened = False
    answered = False
    response: bytes | None = None
    ending: Ending | None = None
    deadline: float | None = None
    _page_headers: RawMetadata | None = None  # of a response that is not gRPC, such as a gateway's 429

    def __init__(
        self,
        method: Method,
        timeout: float | None,
        metadata: Iterable[Any] | None,
        credentials: CallCredentials | None,
        wait_for_ready: bool | None,
        compression: int | None,
    ) -> None:
        self.method = method
        self._endings: list[Ending] = []
        options: dict[str, Any] = {}
        self._options = options
        self._streaming: bool = method._cardinality._value_[1]
        if self._streaming:
            self.responses: deque[bytes] = deque()
            self.wakeup = LoneSignal()
        if timeout is not None:
            self.deadline = monotonic() + timeout
        if wait_for_ready is not None:
            options["wait_for_ready"] = bool(wait_for_ready)
        if credentials is not None:
            options["credentials"] = providers_of(credentials).native(local=method._channel._local)
        if compression is not None:
            if compression not in ENCODING_OF:
                raise ValueError(f"compression must be a member of grpc.Compression, not {compression!r}")
            options["compression"] = ENCODING_OF[compression]
        if metadata is not None:
            try:
                options["metadata"] = to_native(metadata)
            except MetadataError as error:
                self.ending = Ending(StatusCode.INTERNAL, f"Invalid metadata: {error}")

    # --- any thread ------------------------------------------------------------------------------

    def changed(self) -> None:
        """Wake whatever waits for an attribute to change."""
        raise NotImplementedError

    def stop(self) -> None:
        """Have :meth:`release` called on the event loop."""
        raise NotImplementedError

    def end(self, ending: Ending) -> bool:
        """Set the final status, unless there is one. Takes no lock, since a signal handler may cancel a call."""
        if self.ending is not None:
            return False
        self._endings.append(ending)
        self.ending = self._endings[0]
        self.changed()
        return self.ending is ending

    def abort(self, ending: Ending = CANCELLED) -> bool:
        """End the call from this side. Return False if it has already ended."""
        if not self.end(ending):
            return False
        self.stop()
        return True

    def reject_response(self) -> None:
        """Fail the call because a response cannot be deserialized, even if the server has ended it with OK."""
        if not self.abort(UNDESERIALIZABLE):
            self.ending = UNDESERIALIZABLE

    def readable(self) -> bool:
        """Whether a response of the stream is ready for the application."""
        return bool(self.responses) and self.ending is not CANCELLED and self.ending is not UNDESERIALIZABLE

    def time_remaining(self) -> float | None:
        return None if self.deadline is None else max(self.deadline - monotonic(), 0)

    def initial_metadata(self) -> RawMetadata | None:
        metadata = None if self.stream is None else self.stream.raw_initial_metadata
        return self._page_headers if metadata is None else metadata

    def trailing_metadata(self) -> RawMetadata | None:
        return None if self.stream is None else self.stream.raw_trailing_metadata

    # --- on the event loop -----------------------------------------------------------------------

    def native_channel(self) -> Channel:
        """Return the open native channel."""
        raise NotImplementedError

    def create_stream(self, channel: Channel) -> ClientStream[Payload, Any]:
        if inherited_deadline.get() is not None:  # grpcio's calls do not inherit a handler's deadline
            with detached():
                return self.create_stream(channel)
        if self.deadline is not None:
            self._options["timeout"] = self.deadline - monotonic()
        method = self.method
        self.stream = stream = channel.request(method._path, method._cardinality, Payload, Payload, **self._options)
        stream._call.owned = True
        return stream

    async def run(self, interrupted: Ending = CANCELLED) -> None:
        """Run the call to its end. Raises nothing but a cancellation, which ends the call as ``interrupted``."""
        if self.ending is not None:
            return
        ending, stream = interrupted, self.stream
        try:
            if stream is None:
                stream = self.create_stream(self.native_channel())
            if not self.opened:
                await self._open(stream)
            await stream.recv_initial_metadata()
            self.answered = True
            self.changed()
            if self._streaming:
                await self._receive_all(stream)
            else:
                self.response = await stream.recv_message()
                await stream.recv_message()  # None, or it raises the status
            message = stream.status_message
            ending = Ending(StatusCode.OK, message) if message else OK
        except Exception as error:  # noqa: BLE001 - it becomes the call's status
            ending = self.ending_of(error)
        finally:
            if stream is not None:
                stream.close()
            self.request = self.requests = None
            self.end(ending)

    async def _open(self, stream: ClientStream[Payload, Any]) -> None:
        if self.request is not None:
            await stream.send_message(self.request, end=True)
        else:
            await stream.send_request()
            if self.requests is not None:
                stream.start_sender(self.requests)
        self.opened = True
        self.changed()

    async def _receive_all(self, stream: ClientStream[Payload, Any]) -> None:
        responses = self.responses
        while (data := await stream.recv_message()) is not None:
            responses.append(data)
            if stream.arrived and len(responses) < _BATCH:
                continue
            self.changed()
            # Backpressure. The reader wakes this task when it takes the last response, and the stream when it fails.
            while responses and stream.status is None:
                stream.watch(self.wakeup)
                try:
                    await self.wakeup.wait()
                finally:
                    stream.watch(None)

    def release(self) -> None:
        """Cancel the native call, which makes :meth:`run` return."""
        if self.stream is not None:
            self.stream.close()
            if self._streaming:
                self.wakeup.set()

    def ending_of(self, error: Exception) -> Ending:
        if self.ending is not None:  # the error only follows from that
            return self.ending
        if not isinstance(error, RpcError):
            if not isinstance(error, OrbitError):
                _log.error("a call of %s failed", self.method._path, exc_info=error)
            return Ending(StatusCode.INTERNAL, f"{type(error).__name__}: {error}")
        if error.http_headers and self.initial_metadata() is None:
            fields = [(name.encode(), value.encode()) for name, value in error.http_headers.items()]
            self._page_headers = RawMetadata.received(fields)
        code, message = CODE_OF[error.status], error.message or ""
        if code is StatusCode.DEADLINE_EXCEEDED and message.partition(";")[0] == DEADLINE_MESSAGE:
            return Ending(code, "Deadline Exceeded", message)
        failure = None if self.stream is None else self.stream._call.failure
        if failure is not None and failure.error_code is not None:
            # grpcio's words. The clients of Spanner and BigQuery resume a stream only if they find them.
            message += f" (Received RST_STREAM with error code {failure.error_code:d})"
        return Ending(code, message)
