"""Credentials from memory and from a provider, trust anchors, and server names."""

import os
import tempfile
from pathlib import Path

import anyio
import pytest

from orbit_net._rpc.transport.memory_file import memory_file
from orbit_net.client import Channel, TlsConfig, TlsMaterial
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.net import Credentials
from orbit_net.server import Server
from support import x509
from support.certificates import DAY, HOSTS, NOW, Authority, Pair
from support.echo import Echo, EchoStub, RawCodec
from support.memory import HANG
from support.settle import until

pytestmark = pytest.mark.anyio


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


@pytest.fixture(params=["linux", "macos", "windows"])
def platform(request, monkeypatch, tmp_path):
    """Hide what the platform lacks, and put temporary files into ``tmp_path``."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    if request.param != "linux":
        monkeypatch.delattr(os, "memfd_create", raising=False)
    if request.param == "windows":
        exists = os.path.exists
        monkeypatch.setattr(os.path, "exists", lambda path: not str(path).startswith("/dev/fd") and exists(path))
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


def test_only_windows_needs_a_temporary_file(platform, tmp_path):
    """It is private, and removed also after an error."""
    seen = []

    def fail():
        with memory_file(b"key") as path:
            seen.extend([Path(path).read_bytes(), [one.stat().st_mode & 0o077 for one in tmp_path.rglob("*")]])
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert seen == [b"key", [0, 0] if platform == "windows" else []]
    assert list(tmp_path.iterdir()) == []


def test_content_larger_than_a_pipe_is_complete(platform):
    """Nothing is cut off, and nothing blocks."""
    with memory_file(b"x" * 2_000_000) as path:
        assert len(Path(path).read_bytes()) == 2_000_000


async def test_provider_is_called_before_each_handshake(site, caplog):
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


async def test_client_certificate_from_a_provider(site):
    """A channel takes one too."""
    client = site.for_client(provider=lambda: TlsMaterial(**pem_of(site.client)))
    assert await outcome(site.for_mtls(), client) == "ok"


def test_provider_failure_at_the_start_is_raised():
    """There is no older certificate to fall back on."""
    with pytest.raises(ConfigurationError, match="provider failed with ZeroDivisionError"):
        Credentials(TlsConfig(provider=lambda: 1 / 0), server=True)


def issued_by(name, key, subject, subject_key, hosts=None, **more):
    return Pair(
        subject_key, subject=subject, issuer=name, issuer_key=key, start=NOW - DAY, end=NOW + DAY, hosts=hosts, **more
    )


async def test_intermediate_as_trust_anchor():
    """Its root need not be known."""
    key = x509.Key()
    middle = issued_by("root", x509.Key(), "middle", key, authority=True)
    leaf = issued_by("middle", key, "leaf", x509.Key(), HOSTS)
    assert await outcome(TlsConfig(**pem_of(leaf)), TlsConfig(ca=middle.chain)) == "ok"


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
async def test_server_name_spellings_match(name, named):
    """As with grpcio."""
    assert await outcome(named[0], TlsConfig(ca=named[1], server_name=name)) == "ok"


@pytest.mark.parametrize(
    "name", ["my_app.a.svc.test", "my_app.test", "my_cn.other.test", "my_app", "other.example:443"]
)
async def test_other_server_names_do_not_match(name, named):
    """A wildcard is one label below a domain, and the common name does not count."""
    assert "host name mismatch" in await outcome(named[0], TlsConfig(ca=named[1], server_name=name))


async def test_name_with_underscore_still_needs_a_trusted_chain(named, site):
    """Only the name check is ours."""
    assert "unknown authority" in await outcome(named[0], site.for_client(server_name="my_app.svc.test"))


async def test_default_roots_from_the_environment(site, tmp_path, monkeypatch, caplog):
    """The variable of gRPC counts without ``ca``, beside OpenSSL's; a missing file draws a warning."""
    monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(site.ca))
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    assert Credentials(TlsConfig(), server=False)._context.cert_store_stats()["x509"] == 1
    assert await outcome(site.for_server(), TlsConfig()) == "ok"
    assert "unknown authority" in await outcome(site.for_server(), TlsConfig(ca=site.stranger.pem))
    monkeypatch.setenv("SSL_CERT_FILE", str(site.ca))
    (tmp_path / "stranger").write_bytes(site.stranger.pem)
    for name in ("stranger", "missing"):
        monkeypatch.setenv("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", str(tmp_path / name))
        assert await outcome(site.for_server(), TlsConfig()) == "ok"
    assert "ignoring GRPC_DEFAULT_SSL_ROOTS_FILE_PATH" in caplog.text
