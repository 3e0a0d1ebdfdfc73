"""An HTTP/2 stream as an exchange. The connection passes its body on without deframing it."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from orbit_net._rpc.server.response import NO_FIELDS
from orbit_net._rpc.server.web.exchange import Exchange, Request

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.stream import Stream


class Http2Exchange(Exchange):
    """A request on an HTTP/2 connection. :meth:`start` raises :class:`LocalProtocolError` for oversized headers."""

    has_trailers = True

    def __init__(self, stream: Stream) -> None:
        block, connection = stream.headers, stream.connection
        assert block is not None
        self.request = Request(block.pseudo[b":method"], block.pseudo[b":path"], block.fields, block.size)
        # A proxy sends the requests of many users on one connection, so none inherits its identity.
        peer = connection.peer
        self.peer = peer if peer.identity is None else replace(peer, identity=None)
        self.writer = connection.writer
        self.attributes = connection.attributes
        self._stream = stream
        self._connection = connection
        stream.on_failure = self._failed

    def _failed(self) -> None:
        self.failure = self._stream.failure
        if self.on_failure is not None:
            self.on_failure()

    @property
    def complete(self) -> bool:
        return self._stream.ended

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

    def end(self, trailers: Sequence[Field] = ()) -> None:
        if not self.writable:
            return
        if trailers:
            self._stream.send_trailers(NO_FIELDS, trailers)
        else:
            self._stream.send_end()

    async def room(self) -> None:
        await self._stream.room()

    @property
    def max_header_list(self) -> int | None:
        return self._stream.max_header_list

    @property
    def crowded(self) -> bool:
        return self._stream.crowded

    async def turn(self, size: int) -> None:
        await self._stream.turn(size)

    def count_refusal(self, *, unserved: bool = False) -> None:
        self._stream.count_refusal(unserved=unserved)

    def reset(self, error_code: int) -> None:
        self._stream.reset(error_code)

    def release(self) -> None:
        self.on_failure = self._stream.on_failure = None
        self._stream.release()
