"""Carries a client's gRPC-Web and Connect calls over a bounded pool of HTTP/1.1 connections (RFC 9112).

h11 parses the responses. Requests are written without h11, because their headers are already validated, and h11's
second validation would cost more than the rest of the call. The server writes its responses without h11 for the same
reason.

Each connection has a reader task and a writer task. A call first tries to write its bytes itself, without blocking, and
the writer task sends whatever the socket has not accepted.

A server can shorten ``max_idle`` by announcing its idle timeout in the ``Keep-Alive`` header. The client then drops an
unused connection 1 s before that timeout, or after half of the timeout if the timeout is below 2 s. For ``max_idle`` to
follow nginx's idle timeout, make nginx announce it, as ``keepalive_timeout 2 2`` does for 2 s.

- Over HTTP/1.1, cancelling a call closes its connection.
- HTTP/1.1 has no keepalive pings. So on an HTTP/1.1 channel, the state ``READY`` means only that the last connection
  attempt succeeded.
- HTTP/1.1 has no GOAWAY frame, so a busy channel could stay with one server address for ever. The channel therefore
  acts as if it had received a GOAWAY when the server closes a connection. It resolves the server's name again and opens
  new connections, but at most once every 30 s. Calls that are in progress continue on their old connections, which no
  longer count against ``max_connections``.
- Over HTTP/1.1, the client checks an idle connection before it uses it. If the connection closes just after that check,
  the call fails with ``UNAVAILABLE``. The exception is a GET request, which the client repeats.
"""

from __future__ import annotations

import re
import socket
from math import inf
from typing import TYPE_CHECKING, Final

import anyio
import anyio.lowlevel
import h11
from anyio.abc import SocketAttribute
from anyio.streams.tls import TLSAttribute

from orbit_net._base.aio.backend import cancellation_probe, clock
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.validation import shown
from orbit_net._rpc.client.web.connection import WebConnection, unsent
from orbit_net._rpc.client.web.stream import headers_too_large
from orbit_net._rpc.http2 import HeaderBlock
from orbit_net._rpc.http2.hpack import list_size
from orbit_net._rpc.http2.preface import is_tls
from orbit_net._rpc.transport.fair_queue import LARGE, current_fair_queue
from orbit_net._rpc.transport.freeze import Suspensions
from orbit_net._rpc.transport.security.tls_stream import TlsStream
from orbit_net._rpc.transport.sockets.loss import LOST, attribute_of, describe_loss
from orbit_net._rpc.transport.sockets.socket import close_stream, peer_of
from orbit_net._rpc.transport.stream import Failure
from orbit_net._rpc.web_format import HIGH_WATER, QUICK_CHUNKS, field_lines
from orbit_net.errors import ConnectError, NetworkError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from anyio.abc import ByteStream

    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.stream import Connector
    from orbit_net._rpc.client.web.settings import WebProtocol
    from orbit_net._rpc.client.web.stream import WebClientStream, WebTemplate
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.http2.header_block import Field

_MIN_AGE: Final = 30.0
"""Seconds after which a pool ends if it is empty or the server closes a connection. The name is then resolved again."""
_MIN_POLL: Final = 0.25
"""Seconds between checks for expired connections, however short the server's timeout is."""
_CLOSE_TIMEOUT: Final = 1.0
_MAX_INTERIM: Final = 100
"""1xx responses that may precede the final one."""
_FRAMING: Final = frozenset({b"connection", b"content-length", b"keep-alive", b"transfer-encoding"})
_LASTING: Final = (b"connection", b"keep-alive")
_PLAIN_HEAD: Final = re.compile(rb"HTTP/1\.1 200 [ -~]*\r\n((?:[\w-]+: [!-~][ -~]*(?<! )\r\n)+)\r\n")
_FIELD: Final = re.compile(rb"([^:]+): ([^\r]+)\r\n")
_KEEP_ALIVE: Final = re.compile(rb'(?i)(?:^|[,; ])timeout *= *"?(\d{1,9}(?:\.\d+)?)(?!\d)')
_KEEP_ALIVE_MARGIN: Final = 1.0
"""Seconds before the server's ``Keep-Alive: timeout`` at which an idle connection is dropped; at most half of it."""
_MAX_PLAIN_HEAD: Final = 4_096
_REQUEST: Final = h11.Request(method="GET", target="/", headers=[("host", "")])
"""Prepares h11 for a response, whose framing is the same for GET and POST."""


class Http1Pool(WebConnection):
    """The connections to one address: ``first``, and more from ``connector`` when all are busy.

    If connecting fails, the pool drains, and the subchannel's backoff and wait-for-ready rules take over.
    """

    def __init__(
        self, first: ByteStream, connector: Connector, protocol: WebProtocol, settings: ChannelSettings
    ) -> None:
        super().__init__(peer_of(first), protocol.max_connections)
        self.settings = settings
        self._first = first
        self._connector = connector
        self._half_duplex = protocol.half_duplex
        self._max_idle = self._idle_limit = min(protocol.max_idle, settings.idle_timeout or inf)
        self._now = clock()
        self._is_cancelled: Callable[[], int] = int
        self._idle: dict[_Socket, float] = {}
        """The unused connections and when each expires, the most recently used last."""
        self._spare: dict[_Socket, None] = {}
        """The connection attempts whose calls have ended. They are used before a new one starts."""
        self._created = self._now()
        self._suspensions = Suspensions()

    def _obstacle(self, template: WebTemplate) -> str | None:
        if self._half_duplex or not (template.client_streaming and template.server_streaming):
            return None
        return (
            "a bidirectional call needs HTTP/2, and this connection is HTTP/1.1; use WebProtocol with "
            "http_version='2', or with half_duplex=True if the call sends all its requests first. With the "
            "grpcio adapter, add +h2 to the protocol's name"
        )

    @property
    def usable(self) -> bool:
        return super().usable and not self.going_away

    @property
    def can_open(self) -> bool:
        return super().can_open and not self._is_cancelled()

    async def _serve(self) -> None:
        self._is_cancelled = cancellation_probe()
        expiry = self._now() + min(_MIN_AGE, self.settings.idle_timeout or inf)
        try:
            self.add_idle(_Socket(self, self._first))
            while self.lives and (self._streams or (self.usable and (self._idle or self._now() < expiry))):
                # Polled, so that no call has to start a timer.
                latest = self._now() + max(self._max_idle, min(self._idle_limit, _MIN_POLL))
                with anyio.CancelScope(deadline=min([latest, *self._idle.values()])):
                    await self._changed.wait()
                for idle in [idle for idle, due in self._idle.items() if due <= self._now() or not self.usable]:
                    idle.close()
                self._notify()  # while the deadline cancelled this task, can_open was false and calls were queued
        finally:
            self.close()
            await close_stream(self._first, _CLOSE_TIMEOUT)  # its task may never have run

    def note_keep_alive(self, header: bytes | None) -> None:
        """Apply the timeout in a response's Keep-Alive header (draft-thomson-hybi-http-timeout §2.1)."""
        if header is not None and (found := _KEEP_ALIVE.search(header)) is not None:
            timeout = float(found[1])
            max_idle = min(self._idle_limit, max(timeout - _KEEP_ALIVE_MARGIN, timeout / 2))
            if max_idle != self._max_idle:
                self._idle = {idle: min(due, self._now() + max_idle) for idle, due in self._idle.items()}
                self._max_idle = max_idle
                self._changed.set()

    def release(self, stream: WebClientStream) -> None:
        super().release(stream)
        if not self.usable:
            self._changed.set()

    def on_server_close(self) -> None:
        """Drain as after GOAWAY, unless the pool is new. A busy channel would otherwise never leave its address."""
        if self.usable and self._now() >= self._created + _MIN_AGE:
            self.going_away = True
            self._changed.set()
            self._notify()

    def request(
        self, stream: WebClientStream, template: HeaderTemplate, extra: Sequence[Field], body: bytes | None
    ) -> _Exchange:
        (_, method), _, (_, target), (_, host), *fields = template.fields
        if body is None:
            fields.append((b"transfer-encoding", b"chunked"))
        elif method != b"GET":
            fields.append((b"content-length", b"%d" % len(body)))
        head = b"%s %s HTTP/1.1\r\nhost: %s\r\n%s\r\n" % (method, target, host, field_lines([*fields, *extra]))
        idle = self._take_idle()
        chosen = idle or (self._spare.popitem()[0] if self._spare else _Socket(self, None))
        # A request without side effects may be repeated if it meets the close of an idle connection (RFC 9112 §9.3.1).
        may_repeat = method == b"GET" and idle is not None
        exchange = chosen.exchange = _Exchange(chosen, stream, is_sent=body is not None, may_repeat=may_repeat)
        chosen.send(head + body if body else head)
        return exchange

    def _take_idle(self) -> _Socket | None:
        if seconds := self._suspensions.take():
            self._idle = {idle: due - seconds for idle, due in self._idle.items()}
        while self._idle:
            idle, due = self._idle.popitem()
            if self._now() < due and not idle.is_stale():
                return idle
            idle.close()
        return None

    def add_idle(self, idle: _Socket) -> None:
        """Keep a connection for another request."""
        self._idle[idle] = self._now() + self._max_idle

    def add_spare(self, spare: _Socket) -> None:
        """Keep a connection attempt for another request."""
        self._spare[spare] = None

    def discard(self, connection: _Socket) -> None:
        """Stop offering a connection."""
        self._idle.pop(connection, None)
        self._spare.pop(connection, None)

    async def connect(self) -> ByteStream | None:
        """Open another connection. On failure set ``error`` and return None."""
        limit = self.settings.connect_timeout
        try:
            with anyio.fail_after(limit):
                return await self._connector()
        except NetworkError as error:
            self.error = error
        except TimeoutError:
            self.error = ConnectError(f"no connection to {self.peer} within {limit:g} s")
        except BaseException as error:  # noqa: BLE001 - a user's connector may raise anything
            reraise_fatal(error)
            self.error = ConnectError(f"cannot connect to {self.peer}: {shown(error)}")
        self._changed.set()
        self._notify()
        return None


class _Socket:
    """One connection of a pool, which connects first if it has no ``transport``. Closing it cancels its request."""

    def __init__(self, pool: Http1Pool, transport: ByteStream | None) -> None:
        self.pool = pool
        self.exchange: _Exchange | None = None
        self.changed = Signal()
        """Wakes the senders and the paused reader."""
        self.queued = 0
        self._is_broken = False
        self._transport = transport
        self._send_now: Callable[[Sequence[bytes]], bool] | None = getattr(transport, "send_now", None)
        self._raw: object = None if transport is None else attribute_of(transport, SocketAttribute.raw_socket)
        self._out: list[bytes] = []
        self._wake_writer = Signal()
        self._scope = anyio.CancelScope()
        pool.tasks.begin(self._run)

    def is_stale(self) -> bool:
        """Return whether the server has closed this idle connection unnoticed, as while the event loop was blocked."""
        if isinstance(self._transport, TlsStream):
            return self._transport._has_input()  # noqa: SLF001 - not part of the public class
        if not isinstance(self._raw, socket.socket):
            return False
        try:
            self._raw.recv(1, socket.MSG_PEEK)
        except OSError as error:
            return not isinstance(error, BlockingIOError)
        return True

    def unverified_end(self) -> str | None:
        """After EOF, return why it may have cut off a body without a length (RFC 9112 §6.3, §9.8), if it may."""
        transport = self._transport
        assert transport is not None
        if isinstance(transport, TlsStream):
            return "TLS ended without close_notify" if transport._truncated else None  # noqa: SLF001
        # Such a stream of anyio raises an error instead of reporting EOF without close_notify.
        return None if attribute_of(transport, TLSAttribute.standard_compatible) else "the connection was closed"

    def close(self, failure: Failure | None = None) -> None:
        exchange, self.exchange = self.exchange, None
        self.pool.discard(self)
        self._scope.cancel()
        self.changed.set()
        if exchange is not None and failure is not None:
            exchange.stream.fail(failure)

    def cancel(self) -> None:
        """Abandon the request. A connection attempt continues, or short deadlines would hide its outcome for ever."""
        if self._transport is not None:
            self.close()
            return
        self.exchange, self._out, self.queued = None, [], 0
        self.changed.set()
        self.pool.add_spare(self)

    async def _run(self) -> None:
        transport = self._transport
        try:
            with self._scope:
                if transport is None:
                    transport = self._transport = await self.pool.connect()
                    if transport is None:
                        self.close(unsent(str(self.pool.error)))
                        return
                    if self.exchange is None:
                        self.pool.discard(self)
                        self.pool.add_idle(self)
                self._raw = attribute_of(transport, SocketAttribute.raw_socket)
                self._send_now = getattr(transport, "send_now", None)
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._write, transport)
                    self.close(await self._read(transport))
                    self.pool.on_server_close()
        finally:
            self.close(Failure(Status.UNAVAILABLE, "the connection was closed"))
            if transport is not None:
                await close_stream(transport, _CLOSE_TIMEOUT)

    async def _read(self, transport: ByteStream) -> Failure | None:
        """Read until the connection is of no more use, and return the failure of its request, if any."""
        queue = current_fair_queue()
        while True:
            try:
                data = await transport.receive()
            except anyio.EndOfStream:
                data = b""
            except LOST as error:
                return None if self.exchange is None else self.exchange.lost(describe_loss(error))
            if (exchange := self.exchange) is None:
                return None
            failure = exchange.feed(data)
            while exchange.has_chunks:
                await queue.wait(self, LARGE)
                if self.exchange is not exchange:
                    return None
                failure = exchange.parse()
            if failure is not None or not data:
                return failure
            while self.exchange is exchange and exchange.stream.full and not self._is_broken:
                await self.changed.wait()
            del exchange, data  # an idle connection must not keep its last response

    def send(self, data: bytes) -> None:
        """Write inline if the socket takes it, and otherwise in the writer task."""
        if self.queued or self._send_now is None:
            self._out.append(data)
        elif self._send_now((data,)):
            return
        self.queued += len(data)
        self._wake_writer.set()

    async def _write(self, transport: ByteStream) -> None:
        try:
            while True:
                while not self.queued:
                    await self._wake_writer.wait()
                size, data, self._out = self.queued, b"".join(self._out), []
                await transport.send(data)  # after what an inline write has left in the transport
                self.queued -= size
                self.changed.set()
                del data
        except LOST as error:
            # A server that rejects a request may close without reading it. The reader then finds its response, and
            # need not pause any more, since no more data can arrive.
            self._is_broken = True
            self.changed.set()
            await anyio.sleep(_CLOSE_TIMEOUT)
            self.close(None if self.exchange is None else self.exchange.lost(describe_loss(error)))


class _Exchange:
    """One request on a connection. It has no effect on the connection once that has another ``exchange``."""

    def __init__(self, connection: _Socket, stream: WebClientStream, *, is_sent: bool, may_repeat: bool) -> None:
        self.stream = stream
        self._socket = connection
        self._is_sent = is_sent
        self._may_repeat = may_repeat
        self._start = b""
        """The first bytes of the response."""
        self._burst = self._interim = 0
        self._http: h11.Connection | None = None
        self.has_chunks = False
        """Whether :meth:`parse` has stopped for lack of time, and must be called again before :meth:`feed`."""

    # --- the response ---

    def feed(self, data: bytes) -> Failure | None:
        """Parse received bytes, or EOF if there are none. Return a failure that ends the connection."""
        http, stream = self._http, self.stream
        if http is None:
            if (whole := _whole_response(data)) is not None:
                self._socket.pool.note_keep_alive(whole[2])
                stream.on_head(whole[0])
                stream.on_body(whole[1])
                self._finish(reusable=True)
                return None
            http = self._http = h11.Connection(h11.CLIENT, self._socket.pool.settings.max_header_list)
            http.send(_REQUEST)
        self._start += data[: 16 - len(self._start)]
        if not b"HTTP/1.".startswith(self._start[:7]):
            return Failure(Status.UNAVAILABLE, f"the server does not speak HTTP/1.1: {_describe_start(self._start)}")
        http.receive_data(data)
        return self.parse(is_eof=not data)

    def parse(self, *, is_eof: bool = False) -> Failure | None:
        """Parse the buffered bytes. Return a failure that ends the connection."""
        http, stream, chunks = self._http, self.stream, 0
        assert http is not None
        self.has_chunks = False
        try:
            while (event := http.next_event()) is not h11.NEED_DATA:
                if type(event) is h11.Data:
                    stream.on_body(bytes(event.data))
                    chunks += 1
                    if chunks > QUICK_CHUNKS and current_fair_queue().is_full(LARGE):
                        self.has_chunks = True
                        break
                elif type(event) is h11.Response:
                    fields = list(event.headers)
                    self._socket.pool.note_keep_alive(dict(fields).get(b"keep-alive"))
                    stream.on_head(_head(event.status_code, fields))
                elif type(event) is h11.EndOfMessage:
                    if is_eof and (reason := self._socket.unverified_end()) is not None:
                        text = "and without Content-Length or chunked encoding the response may be truncated"
                        return Failure(Status.UNAVAILABLE, f"{reason}, {text}")
                    self._finish(reusable=http.their_state is h11.DONE and not any(http.trailing_data))
                    break
                else:
                    self._interim += 1
                    if self._interim > _MAX_INTERIM:
                        return Failure(Status.INTERNAL, f"the server sent more than {_MAX_INTERIM} interim responses")
        except h11.RemoteProtocolError as error:
            return self.lost("the connection was closed by the peer") if is_eof else self._invalid(error)
        return None

    def _finish(self, *, reusable: bool) -> None:
        connection = self._socket
        if connection.exchange is not self:
            return
        if reusable and self._is_sent and not connection.queued:
            connection.exchange = None
            connection.pool.add_idle(connection)
            connection.changed.set()
        else:
            connection.close()
        self.stream.on_end()
        if not reusable:
            connection.pool.on_server_close()

    def _invalid(self, error: h11.RemoteProtocolError) -> Failure:
        if error.error_status_hint == 431:
            large = headers_too_large(self._socket.pool.settings.max_header_list)
            return Failure(large.status, large.reason)
        # h11 quotes the offending line, which may hold a cookie.
        return Failure(Status.INTERNAL, f"invalid HTTP/1.1 response: {str(error).partition(': ')[0]}")

    def lost(self, reason: str) -> Failure:
        """Return the failure for a lost connection. The server may have run the call, so only a GET is repeated."""
        when = "in the middle of the response" if self._start else "before any HTTP/1.1 response"
        return Failure(Status.UNAVAILABLE, f"{reason} ({when})", unprocessed=self._may_repeat and not self._start)

    def resume(self) -> None:
        self._socket.changed.set()

    # --- the request ---

    @property
    def queued(self) -> int:
        return self._socket.queued if self._socket.exchange is self else 0

    def write(self, data: bytes, *, end: bool) -> bool:
        if self._socket.exchange is self:
            self._is_sent = end
            self._socket.send((b"%x\r\n%s\r\n" % (len(data), data) if data else b"") + (b"0\r\n\r\n" if end else b""))
        # A sender also pauses after each burst, or a fast server would let it starve the event loop.
        self._burst += len(data)
        return self.write_now(len(data))

    def write_now(self, size: int) -> bool:
        """Return whether more may be written: :meth:`write` has already tried the socket."""
        return self._burst < HIGH_WATER and self.queued < HIGH_WATER

    async def room(self) -> None:
        self._burst = 0
        await anyio.lowlevel.checkpoint()
        while self.queued >= HIGH_WATER:
            await self._socket.changed.wait()

    def abort(self) -> None:
        if self._socket.exchange is self:
            self._socket.cancel()

    release = abort


def _head(status: int, fields: list[Field]) -> HeaderBlock:
    """Return a head without the fields of the connection, which are invalid in a header block."""
    others = [field for field in fields if field[0] not in _FRAMING]
    head = HeaderBlock([(b":status", b"%d" % status), *others], list_size(fields))
    if (length := dict(fields).get(b"content-length")) is not None:
        head.content_length = int(length)
    return head


def _whole_response(data: bytes) -> tuple[HeaderBlock, bytes, bytes | None] | None:
    """Return the head, body and Keep-Alive header if ``data`` is exactly one ordinary 200 on a lasting connection.

    Fast path: h11, which takes all other responses, costs more than a third of a small call.
    """
    if (found := _PLAIN_HEAD.match(data, 0, _MAX_PLAIN_HEAD)) is None:
        return None
    fields = [(name.lower(), value) for name, value in _FIELD.findall(found[1])]
    framing = [field for field in fields if field[0] in _FRAMING and field[0] != b"keep-alive" and field != _LASTING]
    if framing != [(b"content-length", b"%d" % (len(data) - found.end()))]:
        return None
    return _head(200, fields), data[found.end() :], dict(fields).get(b"keep-alive")


def _describe_start(start: bytes) -> str:
    if is_tls(start):
        return "it expects TLS, and this channel is plain text"
    if start[:1] == b"\0":
        return "it answered in HTTP/2, as a server does that has only native gRPC"
    return f"it sent {start!r}"
