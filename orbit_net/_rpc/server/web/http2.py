"""Presents an HTTP/2 stream as an :class:`.exchange.Exchange`: one HTTP request and its response.

The connection passes the request body on as plain bytes, and does not split it into gRPC messages.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from h2.errors import ErrorCodes

from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.http2.deframer import RawBody
from orbit_net._rpc.server.response import NO_FIELDS
from orbit_net._rpc.server.web.exchange import Exchange, request_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.stream import ConnectionStream
    from orbit_net._rpc.transport.timers import Timers


_LINGER: Final = 1.0
"""Seconds after an early response until the rest of the request is stopped with a reset (RFC 9113 §8.1).

Some versions of curl discard the response if the reset arrives with it.
"""


class Http2Exchange(Exchange):
    """A request on an HTTP/2 connection. :meth:`start` raises :class:`LocalProtocolError` for oversized headers."""

    has_trailers = True

    def __init__(self, stream: ConnectionStream, timers: Timers) -> None:
        block, connection = stream.headers, stream.connection
        assert block is not None
        # Equal header blocks are the same object while the HPACK table is unchanged, so most calls skip the parsing.
        if block.metadata is None:
            block.metadata = request_of(block)
        self.request = block.metadata
        # A proxy sends the requests of many users on one connection, so none inherits its identity.
        peer = connection.peer
        self.peer = peer if peer.identity is None else replace(peer, identity=None)
        self.writer = connection.writer
        self.attributes = connection.attributes
        self._stream = stream
        self._connection = connection
        self._timers = timers
        stream.on_failure = self._failed

    def _failed(self) -> None:
        self.failure = self._stream.failure
        if self.on_failure is not None:
            self.on_failure()

    @property
    def open_streams(self) -> int:
        return self._connection.open_streams

    @property
    def complete(self) -> bool:
        return self._stream.ended

    @property
    def buffered(self) -> int:
        return sum(map(len, self._stream.inbox))

    def discard(self) -> None:
        self._stream.discard_input()

    def take(self) -> bytes:
        stream = self._stream
        data = b"".join(stream.inbox)
        stream.inbox.clear()
        if data and self._connection.wire.return_credit(stream.id, len(data)):
            self._connection.wake_writer()
        return data

    async def arrival(self) -> None:
        await self._stream.arrival()

    @property
    def writable(self) -> bool:
        return self._stream.writable and not self._connection.closed

    def start(self, template: HeaderTemplate, extra: Sequence[Field]) -> None:
        if self.writable:
            self._stream.send_headers(template, extra)

    def write(self, data: bytes) -> bool:
        if not self.writable:
            return True
        has_room = self._connection.wire.send_body(self._stream.id, data)
        self._connection.wake_writer()
        return has_room

    def write_now(self, size: int) -> None:
        self._connection.writer.write_message(self._stream.id, size, stopwatch.now())

    def end(self, trailers: Sequence[Field] = ()) -> None:
        if not self.writable:
            return
        if trailers:
            self._stream.send_trailers(NO_FIELDS, trailers)
        else:
            self._stream.send_end()

    def respond(self, template: HeaderTemplate, extra: Sequence[Field], body: bytes | None) -> None:
        stream, wire = self._stream, self._connection.wire
        if not stream.writable:
            return
        wire.send_headers(
            stream.id, template, extra if body is None else [*extra, (b"content-length", b"%d" % len(body))]
        )
        if body and self.request.method != b"HEAD":
            wire.send_body(stream.id, body)
        if not stream.ended and isinstance(deframer := wire.streams[stream.id].deframer, RawBody):
            deframer.lingers = True
            self._timers.add(self._timers.now() + _LINGER, self)
        stream.send_end()

    def expire(self) -> None:
        """Stop a request that has not ended since its response."""
        connection = self._connection
        state = connection.wire.streams.get(self._stream.id)
        if state is not None and isinstance(state.deframer, RawBody):
            state.deframer.lingers = False
            if state.tail is None:  # otherwise the reset follows the end of the response
                connection.wire.reset_stream(state.id, ErrorCodes.NO_ERROR)
        if not connection.closed:
            connection.flush()

    async def room(self) -> None:
        await self._stream.room()

    @property
    def max_header_list(self) -> int | None:
        return self._stream.max_header_list

    @property
    def queued(self) -> int:
        return self._stream.queued_bytes

    def count_refusal(self, *, unserved: bool = False) -> None:
        self._stream.count_refusal(unserved=unserved)

    def reset(self, error_code: int) -> None:
        self._stream.reset(error_code)

    def release(self) -> None:
        self.on_failure = self._stream.on_failure = None
        self._stream.release()
