"""A response that is cut off gives the complete result or an error, and one whose status has arrived is final."""

import gzip
import ssl
from random import Random
from typing import NamedTuple

import anyio
import pytest
from anyio.abc import ByteStream
from hpack import Encoder
from hyperframe.frame import DataFrame, GoAwayFrame, HeadersFrame, RstStreamFrame, SettingsFrame

from orbit_net._base.aio.tasks import Signal
from orbit_net.client import Channel, MethodConfig, RetryPolicy, ServiceConfig, WebProtocol
from orbit_net.errors import RpcError
from orbit_net.net import Credentials, TlsConfig
from orbit_net.status import Status
from support.certificates import Site
from support.echo import EchoStub, RawCodec
from support.http_server import envelope, response
from support.seeding import SEED
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

REQUEST = b"the request"
RETRY = RetryPolicy(
    max_attempts=2,
    initial_backoff=0.001,
    max_backoff=0.001,
    backoff_multiplier=1,
    retryable_status_codes={Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED, Status.INTERNAL},
)
MESSAGES = envelope(b"ab") + envelope(b"cd")
WEB, STREAM, JSON = "application/grpc-web", "application/connect+proto", "application/json"
ABORTED = b'{"code":"aborted"}'


class Reply(NamedTuple):
    protocol: str
    content_type: str
    body: bytes
    result: list
    """The messages, and the status if it is not OK."""
    status: int = 200
    headers: tuple = ()

    @property
    def streaming(self):
        return self.content_type.startswith(("application/grpc", STREAM))


REPLIES = {
    "grpc": Reply("grpc", "application/grpc", MESSAGES, [b"ab", b"cd"]),
    "grpc error": Reply("grpc", "application/grpc", b"", [Status.ABORTED]),
    "grpc-web": Reply("grpc-web", WEB, MESSAGES + envelope(b"grpc-status:0", 0x80), [b"ab", b"cd"]),
    "grpc-web error": Reply("grpc-web", WEB, envelope(b"grpc-status:10", 0x80), [Status.ABORTED]),
    "connect stream": Reply("connect", STREAM, MESSAGES + envelope(b"{}", 2), [b"ab", b"cd"]),
    "connect stream error": Reply("connect", STREAM, envelope(b'{"error":%s}' % ABORTED, 2), [Status.ABORTED]),
    "connect": Reply("connect", "application/proto", b"abcd", [b"abcd"]),
    "connect error": Reply("connect", JSON, ABORTED, [Status.ABORTED], 409),
    "connect json": Reply("connect", JSON, b'{"a":{}}', [b'{"a":{}}']),
    "connect gzip": Reply(
        "connect", "application/proto", gzip.compress(b"abcd"), [b"abcd"], headers=(("content-encoding", "gzip"),)
    ),
}
LOOPS = Random(SEED).sample(["asyncio", "trio"], 2)
"""The event loops for plaintext and for TLS."""
FRAMINGS = ("length", "chunked", "close", "h2", "h2 length")
ALL = [(name, framing) for name in REPLIES for framing in (("h2",) if REPLIES[name].protocol == "grpc" else FRAMINGS)]
CUT_ANYWHERE = [
    ("grpc", "h2"),
    ("grpc-web", "h2"),
    ("grpc-web", "close"),
    ("connect stream", "chunked"),
    ("connect", "h2"),
    ("connect", "length"),
]
CUT_IN_THE_BODY = [
    ("grpc error", "h2"),
    ("grpc-web error", "chunked"),
    ("connect stream", "h2"),
    ("connect error", "chunked"),
    ("connect", "chunked"),
    ("connect", "close"),
    ("connect", "h2 length"),
    ("connect json", "close"),
    ("connect gzip", "close"),
]
"""Cases whose heads add nothing to those above."""


def encode(name, framing):
    """Return the bytes of a response, and how many of them decide the call; None if only a TLS close_notify does."""
    reply = REPLIES[name]
    body, is_bare = reply.body, name == "connect"
    if framing.startswith("h2"):
        fields = [(":status", str(reply.status)), ("content-type", reply.content_type), *reply.headers]
        fields += [("content-length", str(len(body)))] * (framing == "h2 length")
        encoder = Encoder()
        start = HeadersFrame(1, encoder.encode(fields), flags=["END_HEADERS"]).serialize()
        start += DataFrame(1, body).serialize()
        if reply.protocol == "grpc":
            trailers = encoder.encode([("grpc-status", "0" if body else "10")])
            data = start + HeadersFrame(1, trailers, flags=["END_HEADERS", "END_STREAM"]).serialize()
            return data, len(data)
        data = start + DataFrame(1, flags=["END_STREAM"]).serialize()
        return data, len(data if is_bare and framing == "h2" else start)
    headers = dict(reply.headers, content_length=len(body) if framing == "length" else None)
    if framing == "chunked":
        chunk = b"%x\r\n%s" % (len(body), body)
        start = response(chunk, reply.content_type, reply.status, transfer_encoding="chunked", **headers)
        return start + b"\r\n0\r\n\r\n", len(start) + 7 * is_bare
    data = response(body, reply.content_type, reply.status, **headers)
    return data, None if is_bare and framing == "close" else len(data)


class Wire(ByteStream):
    """The client's end of a connection whose server responds with ``data``, split at random, and then ``ending``."""

    def __init__(self, data, ending, context, chance, *, http2):
        self.requests = 0
        self._data, self._ending, self._chance = data, ending, chance
        self._greeting = SettingsFrame(0).serialize() if http2 else b""
        self._received, self._pieces, self._arrived = b"", [], Signal()
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context and context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        if context is None:
            self._respond(self._greeting)

    def _respond(self, data):
        if self._tls is not None:
            if data:
                self._tls.write(data)
            data = self._outgoing.read()
        at = self._chance.randint(0, len(data))
        self._pieces += filter(None, (data[:at], data[at:]))
        self._arrived.set()

    def _decrypt(self, item):
        self._incoming.write(item)
        try:
            if self._tls.version() is None:
                self._tls.do_handshake()
                self._respond(self._greeting)
            while data := self._tls.read():
                self._received += data
        except ssl.SSLWantReadError:
            self._respond(b"")

    async def send(self, item):
        if self.requests:
            return
        if self._tls is None:
            self._received += item
        else:
            self._decrypt(item)
        if REQUEST in self._received:
            self.requests += 1
            self._respond(self._data)
            if self._tls is not None and self._ending == "close_notify":
                with pytest.raises(ssl.SSLWantReadError):
                    self._tls.unwrap()
                self._respond(b"")
            elif self._tls is not None and self._ending == "cut record":
                self._tls.write(b"more")
                self._pieces.append(self._outgoing.read()[:-1])

    async def receive(self, max_bytes=65_536):
        while not self._pieces:
            if self.requests and self._ending != "stall":
                raise anyio.BrokenResourceError if self._ending == "reset" else anyio.EndOfStream
            await self._arrived.wait()
        return self._pieces.pop(0)

    async def send_eof(self):
        self._ending = "eof"
        self._arrived.set()

    async def aclose(self):
        pass


@pytest.fixture(scope="module")
def tls(tmp_path_factory):
    """The client's credentials, and the server's context for each HTTP version."""
    site, contexts = Site(tmp_path_factory.mktemp("tls")), {}
    for http2 in (False, True):
        context = contexts[http2] = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(site.directory / "server.crt", site.directory / "server.key")
        context.set_alpn_protocols(["h2" if http2 else "http/1.1"])
        context.num_tickets = 0
    return Credentials.for_client(TlsConfig(ca=site.authority.pem)), contexts


class JsonBytes(RawCodec):
    __content_subtype__ = "json"


async def call(name, framing, data, ending, *, tls=None, chance=None, **options):
    """Return the messages and the error status of a call, and how many requests the server received."""

    async def connector():
        wires.append(Wire(data, ending, tls and tls[1][http2], chance or Random(SEED), http2=http2))
        return wires[-1]

    reply, http2, wires, result = REPLIES[name], framing.startswith("h2"), [], []
    protocol = "grpc" if reply.protocol == "grpc" else WebProtocol(reply.protocol, http_version="2" if http2 else "1.1")
    codec = JsonBytes() if name == "connect json" else RawCodec()
    async with Channel(
        "localhost:1", protocol=protocol, codec=codec, connector=connector, tls=tls and tls[0]
    ) as channel:
        stub = EchoStub(channel)
        try:
            if reply.streaming:
                async for message in stub.count(REQUEST, timeout=HANG, **options):
                    result.append(message)  # noqa: PERF401 - an error keeps the earlier messages
            else:
                result.append(await stub.unary(REQUEST, timeout=HANG, **options))
        except RpcError as error:
            result.append(error.status)
    return result, sum(wire.requests for wire in wires)


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(("secure", "anyio_backend"), list(zip((False, True), LOOPS, strict=True)))
@pytest.mark.parametrize(("name", "framing"), CUT_ANYWHERE + CUT_IN_THE_BODY)
async def test_response_cut_at_any_byte_is_complete_or_an_error(name, framing, secure, tls, anyio_backend):
    (data, decided), expected, chance = encode(name, framing), REPLIES[name].result, Random(f"{SEED} {name} {framing}")
    endings = ["eof", "reset", "cut record"]
    if framing != "close" or REPLIES[name].streaming:  # otherwise close_notify is the server's end of the message
        endings.append("close_notify")
    start = 0 if (name, framing) in CUT_ANYWHERE else len(data) - len(REPLIES[name].body) - 20
    for cut in range(start, len(data) + 1):
        is_decided, ending = decided is not None and cut >= decided, chance.choice(endings)
        options = {"tls": tls if secure else None, "chance": chance, "retry": is_decided and RETRY}
        result, requests = await call(name, framing, data[:cut], ending, **options)
        assert requests == 1, (cut, ending)
        if is_decided:
            assert result == expected, (cut, ending)
        else:
            *messages, status = result
            may_look_complete = framing == "close" and ending == "close_notify"
            assert status is Status.UNAVAILABLE or (may_look_complete and status is Status.INTERNAL), (cut, ending)
            assert messages == expected[: len(messages)], (cut, ending)


@pytest.mark.parametrize(("name", "framing"), [case for case in ALL if case != ("connect", "close")])
async def test_status_is_final_although_the_server_then_breaks_its_protocol(name, framing):
    data, decided = encode(name, framing)
    refusals = RstStreamFrame(1, 7).serialize(), GoAwayFrame(0, 0).serialize(), DataFrame(0x7F, b"x").serialize()
    for sequel in refusals if framing.startswith("h2") else [b"\r\nno chunk\r\n" * (framing == "chunked")]:
        assert await call(name, framing, data[:decided] + sequel, "reset", retry=RETRY) == (REPLIES[name].result, 1)


@pytest.mark.parametrize(
    ("name", "framing"), [("grpc-web", "h2"), ("connect stream error", "chunked"), ("grpc-web error", "close")]
)
async def test_status_ends_the_call_although_the_body_never_ends(virtual_time, name, framing):
    (data, decided), started = encode(name, framing), anyio.current_time()
    outcome = await call(name, framing, data[:decided], "stall", retry=RETRY)
    assert outcome == (REPLIES[name].result, 1)
    assert anyio.current_time() - started < 0.5


@pytest.mark.parametrize("name", ["grpc-web", "connect"])
async def test_error_page_ends_the_call_although_its_body_stalls(virtual_time, name):
    page, started = response(b"<p>Bad", "text/html", 502, content_length=100), anyio.current_time()
    assert await call(name, "length", page, "stall") == ([Status.UNAVAILABLE], 1)
    assert anyio.current_time() - started < 0.5


async def test_attempt_timeout_does_not_repeat_a_call_whose_status_has_arrived(virtual_time):
    async def connector():
        wires.append(Wire(encode("grpc-web error", "close")[0], "stall", None, Random(SEED), http2=False))
        return wires[-1]

    wires, config = [], ServiceConfig(methods=[MethodConfig(retry=RETRY, attempt_timeout=0.01)])
    async with Channel(
        "a:1", protocol="grpc-web", codec=RawCodec(), connector=connector, service_config=config
    ) as channel:
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel).unary(REQUEST)
    assert (caught.value.status, len(wires)) == (Status.ABORTED, 1)


async def test_bare_message_without_a_length_is_complete_after_close_notify(tls):
    data, _ = encode("connect", "close")
    assert await call("connect", "close", data, "close_notify", tls=tls) == ([b"abcd"], 1)


@pytest.mark.parametrize("name", ["grpc", "grpc-web", "connect"])
@pytest.mark.parametrize("refusal", [RstStreamFrame(1, 7), GoAwayFrame(0, 0)], ids=["refused stream", "goaway"])
@pytest.mark.parametrize("is_page", [False, True])
async def test_refusal_after_the_response_has_started_repeats_nothing(name, refusal, is_page):
    fields = [(":status", "403" if is_page else "200"), ("content-type", "text/html" if is_page else REPLIES[name][1])]
    data = HeadersFrame(1, Encoder().encode(fields), flags=["END_HEADERS"]).serialize() + refusal.serialize()
    assert await call(name, "h2", data, "eof") == ([Status.PERMISSION_DENIED if is_page else Status.UNAVAILABLE], 1)
