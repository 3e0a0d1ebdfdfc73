"""Calls over TLS, handshake diagnostics, and matching by subject alternative name (RFC 9525)."""

import logging
import re
import ssl
from contextlib import asynccontextmanager

import anyio
import pytest
from anyio.streams.tls import TLSListener, TLSStream
from grpclib.exceptions import GRPCError

from orbit_net._rpc.http2 import PeerTimeoutSettings
from orbit_net._rpc.transport.security.credentials import build_context
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings, TlsConfig
from orbit_net.errors import ConfigurationError, ConnectError, RpcError
from orbit_net.net import Credentials, TlsStream
from orbit_net.server import Server, ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG, MemoryConnector, memory_pair
from support.rawpeer import PREFACE, RawPeer
from support.settle import until

pytestmark = pytest.mark.anyio

URI = "orbit://default/node-1"


class Introspective(Echo):
    """Says who calls."""

    async def unary(self, request):
        call = current_call()
        certificate = call.peer.certificate
        if request != b"peer?":
            return request
        if certificate is None:
            assert call.peer.cert() is None
            return b"nobody"
        assert int(call.peer.cert()["serialNumber"], 16) == certificate.serial_number
        return f"{certificate.common_name} {' '.join(certificate.names)} {certificate.serial_number}".encode()


@asynccontextmanager
async def secured(server_tls, client_tls, *, scheme="", settings=None, address="127.0.0.1:0"):
    """Give ``(server, channel, stub)`` over loopback."""
    with anyio.fail_after(HANG):
        async with Server([Introspective()], codec=RawCodec(), tls=server_tls, settings=settings) as server:
            target = (await server.listen(address))[-1]
            async with Channel(scheme + target, codec=RawCodec(), tls=client_tls) as channel:
                yield server, channel, EchoStub(channel)


async def refusal(server_tls, client_tls, caplog, *, logged):
    """Return the text of the UNAVAILABLE that a call gets; the server's log has ``logged`` and an address."""
    async with secured(server_tls, client_tls) as (_, channel, stub):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"x")
        assert caught.value.status is Status.UNAVAILABLE
        assert isinstance(caught.value.__cause__, ConnectError)
        assert channel.target in caught.value.message
        if logged:
            await until(lambda: logged in caplog.text)
            assert "the TLS handshake with 127.0.0.1:" in caplog.text
    return caught.value.message


# --- calls -----------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_all_call_types_work_over_tls_1_2_and_1_3(version, site):
    async with secured(site.for_mtls(), site.with_certificate()) as (server, _, stub):
        server.tls._context.maximum_version = version
        data = bytes(range(256)) * 8_192
        assert await stub.unary(data) == data
        assert [message async for message in stub.count(b"3")] == [b"0", b"1", b"2"]
        assert await stub.sum([b"1", b"2", b"3"]) == b"6"
        async with stub.chat() as stream:
            for text in (b"one", b"", data):
                await stream.send_message(text)
                assert await stream.recv_message() == text
            engine = next(iter(server._connections))._transport._ssl
            assert engine.version() == {"TLSv1_2": "TLSv1.2", "TLSv1_3": "TLSv1.3"}[version.name]


@pytest.mark.parametrize(
    "address", ["127.0.0.1:0", "localhost:0", pytest.param("unix:{}/socket", marks=pytest.mark.posix("Unix sockets"))]
)
async def test_tls_works_on_ip_host_name_and_unix_socket_addresses(address, site, socket_folder):
    async with secured(site.for_server(), site.for_client(), address=address.format(socket_folder)) as (_, _, stub):
        assert await stub.unary(b"x") == b"x"


async def test_scheme_header_is_https_with_tls_and_http_without(site):
    async with secured(site.for_server(), site.for_client(), scheme="https://") as (_, channel, stub):
        assert await stub.unary(b"x") == b"x"
        assert (b":scheme", b"https") in channel.context.methods.known["/test.Echo/Unary"].template.fields
    async with secured(None, None) as (_, channel, stub):
        assert await stub.unary(b"x") == b"x"
        assert (b":scheme", b"http") in channel.context.methods.known["/test.Echo/Unary"].template.fields


async def test_listen_rejects_a_url_scheme_that_contradicts_the_tls_setting(site):
    async with Server([Echo()], tls=site.for_server()) as server:
        with pytest.raises(ConfigurationError, match="requires plaintext"):
            await server.listen("http://127.0.0.1:0")
        assert (await server.listen("https://127.0.0.1:0"))[0].startswith("127.0.0.1:")
    async with Server([Echo()]) as server:
        with pytest.raises(ConfigurationError, match="without tls="):
            await server.listen("https://127.0.0.1:0")


async def test_server_name_overrides_target_host_in_certificate_verification(site):
    server = site.for_server(site.authority.issue(hosts=("node.example",)))
    async with secured(server, site.for_client(server_name="node.example")) as (_, _, stub):
        assert await stub.unary(b"x") == b"x"


async def test_tls_works_over_a_custom_connector(site):
    with anyio.fail_after(HANG):
        async with (
            Server([Echo()], codec=RawCodec(), tls=site.for_server()) as server,
            anyio.create_task_group() as tasks,
        ):
            network = MemoryConnector(tasks, server.serve_stream)
            async with Channel("localhost:1", codec=RawCodec(), connector=network, tls=site.for_client()) as channel:
                data = bytes(3_000_000)
                assert await EchoStub(channel).unary(data) == data
            server.close()


# --- who is there ----------------------------------------------------------------------------------


@pytest.mark.parametrize("verification", ["none", "optional", "required"])
async def test_verified_peer_certificates_are_visible_to_handler_and_caller(verification, site):
    server = site.for_mtls(client_verification=verification)
    async with secured(server, site.with_certificate()) as (_, _, stub):
        seen = (await stub.unary(b"peer?")).decode()
        assert seen == (
            "nobody" if verification == "none" else f"client-1 localhost 127.0.0.1 ::1 {site.client.serial}"
        )
        async with stub.chat() as stream:
            await stream.send_request()
            certificate = stream.peer.certificate
            assert (certificate.common_name, str(certificate)) == ("server-1", "server-1")
            assert certificate.serial_number == site.server.serial
            assert ssl.DER_cert_to_PEM_cert(certificate.der).encode().split() == site.server.chain.split()
            assert ("DNS", "localhost") in stream.peer.cert()["subjectAltName"]
            assert hash(stream.peer) == hash(stream.peer)


async def test_optional_mtls_accepts_no_certificate_but_rejects_an_untrusted_one(site, caplog):
    server = site.for_mtls(client_verification="optional")
    async with secured(server, site.for_client()) as (_, _, stub):
        assert await stub.unary(b"peer?") == b"nobody"
    text = await refusal(server, site.for_client(site.stranger.issue()), caplog, logged="unknown authority")
    assert "the server refused our certificate" in text


async def test_a_failed_handshake_ends_no_other_connection(site):
    """Though one thread has them all, and OpenSSL one list of errors for it."""
    async with secured(site.for_server(), site.for_client()) as (server, channel, stub):
        assert await stub.unary(b"x") == b"x"
        connection = channel.subchannel.connection
        host, _, port = server.addresses[0].rpartition(":")
        async with await anyio.connect_tcp(host, int(port)) as stranger:
            await stranger.send(b"\x16\x03\x01\x00\x05hello")
            with pytest.raises(anyio.EndOfStream):
                while True:
                    await stranger.receive()
            assert await stub.unary(b"y") == b"y"
        assert channel.subchannel.connection is connection


# --- refusals by the server --------------------------------------------------------------------------


@pytest.fixture(params=[ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def version(request, monkeypatch):
    """The newest version of TLS that anybody speaks."""
    limit_versions(monkeypatch, request.param)


def limit_versions(monkeypatch, newest):
    """Make it the newest version that servers speak."""

    def limited(config, *, server, seen):
        context = build_context(config, server=server, seen=seen)
        if server:
            context.maximum_version = newest
        return context

    monkeypatch.setattr("orbit_net._rpc.transport.security.credentials.build_context", limited)


@pytest.mark.usefixtures("version")
async def test_missing_client_certificate_is_diagnosed_on_both_sides(site, caplog):
    text = await refusal(site.for_mtls(), site.for_client(), caplog, logged="the client sent no certificate")
    assert "requires a client certificate" in text


@pytest.mark.usefixtures("version")
async def test_expired_client_certificate_is_diagnosed_on_both_sides(site, caplog):
    tls = site.for_client(site.authority.expired())
    text = await refusal(site.for_mtls(), tls, caplog, logged="the client's certificate has expired")
    assert re.search(r"our certificate.*expired", text)


@pytest.mark.usefixtures("version")
async def test_client_certificate_from_unknown_ca_is_diagnosed_on_both_sides(site, caplog):
    tls = site.for_client(site.stranger.issue())
    logged = "the client's certificate is signed by an unknown authority (CA)"
    text = await refusal(site.for_mtls(), tls, caplog, logged=logged)
    assert re.search(r"our certificate.*CA.*unknown", text)


# --- refusals by the client --------------------------------------------------------------------------


async def test_expired_server_certificate_is_diagnosed_on_both_sides(site, caplog):
    logged = "the client refused our certificate: it has expired"
    text = await refusal(site.for_server(site.authority.expired()), site.for_client(), caplog, logged=logged)
    assert "the server's certificate has expired" in text


async def test_not_yet_valid_server_certificate_is_rejected(site, caplog):
    from support.certificates import DAY, NOW

    server = site.for_server(site.authority.issue(start=NOW + DAY, end=NOW + 2 * DAY))
    assert "not valid yet" in await refusal(server, site.for_client(), caplog, logged="")


async def test_server_certificate_from_unknown_ca_is_diagnosed_on_both_sides(site, caplog):
    logged = "the client refused our certificate: it is signed by an authority (CA) that is unknown there"
    for tls in (site.for_client(ca=site.stranger.pem), TlsConfig()):
        text = await refusal(site.for_server(), tls, caplog, logged=logged)
        assert re.search(r"server's certificate.*unknown authority", text)


@pytest.mark.parametrize("name", [None, "node.example"])
async def test_server_certificate_for_another_host_is_rejected(name, site, caplog):
    server = site.for_server(site.authority.issue(hosts=("other.example",)))
    text = await refusal(server, site.for_client(server_name=name), caplog, logged="the client refused our certificate")
    assert f"not for '{name or '127.0.0.1'}'" in text


# --- versions, ALPN, other protocols -----------------------------------------------------------------


async def test_tls_version_mismatch_is_diagnosed_on_both_sides(site, caplog, monkeypatch):
    limit_versions(monkeypatch, ssl.TLSVersion.TLSv1_2)
    tls = site.for_client(minimum_version="1.3")
    text = await refusal(site.for_server(), tls, caplog, logged="version of TLS")
    assert "version of TLS" in text


@asynccontextmanager
async def foreign_server(context, serve=None):
    """Give the target of a server by anyio's own TLS."""
    with anyio.fail_after(HANG):
        listener = await anyio.create_tcp_listener(local_host="127.0.0.1")
        port = listener.extra(anyio.abc.SocketAttribute.local_port)
        if context is not None:
            listener = TLSListener(listener, context, standard_compatible=False)

        async def handle(stream):
            async with stream:
                try:
                    await (serve or drop)(stream)
                except (anyio.EndOfStream, anyio.BrokenResourceError, ssl.SSLError):
                    return

        async with listener, anyio.create_task_group() as tasks:
            tasks.start_soon(listener.serve, handle)
            yield f"127.0.0.1:{port}"
            tasks.cancel_scope.cancel()


async def drop(stream):
    """Read to the end."""
    while True:
        await stream.receive()


async def failing_call(target, tls):
    """Return the text of a call's UNAVAILABLE."""
    async with Channel(target, codec=RawCodec(), tls=tls) as channel:
        with pytest.raises(RpcError) as caught:
            await EchoStub(channel).unary(b"x")
    assert caught.value.status is Status.UNAVAILABLE
    return caught.value.message


async def test_client_rejects_a_tls_server_without_alpn_h2(site):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    files = site.server.write(site.directory, "server")
    context.load_cert_chain(files["certificate"], files["private_key"])
    async with foreign_server(context) as target:
        text = await failing_call(target, site.for_client())
    assert "ALPN h2" in text


async def test_server_rejects_and_logs_a_tls_client_without_alpn_h2(site, caplog):
    context = ssl.create_default_context(cafile=site.ca)
    async with secured(site.for_server(), site.for_client()) as (_, channel, stub):
        host, port = channel.target.split(":")
        stream = await anyio.connect_tcp(host, int(port))
        client = await TLSStream.wrap(stream, hostname="localhost", ssl_context=context, standard_compatible=False)
        async with client:
            with pytest.raises(anyio.EndOfStream):
                await client.receive()
        await until(lambda: "ALPN h2" in caplog.text)
        assert await stub.unary(b"x") == b"x"


async def test_plaintext_channel_to_a_tls_port_is_diagnosed_on_both_sides(site, caplog):
    text = await refusal(site.for_server(), None, caplog, logged="the client speaks HTTP/2 in plain text")
    assert "server speaks TLS" in text


@pytest.mark.parametrize(
    ("first", "words"),
    [(b"GET / HTTP/1.1\r\n\r\n", "the client speaks HTTP/1 in plain text"), (b"\x00\x01", "does not speak TLS")],
)
async def test_non_tls_bytes_on_a_tls_port_get_an_alert_and_are_logged(first, words, site, caplog):
    async with secured(site.for_server(), site.for_client()) as (_, channel, stub):
        host, port = channel.target.split(":")
        async with await anyio.connect_tcp(host, int(port)) as stream:
            await stream.send(first)
            assert (await stream.receive())[:2] == b"\x15\x03"
        await until(lambda: words in caplog.text)
        assert await stub.unary(b"x") == b"x"


async def test_tls_channel_to_a_plaintext_port_is_diagnosed_on_both_sides(site, caplog):
    caplog.set_level(logging.DEBUG, "orbit_net.server")
    async with secured(None, site.for_client()) as (_, _, stub):
        with pytest.raises(RpcError, match=r"server.*HTTP/2 in plain text"):
            await stub.unary(b"x")
        await until(lambda: "client speaks TLS" in caplog.text)


async def test_tls_channel_error_quotes_a_plaintext_http1_response(site):
    async def serve(stream):
        await stream.receive()
        await stream.send(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    async with foreign_server(None, serve) as target:
        text = await failing_call(target, site.for_client())
    assert re.search(r"plain text.*HTTP/1\.1 400", text)


async def test_server_closing_during_the_tls_handshake_is_reported_as_such(site):
    async def serve(stream):
        await stream.receive()

    async with foreign_server(None, serve) as target:
        text = await failing_call(target, site.for_client())
    assert "during the" in text


# --- the last words of a server that resets ----------------------------------------------------------


class Resetting:
    """A byte stream that ends with a reset after what it was given to say."""

    def __init__(self, *words):
        self.words = list(words)
        self.extra_attributes = {}

    async def receive(self, max_bytes=65_536):
        await anyio.lowlevel.checkpoint()
        if self.words:
            return self.words.pop(0)
        raise anyio.BrokenResourceError("reset by peer")

    async def send(self, data):
        await anyio.lowlevel.checkpoint()
        raise anyio.BrokenResourceError("broken pipe")

    async def send_eof(self):
        raise anyio.BrokenResourceError("broken pipe")

    async def aclose(self):
        await anyio.lowlevel.checkpoint()

    def extra(self, attribute, default):
        return default


@pytest.mark.parametrize("words", [(b"\x15\x03\x03\x00\x02\x02\x0a",), (b"\x15", b"\x03\x03")])
@pytest.mark.usefixtures("virtual_time")
async def test_tls_alert_is_reported_instead_of_the_connection_reset_after_it(words):
    async def connector():
        return Resetting(*words)

    async with Channel("node1:1", codec=RawCodec(), connector=connector) as channel:
        with pytest.raises(RpcError, match="server speaks TLS"):
            await EchoStub(channel).unary(b"x")


async def test_connection_reset_without_an_alert_is_reported_as_a_reset():
    async def connector():
        return Resetting()

    async with Channel("node1:1", codec=RawCodec(), connector=connector) as channel:
        with pytest.raises(RpcError, match="reset by peer"):
            await EchoStub(channel).unary(b"x")


# --- slow and broken handshakes ----------------------------------------------------------------------


async def test_server_drops_a_stalled_tls_handshake_after_the_timeout(site, caplog):
    settings = ServerSettings(patience=PeerTimeoutSettings(handshake=0.2))
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec(), tls=site.for_server(), settings=settings) as server:
            ours, theirs = memory_pair()
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(server.serve_stream, theirs)
                async with ours:
                    await ours.send(b"\x16\x03\x01")
                    with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
                        await ours.receive()
    assert "timed out after 0.2 s" in caplog.text


async def test_stalled_tls_handshake_does_not_block_other_clients(site):
    async with secured(site.for_server(), site.for_client()) as (_, channel, stub):
        host, port = channel.target.split(":")
        async with await anyio.connect_tcp(host, int(port)):
            assert await stub.unary(b"x") == b"x"


async def test_server_and_channel_can_close_during_a_tls_handshake(site):
    backoff = BackoffPolicy()
    with anyio.fail_after(HANG):
        async with Server([Echo()], codec=RawCodec(), tls=site.for_server()) as server:
            [target] = await server.listen("127.0.0.1:0")
            host, port = target.split(":")
            stream = await anyio.connect_tcp(host, int(port))
            await stream.send(b"\x16")
        async with stream:
            with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
                await stream.receive()
        async with foreign_server(None) as target:
            settings = ChannelSettings(backoff=backoff)
            async with Channel(target, codec=RawCodec(), tls=site.for_client(), settings=settings) as channel:
                with pytest.raises(RpcError) as caught:
                    await EchoStub(channel).unary(b"x", timeout=0.1)
    assert caught.value.status is Status.DEADLINE_EXCEEDED


# --- the stream --------------------------------------------------------------------------------------


@asynccontextmanager
async def tls_pair(site):
    """Give the two ends of a TLS connection in memory, and the client's transport."""
    with anyio.fail_after(HANG):
        ours, theirs = memory_pair()
        server = Credentials(site.for_server(), server=True)
        client = Credentials(site.for_client(), server=False)
        ends = {}

        async def accept():
            ends["server"] = await server.accept(theirs)

        async def connector():
            return ours

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(accept)
            ends["client"] = await client.connect(connector, "localhost", "test")
        async with ours, theirs:
            yield ends["client"], ends["server"], ours


async def test_tls_stream_delivers_pending_data_then_eof_with_or_without_close_notify(site):
    for polite in (True, False):
        async with tls_pair(site) as (client, server, transport):
            assert isinstance(client, TlsStream)
            for end in (client, server):
                await end.send(b"first")
            assert (await client.receive(), await server.receive()) == (b"first", b"first")
            await client.send(b"last")
            await (client.send_eof() if polite else transport.aclose())
            assert await server.receive() == b"last"
            with pytest.raises(anyio.EndOfStream):
                await server.receive()


async def test_tls_stream_discards_incoming_data_after_sending_close_notify(site):
    """What arrives after our own end is dropped without an error, so the peer is not reset."""
    async with tls_pair(site) as (client, server, _):
        await server.send(b"read")
        assert await client.receive() == b"read"
        await server.send(b"unread")
        await client.send_eof()
        await server.send_eof()
        with pytest.raises(anyio.EndOfStream):
            await client.receive()


async def test_corrupt_tls_record_raises_broken_resource_error(site):
    async with tls_pair(site) as (_, server, transport):
        await transport.send(b"\x17\x03\x03\x00\x20" + bytes(32))
        with pytest.raises(anyio.BrokenResourceError, match="TLS failed"):
            await server.receive()


async def test_server_negotiates_h2_and_closes_cleanly_with_a_foreign_tls_client(site):
    context = ssl.create_default_context(cafile=site.ca)
    context.set_alpn_protocols(["h2"])
    async with secured(site.for_server(), site.for_client()) as (server, channel, _):
        host, port = channel.target.split(":")
        stream = await anyio.connect_tcp(host, int(port))
        async with await TLSStream.wrap(stream, hostname="localhost", ssl_context=context) as client:
            peer = RawPeer(client)
            await peer.send(PREFACE, peer.settings())
            await peer.frame()
            server.close()
            await peer.until_closed()


@pytest.mark.parametrize(
    ("common_name", "hosts"),
    [
        ("localhost", None),
        ("localhost", ()),
        ("localhost", (URI,)),
        ("localhost", ("other.example", "10.0.0.1")),
        ("127.0.0.1", None),
        ("*", None),
    ],
)
async def test_server_certificate_is_matched_by_san_and_never_by_common_name(site, common_name, hosts):
    for names, accepted in ((hosts, False), ((*(hosts or ()), "localhost", "127.0.0.1"), True)):
        tls = site.for_server(site.authority.issue(common_name, hosts=names))
        async with Server([Echo()], codec=RawCodec(), tls=tls) as server:
            [target] = await server.listen("127.0.0.1:0")
            for name in ("localhost", "127.0.0.1"):
                async with Channel(target, codec=RawCodec(), tls=site.for_client(server_name=name)) as channel:
                    if accepted:
                        assert await EchoStub(channel).unary(b"x") == b"x"
                        continue
                    with pytest.raises(RpcError, match="host name mismatch") as caught:
                        await EchoStub(channel).unary(b"x")
                    assert caught.value.status is Status.UNAVAILABLE


class Members(Echo):
    """Serves those whose certificate is for a name that it knows."""

    async def unary(self, request):
        names = current_call().peer.certificate.names
        if not {"node-1", URI} & set(names):
            raise GRPCError(Status.PERMISSION_DENIED, f"{names}")
        return request


@pytest.mark.parametrize(
    ("common_name", "hosts", "accepted"),
    [
        ("node-1", None, False),
        (URI, None, False),
        ("x", ("node-1",), True),
        ("x", (URI,), True),
        ("node-1", ("x",), False),
    ],
)
async def test_client_certificate_names_exclude_the_common_name(site, common_name, hosts, accepted):
    async with Server([Members()], codec=RawCodec(), tls=site.for_mtls()) as server:
        [target] = await server.listen("127.0.0.1:0")
        tls = site.for_client(site.authority.issue(common_name, hosts=hosts))
        async with Channel(target, codec=RawCodec(), tls=tls) as channel:
            if accepted:
                assert await EchoStub(channel).unary(b"x") == b"x"
                return
            with pytest.raises(RpcError) as caught:
                await EchoStub(channel).unary(b"x")
            assert (caught.value.status, caught.value.message) == (Status.PERMISSION_DENIED, str(tuple(hosts or ())))
