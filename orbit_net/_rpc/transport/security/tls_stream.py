"""TLS over any byte stream, on :class:`ssl.SSLObject`, with readable handshake errors.

anyio has a TLS stream too, but it has three drawbacks here:

- It drops the alert of a failed handshake.
- Receiving from it can write to the underlying stream.
- It hides the first bytes of a peer that does not use TLS.
"""

from __future__ import annotations

import socket
import ssl
import sys
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NoReturn, cast

import anyio
from anyio.abc import ByteStream
from anyio.streams.tls import TLSAttribute

from orbit_net._base.public import set_module
from orbit_net._rpc.http2.preface import describe_plain_client, describe_plain_server, is_tls
from orbit_net._rpc.transport.fair_queue import SETUP, SMALL, current_fair_queue
from orbit_net._rpc.transport.security.roots import is_revoked
from orbit_net._rpc.transport.sockets.connect_errors import connect_error_for
from orbit_net._rpc.transport.sockets.loss import CONNECTION_LIMIT, LOST, describe_loss
from orbit_net._rpc.transport.sockets.socket import peer_of
from orbit_net._rpc.transport.sockets.socket_stream import SocketStream
from orbit_net.errors import ConnectError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence


_LEAVES_ERRORS: Final = sys.implementation.name == "pypy"
"""PyPy leaves errors in OpenSSL's per-thread queue, where one connection's failure would fail the next one's I/O."""


def new_engine(
    context: ssl.SSLContext, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, *, host: str | None
) -> ssl.SSLObject:
    """Return an SSL object on two memory buffers: a client for ``host``, or a server if it is None."""
    engine = context.wrap_bio(incoming, outgoing, server_side=host is None, server_hostname=host)
    return cast("ssl.SSLObject", _ErrorClearing(engine, context)) if _LEAVES_ERRORS else engine


class _ErrorClearing:
    """Wraps an SSL object and clears OpenSSL's error queue after each failure."""

    def __init__(self, engine: ssl.SSLObject, context: ssl.SSLContext) -> None:
        self._engine = engine
        self._context = context

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)

    def do_handshake(self) -> None:
        self._run(self._engine.do_handshake)

    def read(self, limit: int) -> bytes:
        return cast("bytes", self._run(self._engine.read, limit))

    def write(self, data: bytes) -> int:
        return cast("int", self._run(self._engine.write, data))

    def unwrap(self) -> None:
        self._run(self._engine.unwrap)

    def _run(self, step: Callable[..., Any], *arguments: Any) -> Any:
        try:
            return step(*arguments)
        except ssl.SSLWantReadError:
            raise  # the common case, and not an error
        except ssl.SSLError:
            # Creating an SSL object is the only way to clear the queue from Python.
            server = self._engine.server_side
            self._context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server, None if server else "localhost")
            raise


_VERIFICATION: Final = {
    2: "is signed by an unknown authority (CA)",
    9: "is not valid yet",
    10: "has expired",
    18: "is self-signed, and not signed by a known authority (CA)",
    19: "is signed by an unknown authority (CA)",
    20: "is signed by an unknown authority (CA)",
    21: "is signed by an unknown authority (CA)",
    23: "is revoked",
    24: "is signed by a certificate that is not an authority (CA)",
    26: "is not valid for this purpose (key usage)",
    79: "is signed by a certificate that is not an authority (CA)",
}
"""OpenSSL's X509_V_ERR codes."""

_REFUSED_CERTIFICATE: Final = {
    "UNKNOWN_CA": "it is signed by an authority (CA) that is unknown there",
    "CERTIFICATE_EXPIRED": "it has expired or is not valid yet",
    "CERTIFICATE_REVOKED": "it is revoked",
    "CERTIFICATE_UNKNOWN": "it was rejected for an unspecified reason",
    "UNSUPPORTED_CERTIFICATE": "it is not valid for this purpose (key usage)",
    "BAD_CERTIFICATE": "it is corrupt or was rejected",
    "DECRYPT_ERROR": "its signature is invalid",
    "ACCESS_DENIED": "access was denied",
}
"""Alerts by which the peer rejects our certificate."""


def explain(error: ssl.SSLError, *, server: bool, host: str | None = None, has_certificate: bool = True) -> str:
    """Describe a TLS failure.

    Args:
        error: OpenSSL's error.
        server: Whether we are the server.
        host: The name that the server's certificate should have.
        has_certificate: Whether we have a certificate to present.
    """
    peer = "client" if server else "server"
    if isinstance(error, ssl.SSLCertVerificationError):
        return _verification(error, peer, host)
    if isinstance(error, ssl.SSLEOFError):
        return f"the {peer} closed the connection during the handshake"
    reason = error.reason or ""
    alert = reason.partition("ALERT_")[2]
    if alert in _REFUSED_CERTIFICATE:
        return f"the {peer} refused our certificate: {_REFUSED_CERTIFICATE[alert]}"
    # An alert comes from the peer. Without one, the reason is a local finding of OpenSSL.
    match alert or reason:
        case "CERTIFICATE_REQUIRED":
            return _required(has_certificate)
        case "PEER_DID_NOT_RETURN_A_CERTIFICATE":
            return "the client sent no certificate, and one is required"
        case "PROTOCOL_VERSION" | "UNSUPPORTED_PROTOCOL" | "VERSION_TOO_LOW" | "INAPPROPRIATE_FALLBACK":
            return f"the {peer} does not speak a version of TLS that both sides allow"
        case "NO_APPLICATION_PROTOCOL":
            return f"the {peer} does not speak HTTP/2 (ALPN h2) on this port"
        case "NO_SHARED_CIPHER":
            return "the client offers no cipher that HTTP/2 allows"
        case "HANDSHAKE_FAILURE" if not server and not has_certificate:
            return f"the server refused the handshake: it has no cipher in common with us, or {_required(False)}"
        case "HANDSHAKE_FAILURE":
            return f"the {peer} refused the handshake: no cipher or certificate suits both sides"
        case "UNRECOGNIZED_NAME" | "TLSV1_UNRECOGNIZED_NAME":
            return f"the server does not know the name {host!r}"
        case "WRONG_VERSION_NUMBER" | "HTTP_REQUEST":
            return f"the {peer} does not speak TLS on this port"
    text = (alert or reason).replace("_", " ").lower() or str(error)
    return f"the {peer} ended TLS with the alert {text!r}" if alert else f"TLS failed: {text}"


def _required(has_certificate: bool) -> str:
    return f"the server requires a client certificate, and {'got none' if has_certificate else 'none is given here'}"


def _verification(error: ssl.SSLCertVerificationError, peer: str, host: str | None) -> str:
    if error.verify_code in (62, 64):
        return f"the {peer}'s certificate is not for {host!r}: host name mismatch"
    text = _VERIFICATION.get(error.verify_code)
    return f"the {peer}'s certificate {text or 'was not accepted: ' + error.verify_message}"


_RECORD: Final = 16_384
"""The most plaintext in a record (RFC 8446 §5.1). A read allocates its whole limit, so it requests no more."""
_CHUNK: Final = 65_536
"""The most bytes that enter a memory BIO at a time: four full records. A BIO never shrinks, and cannot be replaced."""
_LINGER: Final = 1.0
"""Seconds for a rejected peer to read our alert. Closing immediately would reset the connection."""
_ALERT: Final = b"\x15\x03\x03\x00\x02\x02\x0a"
"""An unencrypted fatal alert (unexpected_message), by which a plaintext client can recognize a TLS server."""


def _chunks(pieces: Sequence[bytes | memoryview]) -> Iterator[bytes | memoryview]:
    """Yield the bytes of ``pieces`` in chunks of ``_CHUNK``. Only a chunk that spans several pieces is copied."""
    parts: list[memoryview] = []
    space = _CHUNK
    for piece in pieces:
        rest = memoryview(piece).cast("B")
        while len(rest) >= space:
            yield b"".join([*parts, rest[:space]]) if parts else rest[:space]
            rest = rest[space:]
            parts.clear()
            space = _CHUNK
        if rest:
            parts.append(rest)
            space -= len(rest)
    if parts:
        yield b"".join(parts)


@set_module("orbit_net.net")
class TlsStream(ByteStream):
    """A TLS byte stream over another byte stream. Call :meth:`handshake` first.

    One task may receive while another sends. EOF without close_notify counts as a normal close, since HTTP/2 detects
    truncation itself. TLS records that a read generates, such as the response to a KeyUpdate, are sent with the next
    write, as RFC 8446 §4.6.3 allows. Over a :class:`SocketStream` it also has ``send_now`` and :meth:`flush`.
    """

    _bulk_read: Final = 524_288
    """The limit with which an HTTP/2 connection receives, so that it parses a whole read of the socket together."""
    _socket: SocketStream
    send_now: Callable[[Sequence[bytes | memoryview]], bool]

    def __init__(
        self,
        transport: ByteStream,
        context: ssl.SSLContext,
        *,
        host: str | None,
        has_certificate: bool = True,
        needs_alpn: bool = True,
        protocols: tuple[str, ...] = ("h2",),
    ) -> None:
        self._transport = transport
        self._context = context
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._backlog: memoryview | None = None  # ciphertext that was received, and follows that in _incoming
        self._server = host is None
        self._host = host
        self._has_certificate = has_certificate
        self._allowed_alpn = protocols if needs_alpn else (*protocols, None)
        self._closing = False
        self._truncated = False  # the connection has ended without close_notify
        self._discarded_at = float("-inf")  # when input last arrived after our close_notify
        self._peer_seen = False
        self._ssl = new_engine(context, self._incoming, self._outgoing, host=host)
        self._unsent: ssl.SSLError | None = None
        self._unread: ssl.SSLError | None = None
        # Only our own socket stream supports non-blocking sends.
        if isinstance(transport, SocketStream):
            self._socket = transport
            self.send_now = self._send_now
            self._socket_state = transport._socket_state  # noqa: SLF001 - not part of the public class

    # --- the handshake ---

    async def handshake(self) -> None:
        """Perform the TLS handshake. Raises :class:`ConnectError` with the check that failed.

        Failure or cancellation closes the transport.
        """
        try:
            await self._handshake()
        except BaseException:
            await anyio.aclose_forcefully(self._transport)
            raise

    async def _handshake(self) -> None:
        try:
            await self._negotiate()
        except ssl.SSLError as error:
            await self._reject(self._outgoing.read())
            hint = self._limit_hint if isinstance(error, ssl.SSLEOFError) else ""
            raise ConnectError(self._explain(error) + hint) from error
        except LOST as error:
            hint = "" if isinstance(error, ConnectError) else self._limit_hint  # that error has found its cause
            raise ConnectError(f"the TLS handshake was interrupted: {describe_loss(error)}{hint}") from error
        if (objection := self._objection()) is not None:
            await self._reject(self._close_alert())
            raise ConnectError(objection)

    @property
    def _limit_hint(self) -> str:
        return "" if self._server else f"; {CONNECTION_LIMIT}"

    def _objection(self) -> str | None:
        """Return the reason to reject a peer that OpenSSL has accepted, or None."""
        peer = "client" if self._server else "server"
        # RFC 9113 §3.2: HTTP/2 over TLS needs ALPN. A peer that did not agree to it would speak HTTP/1.1 next.
        if self._ssl.selected_alpn_protocol() not in self._allowed_alpn:
            return f"the {peer} does not speak HTTP/2 on this port: it did not agree to ALPN h2"
        if certificate := self._ssl.getpeercert(True):
            return f"the {peer}'s certificate is revoked" if is_revoked(self._context, certificate) else None
        # OpenSSL keeps the verify_mode of the first context when an SNI callback chooses another.
        if self._ssl.context.verify_mode == ssl.CERT_REQUIRED and self._context.verify_mode != ssl.CERT_REQUIRED:
            return (
                "the client sent no certificate, and the SSLContext chosen by SNI requires one; "
                "the first context must request it, with at least CERT_OPTIONAL"
            )
        return None

    def _error_for(self, plaintext: bytes) -> ssl.SSLError | None:
        """Return OpenSSL's own error for a response that is not TLS."""
        self._incoming.write(plaintext)
        self._incoming.write_eof()
        try:
            self._ssl.do_handshake()
        except ssl.SSLError as error:
            return error.with_traceback(None)
        return None

    async def _negotiate(self) -> None:
        begun = False
        while True:
            try:
                self._ssl.do_handshake()
            except ssl.SSLWantReadError:
                pass
            else:
                await self._flush()
                return
            await self._flush()
            try:
                data = await self._transport.receive(_CHUNK)
            except anyio.EndOfStream as error:
                if self._server and not begun:
                    text = "the client closed the connection during the handshake, without data, as a TCP probe does"
                    raise ConnectError(text) from error
                self._incoming.write_eof()
                continue
            # Most likely tls= is missing on one side.
            if not begun and not is_tls(data):
                await self._reject(_ALERT if self._server else b"")
                if self._server:
                    raise ConnectError(describe_plain_client(data))
                raise connect_error_for(describe_plain_server(data), self._error_for(data))
            begun = True
            self._incoming.write(data)
            # The handshakes of one host share its turns, or each would get as much as an established connection.
            if (queue := current_fair_queue()).is_full(SETUP):
                await queue.wait(peer_of(self._transport).host, SETUP)

    async def _reject(self, alert: bytes) -> None:
        """Send an alert, and give the peer time to read it."""
        with anyio.move_on_after(_LINGER):
            try:
                if alert:
                    await self._transport.send(alert)
                await self._transport.send_eof()
                # Closing with unread data would send a TCP reset, which can overtake the alert.
                while self._server:
                    await self._transport.receive(_CHUNK)
            except (anyio.EndOfStream, anyio.BrokenResourceError, anyio.ClosedResourceError, OSError):
                return

    def _explain(self, error: ssl.SSLError) -> str:
        return explain(error, server=self._server, host=self._host, has_certificate=self._has_certificate)

    # --- the stream ---

    async def receive(self, max_bytes: int = _CHUNK) -> bytes:
        """Return decrypted data. Raises :class:`anyio.EndOfStream` at EOF.

        Raises :class:`anyio.BrokenResourceError` with the reason on a TLS alert. In TLS 1.3, that is where a client
        learns that its certificate was rejected.
        """
        while True:
            if not self._closing:
                try:
                    data = self._decrypt(max_bytes)
                # The record is incomplete.
                except ssl.SSLWantReadError:
                    pass
                except ssl.SSLEOFError:
                    self._end()
                except ssl.SSLError as error:
                    raise anyio.BrokenResourceError(self._explain(error)) from error
                else:
                    if not data:
                        self._end()
                    self._peer_seen = True
                    return data
            try:
                data = await self._transport.receive()
            except anyio.EndOfStream:
                self._incoming.write_eof()
                self._truncated = True  # after close_notify, nothing more is read
                if self._closing:
                    raise
            except anyio.BrokenResourceError:
                if self._peer_seen or self._server:
                    raise
                self._end()  # a server that closes with our first frames unread sends a reset
            else:
                if self._closing:
                    self._discarded_at = anyio.current_time()
                else:
                    size = len(data)
                    if size <= _CHUNK:
                        self._incoming.write(data)
                    else:
                        self._backlog = memoryview(data)
                    del data  # an incomplete record must not keep the whole read in memory
                    # Each record takes a call of OpenSSL, and may hold a single byte or none.
                    if size > SMALL and (queue := current_fair_queue()).is_full(size):
                        await queue.wait(self, size)

    def _has_input(self) -> bool:
        """Return whether data, an alert or EOF has arrived, as opposed to nothing or only session tickets.

        Does not block. It consumes the input, so the stream must be closed if there was any.
        """
        if self._backlog is not None:  # more than tickets can be
            return True
        try:
            if isinstance(self._transport, SocketStream):
                with suppress(BlockingIOError):
                    raw = self._transport._socket  # noqa: SLF001 - extra() would cost system calls
                    self._incoming.write(raw.recv(_CHUNK))
                    raw.recv(1, socket.MSG_PEEK)  # EOF, or more than tickets can be
                    return True
            self._decrypt(1)
        except ssl.SSLWantReadError:
            return False
        except OSError:
            pass
        return True

    def _end(self) -> NoReturn:
        if self._peer_seen or self._server:
            raise anyio.EndOfStream
        # grpcio's servers refuse a client's certificate without an alert.
        guess = "have refused our certificate" if self._has_certificate else "require a client certificate"
        raise anyio.BrokenResourceError(f"the server closed the connection after the TLS handshake; it may {guess}")

    def _decrypt(self, limit: int) -> bytes:
        """Decrypt all complete records, up to ``limit`` bytes. OpenSSL returns one record (16 KiB) per read."""
        if self._unread is not None:
            raise self._unread
        incoming = self._incoming
        read = self._ssl.read if self._backlog is None else self._read_backlog
        data = read(min(limit, _RECORD))
        if not (incoming.pending or self._backlog) or not data:
            return data
        parts, size = [data], len(data)
        while size < limit and (self._backlog or incoming.pending):
            try:
                data = read(min(limit - size, _RECORD))
            except ssl.SSLWantReadError:
                break
            except ssl.SSLError as error:
                self._unread = error  # return the good data first
                break
            if not data:
                break
            parts.append(data)
            size += len(data)
        return b"".join(parts)

    def _read_backlog(self, limit: int) -> bytes:
        """Decrypt one record, and refill the BIO from the backlog as needed."""
        incoming = self._incoming
        while (backlog := self._backlog) is not None:
            # Refill before the BIO runs dry: an exception costs as much as a record.
            if incoming.pending <= _RECORD:
                size = incoming.write(backlog[:_CHUNK])
                self._backlog = backlog[size:] or None
            try:
                return self._ssl.read(limit)
            except ssl.SSLWantReadError:
                continue
        return self._ssl.read(limit)

    def _encrypt(self, pieces: Sequence[bytes | memoryview]) -> list[bytes]:
        """Return the TLS records for ``pieces``. No write is partial, since a memory BIO is unbounded."""
        if len(pieces) == 1 and len(pieces[0]) <= _CHUNK:  # hot path: small calls
            self._ssl.write(pieces[0])
            return [self._outgoing.read()]
        records = []
        for chunk in _chunks(pieces):
            self._ssl.write(chunk)
            records.append(self._outgoing.read())
        return records

    def _send_now(self, pieces: Sequence[bytes | memoryview]) -> bool:
        try:
            records = self._encrypt(pieces)
        except ssl.SSLError as error:
            self._unsent = error
            return False
        return self._socket.send_now(records)

    async def flush(self) -> None:
        """Send the buffered encrypted bytes; see :meth:`SocketStream.flush <orbit_net.net.SocketStream.flush>`."""
        if self._unsent is not None:
            raise anyio.BrokenResourceError(self._explain(self._unsent)) from self._unsent
        await self._socket.flush()

    async def send(self, item: bytes) -> None:
        """Encrypt and send. Only one task may send, and cancellation leaves the stream unusable."""
        try:
            records = self._encrypt((item,))
        except ssl.SSLError as error:
            raise anyio.BrokenResourceError(self._explain(error)) from error
        await self._transport.send(b"".join(records))

    async def _flush(self) -> None:
        if self._outgoing.pending:
            await self._transport.send(self._outgoing.read())

    def _close_alert(self) -> bytes:
        self._closing = True
        with suppress(ssl.SSLError):  # unwrap() also wants the peer's close_notify, which we do not wait for
            self._ssl.unwrap()
        return self._outgoing.read()

    async def send_eof(self) -> None:
        """Send close_notify and shut down the sending side. Further input is discarded."""
        alert = self._close_alert()
        if alert:
            await self._transport.send(alert)
        await self._transport.send_eof()

    async def aclose(self) -> None:
        """Close the transport. Call :meth:`send_eof` first for a graceful close."""
        self._closing = True
        await self._transport.aclose()

    @property
    def extra_attributes(self) -> Mapping[Any, Callable[[], Any]]:
        """The transport's attributes, and anyio's TLS attributes."""
        engine = self._ssl
        return {
            **self._transport.extra_attributes,
            TLSAttribute.alpn_protocol: engine.selected_alpn_protocol,
            TLSAttribute.cipher: engine.cipher,
            TLSAttribute.peer_certificate: lambda: engine.getpeercert(False),
            TLSAttribute.peer_certificate_binary: lambda: engine.getpeercert(True),
            TLSAttribute.server_side: lambda: self._server,
            TLSAttribute.standard_compatible: lambda: False,
            TLSAttribute.ssl_object: lambda: engine,
            TLSAttribute.tls_version: engine.version,
        }
