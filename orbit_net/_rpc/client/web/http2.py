"""Carries a client's gRPC-Web and Connect calls over an HTTP/2 connection.

The connection passes each response body on as plain bytes, and does not split it into gRPC messages.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from h2.errors import ErrorCodes

from orbit_net._rpc.client.response import CLOSED
from orbit_net._rpc.client.web.connection import WebConnection, unsent
from orbit_net._rpc.transport.freeze import is_catching_up
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.web.stream import WebClientStream
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.stream import ConnectionStream


class Http2Client(WebConnection):
    """Mirrors the state of an HTTP/2 connection, whose keepalive, idle timeout and GOAWAY handling apply."""

    is_pool = False

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection.peer, connection.capacity)
        self.attributes = connection.attributes
        self._connection = connection
        connection.wire.keep_bodies(bool)
        connection.on_change = self._on_change

    def _on_change(self) -> None:
        inner = self._connection
        self.capacity, self.error, self.going_away = inner.capacity, inner.error, inner.going_away
        if inner.pinged_too_often:
            self.pinged_too_often, inner.pinged_too_often = True, False
        self._notify()

    @property
    def usable(self) -> bool:
        return self.lives and self._connection.usable

    @property
    def ready(self) -> bool:
        return self.lives and self._connection.ready

    @property
    def can_open(self) -> bool:
        return super().can_open and self._connection.can_open

    @property
    def _is_catching_up(self) -> bool:
        return is_catching_up(self._connection)

    async def _serve(self) -> None:
        await self._connection.run()

    def close(self, message: str = "the connection was closed") -> None:
        if self._connection.lives:
            self._connection.close(message)
        super().close(message)

    def request(
        self, stream: WebClientStream, template: HeaderTemplate, extra: Sequence[Field], body: bytes | None
    ) -> _Exchange | None:
        if not self._connection.can_open:
            stream.fail(unsent("the connection accepts no new streams"))
            return None
        exchange = _Exchange(self._connection.open_stream(template, extra, more=body is not None), stream)
        if body is not None:
            exchange.write(body, end=True)
        return exchange


class _Exchange:
    """Passes on what arrives at once, and withholds its flow-control credit while the stream is full."""

    def __init__(self, raw: ConnectionStream, stream: WebClientStream) -> None:
        self._raw = raw
        self._stream = stream
        self._has_head = False
        self._credit = 0
        self._missing: int | None = None
        """Bytes of the body that are due according to its content-length."""
        raw.watch(self)
        raw.connection.wire.expect_message(raw.id)

    def set(self) -> None:
        raw, stream = self._raw, self._stream
        if not self._has_head and (head := raw.headers or raw.trailers) is not None:
            self._has_head, self._missing = True, head.content_length
            stream.on_head(head)
        while raw.inbox:
            data = raw.inbox.popleft()
            self._credit += len(data)
            if self._missing is not None:
                self._missing -= len(data)
            stream.on_body(data)
        if raw.failure is not None:
            # A body that exceeds its content-length is a protocol error (INTERNAL), and never complete.
            if self._missing == 0 and (raw.failure.error_code is not None or raw.failure.status is Status.UNAVAILABLE):
                stream.end_early()
            stream.fail(raw.failure)
        elif raw.ended:
            stream.on_end()
        else:
            if self._missing == 0 and not stream.done:
                stream.connection.expect_end(stream)
            if not stream.full:
                self.resume()

    def resume(self) -> None:
        raw, credit, self._credit = self._raw, self._credit, 0
        wire = raw.connection.wire
        if wire.return_credit(raw.id, credit) | wire.expect_message(raw.id):
            raw.connection.wake_writer()

    @property
    def queued(self) -> int:
        return self._raw.queued_bytes

    def write(self, data: bytes, *, end: bool) -> bool:
        raw = self._raw
        if not raw.writable:
            return True
        has_room = raw.connection.wire.send_body(raw.id, data)
        if end:
            raw.connection.wire.send_end(raw.id)
        raw.connection.wake_writer()
        return has_room

    def write_now(self, size: int) -> bool:
        return self._raw.write_now(size)

    async def room(self) -> None:
        await self._raw.room()

    def abort(self) -> None:
        self._raw.watch(None)
        self._raw.reset(ErrorCodes.CANCEL)
        self._raw.fail(CLOSED)  # wakes the senders

    def release(self) -> None:
        self._raw.watch(None)
        self._raw.release()
