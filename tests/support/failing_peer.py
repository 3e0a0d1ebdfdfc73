"""A scripted gRPC server that fails calls, for comparing client libraries. It uses h2 and threads, and no gRPC library.

A case is a kind of call, an event and a moment. The peer takes each call to the moment, and then causes the event.
Messages are raw bytes. For the events of the client, the peer only sets ``reached`` and stays silent.
"""

import socket
import struct
import threading
from contextlib import contextmanager, suppress
from unittest import mock

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import DataReceived, RequestReceived, StreamEnded
from h2.exceptions import ProtocolError
from hyperframe.frame import GoAwayFrame

from support.timeouts import HANG

PATH = "/failing.Peer/Call"
REPLY = b"reply"
KINDS = ["unary_unary", "unary_stream", "stream_unary", "stream_stream"]
MOMENTS = ["sending", "before_headers", "after_headers", "after_reply"]
"""At "sending", the first message of a streaming request has arrived. At the others, the whole request has."""

CONNECT_EVENTS = ["refused", "dns", "tls_untrusted", "tls_to_plaintext", "tls_hang_up", "hang_up", "not_http2"]
"""These precede every moment."""
CLIENT_EVENTS = ["deadline", "cancelled", "closed"]
STATUS_EVENTS = [f"status:{code}" for code in [*range(17), 99, "missing"]]
HTTP_EVENTS = ["http:200", "http:404", "http:503"]
TRANSPORT_EVENTS = ["lost", "tcp_reset", "reset:0", "reset:2", "reset:7", "reset:8", "goaway:0", "goaway:11", "drain"]
"""The event "goaway" also closes the connection, whereas "drain" completes the call after its GOAWAY."""
EVENTS = [*CONNECT_EVENTS, *CLIENT_EVENTS, *STATUS_EVENTS, *HTTP_EVENTS, *TRANSPORT_EVENTS]

UNKNOWN_HOST = "peer.invalid"
_HEADERS = [(":status", "200"), ("content-type", "application/grpc")]


class RawCodec:
    """A codec for grpclib's API that passes bytes through."""

    __content_subtype__ = "proto"

    def encode(self, message, _):
        return message

    def decode(self, data, _):
        return data


def moments_of(kind, event):
    """Return the moments at which ``event`` can happen to a call of this kind."""
    if event in CONNECT_EVENTS or event in HTTP_EVENTS:
        return ["before_headers"]
    return MOMENTS if kind.startswith("stream") else MOMENTS[1:]


@contextmanager
def failing_resolver():
    """Make Python's resolver fail for every name, without a query."""
    with mock.patch("socket.getaddrinfo", side_effect=socket.gaierror(socket.EAI_NONAME, "Name or service not known")):
        yield


class FailingPeer:
    """A context manager that serves one case on ``port`` of 127.0.0.1. "tls_untrusted" needs a server context ``tls``.

    With ``secure``, the events of an open call happen over TLS with that context.

    Attributes:
        calls: How many requests have arrived: the runs of the handler.
        sockets: The connections that the client has not closed yet.
        reached: Set when a call has reached the moment.
        proceed: The event waits for this. Clear it first to let the client read what precedes the event.
    """

    def __init__(self, event, moment="before_headers", *, tls=None, secure=False):
        self.event, _, self._argument = event.partition(":")
        self.moment = moment
        self.calls = 0
        self.sockets = set()
        self.reached = threading.Event()
        self.proceed = threading.Event()
        self.proceed.set()
        self._tls = tls
        self._is_secure = secure and event not in CONNECT_EVENTS
        self._is_closed = False
        self._threads = []
        self._listener = socket.socket()
        self._listener.bind(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._acceptor = threading.Thread(target=self._accept, daemon=True)

    def __enter__(self):
        if self.event != "refused":
            self._listener.listen()
            self._acceptor.start()
        return self

    def __exit__(self, *_):
        self._is_closed = True
        self.proceed.set()
        if self._acceptor.is_alive():
            with socket.socket() as waker:
                waker.connect(("127.0.0.1", self.port))
                self._acceptor.join(HANG)
        self._listener.close()
        for raw in self.sockets.copy():
            with suppress(OSError):
                raw.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(HANG)

    def _accept(self):
        while True:
            raw, _ = self._listener.accept()
            if self._is_closed:
                raw.close()
                return
            if self._is_secure:
                raw = self._tls.wrap_socket(raw, server_side=True, do_handshake_on_connect=False)
            self.sockets.add(raw)
            self._threads.append(threading.Thread(target=self._serve, args=[raw], daemon=True))
            self._threads[-1].start()

    def _serve(self, raw):
        with raw, suppress(OSError, ProtocolError):
            raw.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.event == "tls_untrusted":
                self._tls.wrap_socket(raw, server_side=True).close()
            elif self.event in CONNECT_EVENTS:
                raw.recv(65536)
                self.reached.set()
                self.proceed.wait(HANG)
                if not self.event.endswith("hang_up"):
                    raw.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                _hang_up(raw)
            else:
                self._serve_http2(raw)
        self.sockets.discard(raw)

    def _serve_http2(self, raw):
        h2 = H2Connection(H2Configuration(client_side=False))
        h2.initiate_connection()
        trigger = DataReceived if self.moment == "sending" else StreamEnded
        waiting = set()
        while data := raw.recv(65536):
            for received in h2.receive_data(data):
                if isinstance(received, RequestReceived):
                    self.calls += 1
                    waiting.add(received.stream_id)
                elif isinstance(received, trigger) and received.stream_id in waiting:
                    waiting.remove(received.stream_id)
                    self._reach_moment(raw, h2, received.stream_id)
                    self._cause_event(raw, h2, received.stream_id)
            raw.sendall(h2.data_to_send())

    def _reach_moment(self, raw, h2, stream_id):
        if self.moment.startswith("after"):
            h2.send_headers(stream_id, _HEADERS)
        if self.moment == "after_reply":
            _send_reply(h2, stream_id)
        raw.sendall(h2.data_to_send())
        self.reached.set()
        self.proceed.wait(HANG)

    def _cause_event(self, raw, h2, stream_id):
        missing_headers = [] if self.moment.startswith("after") else _HEADERS
        match self.event:
            case "lost":
                _hang_up(raw)
            case "tcp_reset":
                raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                raw.close()
            case "reset":
                h2.reset_stream(stream_id, int(self._argument))
            case "goaway":
                raw.sendall(GoAwayFrame(last_stream_id=stream_id, error_code=int(self._argument)).serialize())
                _hang_up(raw)
            case "drain":
                raw.sendall(GoAwayFrame(last_stream_id=stream_id).serialize())  # h2 would send nothing after its own
                if missing_headers:
                    h2.send_headers(stream_id, missing_headers)
                if self.moment != "after_reply":
                    _send_reply(h2, stream_id)
                self._end(h2, stream_id, [("grpc-status", "0")])
            case "http":
                h2.send_headers(stream_id, [(":status", self._argument), ("content-type", "text/html")])
                h2.send_data(stream_id, b"<html>", end_stream=True)
            case "status" if self._argument == "missing":
                if missing_headers:
                    h2.send_headers(stream_id, missing_headers)
                self._end(h2, stream_id, [("grpc-message", "scripted")])
            case "status":
                status = [("grpc-status", self._argument), ("grpc-message", "scripted")]
                self._end(h2, stream_id, missing_headers + status)

    def _end(self, h2, stream_id, trailers):
        h2.send_headers(stream_id, trailers, end_stream=True)
        if self.moment == "sending":  # as servers do (RFC 9113 §8.1)
            with suppress(ProtocolError):  # the request has ended too
                h2.reset_stream(stream_id)


def _send_reply(h2, stream_id):
    h2.send_data(stream_id, struct.pack(">BI", 0, len(REPLY)) + REPLY)


def _hang_up(raw):
    """End the connection without a TCP reset, and wait for the client to close its side."""
    raw.shutdown(socket.SHUT_WR)
    while raw.recv(65536):
        pass
