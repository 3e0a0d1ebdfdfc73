"""TlsConfig: validation, credentials from files, memory and providers, trust anchors, and server names."""

import logging
import os
import ssl
import tempfile
import threading
from pathlib import Path
from unittest.mock import ANY

import anyio
import pytest

from orbit_net._rpc.transport.security.credentials import signature
from orbit_net._rpc.transport.security.memory_file import memory_file
from orbit_net._rpc.transport.security.tls import tls_for
from orbit_net.client import Channel, ConnectionPool, TlsMaterial
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.net import Credentials, TlsConfig
from orbit_net.server import Server
from support import x509
from support.certificates import DAY, HOSTS, NOW, Authority, Pair
from support.echo import Echo, EchoStub, RawCodec
from support.machine import needs_descriptor_paths
from support.memory import HANG
from support.platforms import WINDOWS
from support.settle import until

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"private_key": "x.key"}, "require a certificate"),
        ({"password": "secret"}, "require a certificate"),
        ({"client_verification": "maybe"}, "'none', 'optional', 'required'"),
        ({"minimum_version": "1.1"}, "'1.2', '1.3'"),
        ({"server_name": ""}, "host name"),
        ({"server_name": ".example.org"}, "host name"),
        ({"server_name": "a b"}, "host name"),
        ({"server_name": "bücher.example"}, "ASCII"),
        ({"server_name": ":443"}, "host name"),
        ({"poll_interval": -1}, "poll_interval is -1"),
        ({"certificate": 5}, "certificate is of type int"),
        ({"provider": b"pem"}, "provider is of type bytes"),
    ],
)
def test_invalid_tls_config_values_are_rejected(values, words):
    with pytest.raises(ConfigurationError, match=words):
        TlsConfig(**values)


def test_tls_config_repr_hides_the_password(tmp_path):
    assert "hunter2" not in repr(TlsConfig(certificate=tmp_path / "x", password="hunter2"))


def test_https_target_defaults_to_tls_and_http_target_rejects_it():
    config = TlsConfig(minimum_version="1.3")
    assert tls_for("https://node1:1", None) == TlsConfig()
    assert tls_for("https://node1:1", config) is config
    assert tls_for("node1:1", config) is config
    assert tls_for("unix:/a", config) is config
    assert tls_for("node1:1", None) is None
    assert tls_for("http://node1:1", None) is None
    with pytest.raises(ConfigurationError, match=r"'http://node1:1' requires plaintext"):
        Channel("http://node1:1", tls=config)


def test_tls_server_name_becomes_the_authority():
    channel = Channel("127.0.0.1:1", tls=TlsConfig(server_name="node1.example"))
    assert channel.context.methods.authority == b"node1.example"
    assert Channel("https://node1:1").context.methods.authority == b"node1:1"


@pytest.fixture
def broken(site, tmp_path):
    """Files with something wrong, by name."""
    other = site.authority.issue()
    (tmp_path / "empty").write_bytes(b"")
    (tmp_path / "cut").write_bytes(site.server.chain[:-100])
    (tmp_path / "cut.key").write_bytes(site.server.key_pem()[:-80] + b"\n-----END PRIVATE KEY-----\n")
    (tmp_path / "other.key").write_bytes(other.key_pem())
    other.write(tmp_path, "locked", password="right")
    (tmp_path / "bad.ca").write_bytes(b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    return tmp_path


BROKEN = [
    ({}, "needs a certificate"),
    ({"certificate": "none"}, "the certificate '.*none' cannot be read: No such file"),
    ({"certificate": ""}, "the certificate '.*' cannot be read: (Is a directory|Permission denied)"),
    ({"certificate": "empty"}, "the certificate '.*empty' holds no PEM certificate"),
    ({"certificate": "other.key"}, "the certificate '.*other.key' holds no PEM certificate"),
    ({"certificate": "cut", "private_key": "other.key"}, "the certificate '.*cut' or its key '.*other.key' is broken"),
    ({"certificate": "server.crt"}, "the private key '.*server.crt' holds no PEM key"),
    ({"certificate": "server.crt", "private_key": "none"}, "the private key '.*none' cannot be read"),
    ({"certificate": "server.crt", "private_key": "cut.key"}, "server.crt' or its key '.*cut.key' is broken"),
    (
        {"certificate": "server.crt", "private_key": "other.key"},
        "the private key '.*other.key' does not belong to the certificate '.*server.crt'",
    ),
    ({"certificate": "locked.crt", "private_key": "locked.key"}, "'.*locked.key' is encrypted, and no password"),
    (
        {"certificate": "locked.crt", "private_key": "locked.key", "password": "wrong"},
        "its key '.*locked.key' is broken, or the password is wrong",
    ),
    ({"client_verification": "required"}, "client_verification is 'required': it needs the ca"),
    ({"client_verification": "optional", "ca": "none"}, "the ca '.*none' cannot be read"),
    ({"client_verification": "optional", "ca": "empty"}, "the ca '.*empty' holds no PEM certificate"),
    ({"client_verification": "optional", "ca": "bad.ca"}, "the ca '.*bad.ca' is broken"),
    ({"client_verification": "optional", "ca": b"nothing"}, "the ca given as bytes holds no PEM certificate"),
]


@pytest.mark.parametrize(("files", "words"), BROKEN)
def test_server_rejects_unusable_tls_files_at_construction(files, words, broken, site):
    site.server.write(broken, "server")
    values = {
        name: broken / value if name in ("certificate", "private_key", "ca") and isinstance(value, str) else value
        for name, value in files.items()
    }
    if "client_verification" in values:
        values |= {"certificate": broken / "server.crt", "private_key": broken / "server.key"}
    with pytest.raises(ConfigurationError, match=words):
        Server([], tls=TlsConfig(**values))


def test_channel_rejects_an_unreadable_ca_file_at_construction(tmp_path):
    Channel("node1:1", tls=TlsConfig())
    with pytest.raises(ConfigurationError, match="cannot be read"):
        Channel("node1:1", tls=TlsConfig(ca=tmp_path / "none"))


def test_encrypted_key_combined_pem_and_commented_ca_are_accepted(site, tmp_path):
    files = site.server.write(tmp_path, "locked", password="right")
    Credentials(TlsConfig(**files, password="right"), server=True)
    both = tmp_path / "both.pem"
    both.write_bytes(site.server.chain + site.server.key_pem())
    ca = "# autorité\n".encode() + site.authority.pem
    Credentials(TlsConfig(certificate=both, ca=ca, client_verification="required"), server=True)


def test_failed_certificate_reload_keeps_the_previous_context(site, tmp_path):
    files = site.server.write(tmp_path)
    credentials = Credentials(TlsConfig(**files), server=True)
    first = credentials._context
    site.authority.issue().write(tmp_path, "other")
    os.replace(tmp_path / "other.crt", files["certificate"])
    with pytest.raises(ConfigurationError, match="does not belong"):
        credentials.reload()
    assert credentials._context is first
    os.replace(tmp_path / "other.key", files["private_key"])
    credentials.reload()
    assert credentials._context is not first


@pytest.mark.anyio
async def test_certificate_watch_skips_half_written_files_and_logs_once(site, tmp_path, caplog, monkeypatch):
    caplog.set_level(logging.INFO, "orbit_net.net")
    polls = []
    monkeypatch.setattr(
        "orbit_net._rpc.transport.security.credentials.signature",
        lambda config: (polls.append(config), signature(config))[1],
    )
    files = site.server.write(tmp_path)
    credentials = Credentials(TlsConfig(**files, poll_interval=0.01), server=True)
    first = credentials._context
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(credentials.watch)
        pair = Authority().issue()
        files["private_key"].write_bytes(b"")
        await until(lambda: "holds no PEM key" in caplog.text)
        seen = len(polls)
        await until(lambda: len(polls) > seen + 3)
        assert caplog.text.count("holds no PEM key") == 1
        assert credentials._context is first
        files["private_key"].unlink()
        await until(lambda: "cannot be read" in caplog.text)
        pair.write(tmp_path)
        await until(lambda: credentials._context is not first)
        tasks.cancel_scope.cancel()


@pytest.mark.anyio
async def test_certificate_watch_returns_without_files_or_poll_interval(site):
    await Credentials(TlsConfig(ca=site.authority.pem), server=False).watch()
    await Credentials(site.for_server(poll_interval=None), server=True).watch()


def pem_of(pair):
    return {"certificate": pair.chain, "private_key": pair.key_pem()}


async def call(target, tls):
    """Return "ok", or the message of the failure."""
    with anyio.fail_after(HANG):
        async with Channel(target, codec=RawCodec(), tls=tls) as channel:
            try:
                return (await EchoStub(channel).unary(b"ok")).decode()
            except RpcError as error:
                return error.message


async def outcome(server_tls, client_tls):
    async with Server([Echo()], codec=RawCodec(), tls=server_tls) as server:
        [target] = await server.listen("127.0.0.1:0")
        return await call(target, client_tls)


WITH_DEV_FD = [pytest.param(name, marks=needs_descriptor_paths) for name in ("linux", "macos")]


@pytest.fixture(params=["windows"] if WINDOWS else [*WITH_DEV_FD, "without /dev/fd"])
def platform(request, monkeypatch, tmp_path):
    """Hide what the platform lacks, and put temporary files into ``tmp_path``."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    if request.param != "linux":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    if request.param == "without /dev/fd":
        real = os.open
        monkeypatch.setattr(os, "open", lambda path, *a, **k: real(str(path).replace("/dev/fd", "/missing"), *a, **k))
    return request.param


@pytest.mark.parametrize("form", [bytes, bytes.decode])
async def test_mutual_tls_from_memory_leaves_no_file(site, form, platform, tmp_path):
    """The server has a separate encrypted key, the client one bundle."""
    ca = form(site.authority.pem)
    server = TlsConfig(
        certificate=form(site.server.chain),
        private_key=form(site.server.key_pem("right")),
        password="right",
        ca=ca,
        client_verification="required",
    )
    assert await outcome(server, TlsConfig(certificate=form(site.client.chain + site.client.key_pem()), ca=ca)) == "ok"
    assert server.files == ()
    assert list(tmp_path.iterdir()) == []


def test_in_memory_tls_key_needs_a_temporary_file_only_if_descriptors_have_no_paths(platform, tmp_path):
    """It is private, and removed also after an error."""
    seen = []

    def fail():
        with memory_file(b"key") as path:
            seen.extend([Path(path).read_bytes(), [one.stat().st_mode & 0o077 for one in tmp_path.rglob("*")]])
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert seen == [b"key", {"without /dev/fd": [0, 0], "windows": [ANY, ANY]}.get(platform, [])]
    assert list(tmp_path.iterdir()) == []


def test_memory_file_holds_content_larger_than_a_pipe_buffer(platform):
    with memory_file(b"x" * 2_000_000) as path:
        assert len(Path(path).read_bytes()) == 2_000_000


@pytest.mark.slow
async def test_tls_provider_is_called_before_each_handshake(site, caplog):
    """None, a failure and a mismatched pair each keep the certificate in use."""
    other = site.stranger.issue()
    results = iter(
        [
            TlsMaterial(**pem_of(site.server)),
            None,
            "no material",
            TlsMaterial(certificate=other.chain, private_key=site.server.key_pem()),
            TlsMaterial(**pem_of(other)),
        ]
    )
    tls = TlsConfig(provider=lambda: next(results), poll_interval=0)
    async with Server([Echo()], codec=RawCodec(), tls=tls) as server:
        [target] = await server.listen("127.0.0.1:0")
        for authority in (site.authority, site.authority, site.authority, site.stranger, site.stranger):
            assert await call(target, TlsConfig(ca=authority.pem)) == "ok"
    for reason in ("returned a str", "does not belong", "failed with StopIteration"):
        assert caplog.text.count(reason) == 1


async def test_polled_provider_replaces_the_ca_and_keeps_the_certificate(site):
    """Fields that the material leaves out are those of the config."""
    current = [None]
    tls = site.for_mtls(provider=lambda: current[0], poll_interval=0.01)
    client = TlsConfig(**pem_of(site.stranger.issue()), ca=site.ca)
    async with Server([Echo()], codec=RawCodec(), tls=tls) as server:
        [target] = await server.listen("127.0.0.1:0")
        assert await call(target, client) != "ok"
        before, current[0] = server.tls._context, TlsMaterial(ca=site.stranger.pem)
        await until(lambda: server.tls._context is not before)
        assert await call(target, client) == "ok"


async def test_channel_takes_its_client_certificate_from_a_provider(site):
    client = site.for_client(provider=lambda: TlsMaterial(**pem_of(site.client)))
    assert await outcome(site.for_mtls(), client) == "ok"


def test_initial_tls_provider_failure_is_raised():
    """There is no older certificate to fall back on."""
    with pytest.raises(ConfigurationError, match="provider failed with ZeroDivisionError"):
        Credentials(TlsConfig(provider=lambda: 1 / 0), server=True)


def issued_by(name, key, subject, subject_key, hosts=None, **more):
    return Pair(
        subject_key, subject=subject, issuer=name, issuer_key=key, start=NOW - DAY, end=NOW + DAY, hosts=hosts, **more
    )


async def test_intermediate_certificate_works_as_trust_anchor():
    key = x509.Key()
    middle = issued_by("root", x509.Key(), "middle", key, authority=True)
    leaf = issued_by("middle", key, "leaf", x509.Key(), HOSTS)
    assert await outcome(TlsConfig(**pem_of(leaf)), TlsConfig(ca=middle.chain)) == "ok"


@pytest.mark.slow
async def test_leaf_as_trust_anchor_is_still_verified(site):
    """It vouches for itself alone, for its own names, and until it expires."""
    pinned = TlsConfig(ca=site.server.chain)
    assert await outcome(site.for_server(), pinned) == "ok"
    assert "unknown authority" in await outcome(TlsConfig(**pem_of(site.client)), pinned)
    assert "mismatch" in await outcome(site.for_server(), TlsConfig(ca=site.server.chain, server_name="other.test"))
    expired = site.authority.expired()
    assert "expired" in await outcome(TlsConfig(**pem_of(expired)), TlsConfig(ca=expired.chain))
    forged = issued_by("server-1", site.server._key, "forged", x509.Key(), HOSTS)
    assert "no TLS connection" in await outcome(TlsConfig(**pem_of(forged)), pinned)


@pytest.fixture(scope="module")
def named():
    authority = Authority()
    pair = authority.issue("my_cn.other.test", hosts=("api.test", "*.svc.test", "*.test", "my_db.test", "::1"))
    return TlsConfig(**pem_of(pair)), authority.pem


@pytest.mark.parametrize(
    "name", ["api.test.", "api.test:443", "API.test.:443", "[::1]:443", "::1", "my_app.svc.test", "MY_db.test"]
)
async def test_server_name_matches_despite_case_port_trailing_dot_or_underscore(name, named):
    """As with grpcio."""
    assert await outcome(named[0], TlsConfig(ca=named[1], server_name=name)) == "ok"


@pytest.mark.parametrize(
    "name", ["my_app.a.svc.test", "my_app.test", "my_cn.other.test", "my_app", "other.example:443"]
)
async def test_server_name_outside_the_sans_and_wildcards_is_rejected(name, named):
    """A wildcard is one label below a domain, and the common name does not count."""
    assert "host name mismatch" in await outcome(named[0], TlsConfig(ca=named[1], server_name=name))


async def test_tls_server_name_with_underscore_still_needs_a_trusted_chain(named, site):
    """Only the name check is ours."""
    assert "unknown authority" in await outcome(named[0], site.for_client(server_name="my_app.svc.test"))


async def test_default_roots_are_read_from_the_grpc_environment_variable(site, tmp_path, monkeypatch):
    """The variable of gRPC counts without ``ca``, beside OpenSSL's; a missing file is an error."""
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(site.ca))
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    async with Channel("https://127.0.0.1:1") as channel:
        assert channel.tls._context.cert_store_stats()["x509"] == 1
    assert await outcome(site.for_server(), TlsConfig()) == "ok"
    assert "unknown authority" in await outcome(site.for_server(), TlsConfig(ca=site.stranger.pem))
    monkeypatch.setenv("SSL_CERT_FILE", str(site.ca))
    (tmp_path / "stranger").write_bytes(site.stranger.pem)
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(tmp_path / "stranger"))
    assert await outcome(site.for_server(), TlsConfig()) == "ok"
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(tmp_path / "missing"))
    with pytest.raises(ConfigurationError, match=r"cannot be read.*GRPC_DEFAULT_SSL_ROOTS_FILE_PATH"):
        Channel("https://127.0.0.1:1")


@pytest.mark.parametrize("option", ["certificate", "private_key", "ca"])
def test_pem_in_utf16_is_rejected_with_its_name_and_the_remedy(site, tmp_path, option):
    pem = site.server.chain + site.server.key_pem()
    path = tmp_path / "wide.pem"
    path.touch(0o600)
    path.write_text(pem.decode(), encoding="utf-16")
    with pytest.raises(ConfigurationError, match=r"wide\.pem' holds no PEM .*save it as UTF-8"):
        Credentials(TlsConfig(**{"certificate": pem, option: path}), server=False)


def test_pem_with_a_bom_and_crlf_is_loaded(site, tmp_path):
    path = tmp_path / "pair.pem"
    text = "\ufeff" + (site.server.chain + site.server.key_pem()).decode()
    path.touch(0o600)
    path.write_text(text, encoding="utf-8", newline="\r\n")
    for pem in (path, path.read_bytes()):
        context = Credentials(TlsConfig(certificate=pem, ca=pem), server=False)._context
        assert context.cert_store_stats()["x509"] == text.count("BEGIN CERTIFICATE")


@pytest.fixture
def system_roots(site, tmp_path, monkeypatch):
    """The file of the system's roots, which has the site's CA."""
    path = tmp_path / "roots"
    path.write_bytes(site.authority.pem)
    monkeypatch.delenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", raising=False)
    monkeypatch.setenv("SSL_CERT_FILE", str(path))
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path / "none"))
    return path


async def test_system_roots_load_off_the_loop_once_for_each_change(site, system_roots, monkeypatch):
    threads, load = [], ssl.SSLContext.load_default_certs
    monkeypatch.setattr(
        ssl.SSLContext, "load_default_certs", lambda *a: (threads.append(threading.get_ident()), load(*a))
    )
    for _ in range(2):
        assert await outcome(site.for_server(), TlsConfig()) == "ok"
    system_roots.write_bytes(site.stranger.pem * 2)
    assert "unknown authority" in await outcome(site.for_server(), TlsConfig())
    assert len(threads) == 2
    assert threading.get_ident() not in threads


@pytest.mark.usefixtures("system_roots")
async def test_shared_roots_share_no_certificate_and_no_relaxed_name_check(site):
    assert await outcome(site.for_mtls(), site.with_certificate(ca=None)) == "ok"
    assert await outcome(site.for_mtls(), TlsConfig()) != "ok"
    for name in ("my_app.test", "other.test"):
        assert "mismatch" in await outcome(site.for_server(), TlsConfig(server_name=name))


async def test_roots_are_those_that_were_named_when_the_credentials_were_created(site, system_roots, monkeypatch):
    bundle = system_roots.with_name("bundle")
    bundle.write_bytes(site.authority.pem + b"\n" * 20_000)
    created = [Credentials.for_client(TlsConfig(ca=ca)) for ca in (None, bundle)]
    bundle.unlink()
    monkeypatch.setenv("SSL_CERT_FILE", str(bundle))
    for credentials in created:
        assert await outcome(site.for_server(), credentials) == "ok"
    with pytest.raises(ConfigurationError, match="bundle"):
        Channel("127.0.0.1:1", tls=TlsConfig(ca=bundle))


async def test_first_call_of_a_provider_is_off_the_loop(site):
    threads = []

    def provider():
        threads.append(threading.get_ident())

    assert await outcome(site.for_server(provider=provider), site.for_client(provider=provider)) == "ok"
    assert threads
    assert threading.get_ident() not in threads


async def test_failed_provider_is_raised_by_the_block_the_first_call_or_listen():
    tls = TlsConfig(provider=lambda: 1 / 0)
    with pytest.raises(ConfigurationError, match="ZeroDivisionError"):
        await call("127.0.0.1:1", tls)
    with pytest.raises(ConfigurationError, match="ZeroDivisionError"):
        await outcome(tls, None)
    channel = await Channel("127.0.0.1:1", tls=tls, codec=RawCodec(), connector=pytest.fail).open()
    with pytest.raises(RpcError, match="ZeroDivisionError"):
        await EchoStub(channel).unary(b"")
    await channel.aclose()


@pytest.mark.slow
async def test_ready_ssl_contexts_work_without_alpn_and_are_still_verified(site):
    ours, client = site.for_server(), ssl.create_default_context(cadata=site.stranger.pem.decode())
    client.verify_flags &= ~ssl.VERIFY_X509_STRICT
    server = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    server.load_cert_chain(ours.certificate, ours.private_key)
    assert await outcome(server, site.for_client()) == "ok"
    assert "unknown authority" in await outcome(ours, client)
    client.load_verify_locations(site.ca)
    client.set_alpn_protocols(["http/1.1"])  # as httpx leaves it
    assert await outcome(ours, client) == "ok"
    async with Server([Echo()], codec=RawCodec(), web=True) as web, ConnectionPool(tls=client) as pool:
        [target] = await web.listen("127.0.0.1:0", tls=server)
        await pool.get_connection(target)
        async with Channel(target, tls=client, codec=RawCodec(), protocol="connect") as channel:
            assert await EchoStub(channel).unary(b"ok") == b"ok"
    for wrong in ((client, client), (server, server)):
        with pytest.raises(ConfigurationError, match="Purpose"):
            await outcome(*wrong)
