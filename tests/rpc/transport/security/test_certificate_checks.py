"""Bad reloads, revocation lists, contexts chosen by SNI, and the log of failed handshakes."""

import ssl
from base64 import b64decode
from contextlib import asynccontextmanager, nullcontext, suppress

import anyio
import pytest

from orbit_net._rpc.transport.security.x509 import revoked_in, validity_of
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.net import TlsConfig
from orbit_net.server import Server
from support import x509
from support.certificates import DAY, NOW, Site
from support.echo import Echo, EchoStub, RawCodec
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


@pytest.fixture
def site(tmp_path):
    return Site(tmp_path)


@asynccontextmanager
async def serving(tls, **options):
    async with Server([Echo()], codec=RawCodec(), tls=tls, **options) as server:
        [target] = await server.listen("127.0.0.1:0")
        yield server, target


async def call(target, tls, **options):
    async with Channel(target, codec=RawCodec(), tls=tls, **options) as channel:
        await EchoStub(channel).unary(b"", timeout=HANG)


@pytest.mark.parametrize(("days", "fault"), [(-3, "expired at"), (2, "is not valid before")])
async def test_reload_keeps_a_valid_certificate_instead_of_an_invalid_one(site, days, fault, caplog):
    async with serving(site.for_server(poll_interval=0)) as (server, target):
        start = NOW + days * DAY
        site.authority.issue("another name", start=start, end=start + DAY).write(site.directory, "server")
        for _ in range(2):
            await call(target, site.for_client())
        assert caplog.text.count(fault) == 1
        with pytest.raises(ConfigurationError, match=fault):
            server.tls.reload()


@pytest.mark.slow
async def test_reload_keeps_a_servers_certificate_instead_of_one_for_clients(site, caplog):
    async with serving(site.for_server(poll_interval=0)) as (server, target):
        site.authority.issue(purposes=["clientAuth"]).write(site.directory, "server")
        for _ in range(2):
            await call(target, site.for_client())
        assert caplog.text.count("serverAuth") == 1
        with pytest.raises(ConfigurationError, match="serverAuth"):
            server.tls.reload()
        for purposes in (["serverAuth"], ["msSGC"], ["nsSGC"], []):
            site.stranger.issue(purposes=purposes).write(site.directory, "server")
            server.tls.reload()
            await call(target, site.for_client(ca=site.stranger.pem))


async def test_certificate_for_clients_warns_only_on_a_server_which_still_starts_and_reloads(site, caplog):
    pair = site.authority.issue(purposes=["clientAuth"])
    async with serving(site.for_mtls()) as (_, target):
        await call(target, site.for_client(pair))
    assert "serverAuth" not in caplog.text
    pair.write(site.directory, "server")
    async with serving(site.for_server()) as (server, _):
        server.tls.reload()
    assert caplog.text.count("serverAuth") == 2


async def test_client_warns_once_when_its_renewed_certificate_is_only_for_servers(site, caplog):
    config = site.for_client(**site.authority.issue().write(site.directory, "renewed"))
    async with serving(site.for_server()) as (_, target), Channel(target, tls=config) as channel:
        site.authority.issue(purposes=["serverAuth"]).write(site.directory, "renewed")
        for _ in range(2):
            channel.tls.reload()
        await call(target, config)
    assert caplog.text.count("clientAuth") == 1


async def test_server_with_an_expired_certificate_warns_and_still_reloads(site, caplog):
    site.authority.expired().write(site.directory, "server")
    async with serving(site.for_server()) as (server, target):
        assert "peers will reject the certificate" in caplog.text
        server.tls.reload()
        site.server.write(site.directory, "server")
        server.tls.reload()
        await call(target, site.for_client())


@pytest.mark.parametrize(("broken", "fault"), [({}, "failed with KeyError"), ({"hush": None}, "returned a NoneType")])
async def test_failing_password_function_keeps_the_old_certificate(site, broken, fault, caplog):
    store = {"hush": "sesame"}
    files = site.server.write(site.directory, password="sesame")
    async with serving(TlsConfig(**files, password=lambda: store["hush"], poll_interval=0.01)) as (_, target):
        store = broken
        site.stranger.issue().write(site.directory, password="sesame")
        await until(lambda: f"the password function {fault}" in caplog.text)
        await call(target, site.for_client())
    assert "hush" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["grpc", "grpc-web", "connect"])
async def test_crl_in_ca_rejects_only_the_listed_peers(site, protocol, caplog):
    ca = site.authority.pem + site.stranger.pem
    tls = site.for_mtls(ca=ca + site.authority.revoke(site.client))
    async with serving(tls, web=True) as (_, target):
        for authority in (site.authority, site.stranger):  # the second has no CRL
            await call(target, site.for_client(authority.issue()), protocol=protocol)
        with pytest.raises(RpcError):
            await call(target, site.with_certificate(), protocol=protocol)
        await until(lambda: "the client's certificate is revoked" in caplog.text)
        wary = site.for_client(site.authority.issue(), ca=ca + site.authority.revoke(site.server))
        with pytest.raises(RpcError, match="server's certificate is revoked"):
            await call(target, wary, protocol=protocol)


@pytest.mark.parametrize(
    "spelling", [(0x13, b"test authority"), (0x0C, b" Test  AUTHORITY"), (0x1E, "test authority".encode("utf-16-be"))]
)
async def test_crl_counts_however_it_spells_its_issuer(site, spelling):
    crl = site.authority.revoke(site.client, spelling=spelling)
    async with serving(site.for_mtls(ca=site.authority.pem + crl)) as (_, target):
        await call(target, site.for_client(site.authority.issue()))
        with pytest.raises(RpcError):
            await call(target, site.with_certificate())


async def test_certificate_that_starts_in_the_year_1_loads(site):
    pair = site.authority.issue(start=NOW.replace(year=1, month=1, day=1, hour=0, minute=0, second=0))
    async with serving(site.for_mtls(pair)) as (_, target):
        await call(target, site.for_client(pair))


def in_der(crl):
    return b64decode(crl.split(b"-----")[2])


@pytest.mark.parametrize(
    "written",
    [
        pytest.param(in_der, id="DER"),
        pytest.param(lambda crl: crl.decode().encode("utf-16-le"), id="UTF-16"),
        pytest.param(lambda crl: crl.decode().encode("utf-16"), id="UTF-16 with BOM"),
        pytest.param(lambda crl: b'"' + crl.replace(b"\n", rb"\n") + b'"\n', id="quoted"),
    ],
)
def test_crl_that_cannot_be_read_is_refused(site, written):
    ca = site.authority.pem + written(site.authority.revoke(site.client))
    with pytest.raises(ConfigurationError, match="holds a CRL"):
        Server([], tls=site.for_mtls(ca=ca))
    with pytest.raises(ConfigurationError, match="holds a CRL"):
        Channel("localhost:1", tls=TlsConfig(ca=ca))


@pytest.mark.parametrize(
    ("written", "is_revoked"),
    [
        pytest.param(lambda crl: b"# " + crl.replace(b"\n", b"\n# "), False, id="commented out"),
        pytest.param(lambda crl: "The X509 CRL of Zürich 0ä\n".encode() + crl, True, id="with a title"),
    ],
)
async def test_text_around_a_crl_is_accepted(site, written, is_revoked):
    ca = site.authority.pem + written(site.authority.revoke(site.client))
    async with serving(site.for_mtls(ca=ca)) as (_, target):
        with pytest.raises(RpcError) if is_revoked else nullcontext():
            await call(target, site.with_certificate())


async def test_reload_with_an_unreadable_crl_keeps_the_old_list(site, tmp_path):
    ca, crl = tmp_path / "trusted.pem", site.authority.revoke(site.client)
    ca.write_bytes(site.authority.pem + crl)
    async with serving(site.for_mtls(ca=ca)) as (server, target):
        ca.write_bytes(site.authority.pem + in_der(crl))
        with pytest.raises(ConfigurationError, match="in DER"):
            server.tls.reload()
        await call(target, site.for_client(site.authority.issue()))
        with pytest.raises(RpcError):
            await call(target, site.with_certificate())


def test_expired_intermediate_is_logged_unless_it_is_redundant(site, caplog):
    expired = site.stranger.expired("test authority").chain
    valid = site.stranger.issue("test authority").chain
    cross_signature = site.authority.expired("another authority").chain
    for rest in (valid + cross_signature, expired + valid, expired):
        Server([], tls=site.for_server(certificate=site.server.chain + rest))
        assert ("its intermediate expired" in caplog.text) == (rest == expired)


@pytest.mark.parametrize("prefix", [b"# ", b"// ", b"  "])
def test_commented_blocks_are_ignored_but_an_indented_crl_counts(site, prefix):
    old = site.authority.expired().chain + site.authority.revoke(site.client)
    pem = b"".join(prefix + line for line in old.splitlines(keepends=True)) + site.server.chain
    assert validity_of(pem) == validity_of(site.server.chain)
    assert bool(revoked_in(pem)) == prefix.isspace()


def test_truncated_certificate_or_crl_is_a_value_error(site):
    assert validity_of(site.server.chain)[1] == (NOW + DAY).replace(microsecond=0)
    assert not revoked_in(site.authority.revoke())
    for size in range(len(site.server.der)):
        for label, read in (("CERTIFICATE", validity_of), ("X509 CRL", revoked_in)):
            with pytest.raises(ValueError, match=r"truncated|unpack"):
                read(x509.pem(label, site.server.der[:size]))


async def test_context_chosen_by_sni_has_alpn_and_keeps_its_demand_for_a_certificate(site, caplog):
    first, chosen = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    first.load_cert_chain(*site.stranger.issue().write(site.directory).values())
    chosen.load_cert_chain(*site.server.write(site.directory).values())
    first.sni_callback = lambda connection, name, _: setattr(connection, "context", chosen)
    choose = first.sni_callback
    async with serving(first) as (_, target):
        await call(target, site.for_client(server_name="localhost"))
        if callable(choose):  # PyPy returns an object that holds the function
            first.sni_callback.generation = 2
            assert choose.generation == first.sni_callback.generation == 2
        chosen.verify_mode = ssl.CERT_REQUIRED
        with pytest.raises(RpcError):
            await call(target, site.for_client(server_name="localhost"))
        await until(lambda: "chosen by SNI requires one" in caplog.text)


@pytest.mark.parametrize(
    ("server_name", "protocols", "web"),
    [(None, ["http/1.1"], False), ("localhost", ["http/1.1", "h2"], False), ("localhost", [], True)],
)
async def test_another_server_with_the_same_context_keeps_its_alpn_after_sni(site, server_name, protocols, web):
    first, website = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    for context in (first, website):
        context.load_cert_chain(*site.server.write(site.directory).values())
    website.set_alpn_protocols(protocols)
    names = []
    website.sni_callback = lambda connection, name, _: names.append(name)
    first.sni_callback = lambda connection, name, _: setattr(connection, "context", website if name else first)
    async with serving(first, web=web) as (_, target):
        await call(target, site.for_client(server_name=server_name))
    assert not names
    assert negotiated(site, first, ["h2", "http/1.1"]) == "http/1.1"


@pytest.mark.parametrize("protocol", ["http/1.1", "acme-tls/1"])
async def test_context_chosen_by_sni_keeps_an_alpn_list_without_h2(site, protocol):
    first, chosen = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    chosen.load_cert_chain(*site.server.write(site.directory).values())
    chosen.set_alpn_protocols([protocol])
    first.sni_callback = lambda connection, *_: setattr(connection, "context", chosen)
    async with serving(first) as (_, target):
        with pytest.raises(RpcError):
            await call(target, site.for_client(server_name="localhost"))
    assert negotiated(site, first, ["h2", protocol]) == protocol


async def test_context_chosen_by_sni_keeps_an_alpn_list_that_is_set_after_its_first_use(site):
    first, chosen = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    chosen.load_cert_chain(*site.server.write(site.directory).values())
    first.sni_callback = lambda connection, *_: setattr(connection, "context", chosen)
    async with serving(first) as (_, target):
        await call(target, site.for_client(server_name="localhost"))
        chosen.set_alpn_protocols(["http/1.1", "h2"])
        await call(target, site.for_client(server_name="localhost"))
    assert negotiated(site, first, ["h2", "http/1.1"]) == "http/1.1"


def negotiated(site, first, protocols):
    browser = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    browser.load_verify_locations(site.ca)
    browser.set_alpn_protocols(protocols)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = browser.wrap_bio(down, up, server_hostname="localhost")
    for side in [client, first.wrap_bio(up, down, server_side=True)] * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return client.selected_alpn_protocol()


async def test_tcp_probe_does_not_hide_the_next_failed_handshake(site, caplog):
    caplog.set_level("WARNING")
    async with serving(site.for_mtls()) as (_, target):
        probe = await anyio.connect_tcp("127.0.0.1", int(target.rpartition(":")[2]))
        await probe.aclose()
        await until(lambda: "TCP probe" in caplog.text)
        with pytest.raises(RpcError):
            await call(target, site.for_client())
        await until(lambda: "the client sent no certificate" in caplog.text)


@pytest.mark.parametrize(
    ("line_break", "cause"), [(b"\n    ", "is indented"), (rb"\n", "in place of line breaks"), (b" ", "on one line")]
)
@pytest.mark.parametrize("part", ["certificate", "private_key", "ca"])
def test_pem_with_damaged_lines_is_rejected_with_the_cause(site, part, line_break, cause):
    intact = site.for_mtls()
    with open(getattr(intact, part), "rb") as file:
        damaged = file.read().replace(b"\n", line_break).decode()
    with pytest.raises(ConfigurationError, match=cause) as caught:
        Server([], tls=site.for_mtls(**{part: damaged}))
    assert damaged[40:60] not in str(caught.value)
