"""Passwords in targets and proxy URLs appear in no error, repr or log record."""

import logging
import traceback

import pytest

from orbit_net._rpc.client.resolver.registry import FixedResolver
from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.client import Channel, ConnectionPool, register_resolver, unregister_resolver
from orbit_net.errors import ConfigurationError, NetworkError, RpcError
from orbit_net.net import TcpAddress, TlsConfig
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_server import free_ports

pytestmark = [pytest.mark.anyio, pytest.mark.once]

SECRET = "hunter2"
PASSWORDS = [
    SECRET,
    f"{SECRET}:80",
    f"a/{SECRET}",
    f"a?{SECRET}",
    f"a#{SECRET}",
    f"a@{SECRET}",
    f"a {SECRET}",
    f"[{SECRET}",
    f"x://{SECRET}",
]
FORMS = [
    "http://u:{}@host",
    "https://u:{}@host:1",
    "HTTP://{}@host:x",
    "dns://u:{}@1.2.3.4/host:1",
    "dns:///u:{}@host:1",
    "u:{}@host:1",
    "{}@host",
    "ipv4:u:{}@1.2.3.4:1",
    "ipv4:u:{}@1.2.3.4:1,,",
    "static:///a:1,u:{}@b:1",
    "static:u:{}@b:1;weight=x",
    "passthrough:///u:{}@host:1",
    "grpc://u:{}@host:1",
    "unix://u:{}@host/path",
    "redis://u:{}@host:1/0",
]


def everything(error):
    """Return all that a program can print of an exception."""
    return f"{error} {error!r} {''.join(traceback.format_exception(error))}"


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("password", PASSWORDS)
def test_invalid_target_error_redacts_the_password(form, password):
    target = form.format(password)
    for take in (
        Channel,
        parse_address,
        lambda it: Channel(it, tls=TlsConfig()),
        lambda it: Channel((it, 1)),
        lambda it: Channel(it.encode()),
    ):
        with pytest.raises(ConfigurationError) as caught:
            take(target)
        text = str(caught.value)
        assert "***@" in text
        assert SECRET not in text
        assert SECRET not in repr(caught.value)
        assert (caught.value.__cause__, caught.value.__context__) == (None, None)


async def test_invalid_listen_address_error_redacts_the_password():
    async with Server([Echo()], codec=RawCodec()) as server:
        for address in (f"https://u:{SECRET}@host:1", f"u:{SECRET}@host:1"):
            with pytest.raises(ConfigurationError) as caught:
                await server.listen(address)
            assert SECRET not in everything(caught.value)


@pytest.fixture
def scheme():
    """Register a scheme whose targets have a password: it is for the resolver."""
    given = []
    [port] = free_ports(1)

    def make(target):
        given.append(target)
        return FixedResolver([ResolvedEndpoint(addresses=(TcpAddress("127.0.0.1", port),))])

    register_resolver("vault", make)
    yield given
    unregister_resolver("vault")


@pytest.mark.slow
async def test_target_password_reaches_a_custom_resolver_but_no_repr_or_log(scheme, caplog):
    caplog.set_level(logging.DEBUG)
    target = f"vault://u:{SECRET}@directory/service"
    seen = []
    async with Channel(target, codec=RawCodec()) as channel, ConnectionPool(codec=RawCodec()) as pool:
        pooled = await pool.get_connection(target)
        for stub in (EchoStub(channel), EchoStub(pooled)):
            with pytest.raises((NetworkError, RpcError)) as caught:
                await stub.unary(b"x")
            seen.append(everything(caught.value))
        seen += [repr(channel), channel.target, repr(pooled), repr(pool), *map(repr, pool._endpoints.values())]
    assert set(scheme) == {target}
    assert "vault://***@directory/service" in seen
    assert "***@directory" in caplog.text
    assert [text for text in (*seen, caplog.text, *map(str, map(vars, caplog.records))) if SECRET in text] == []


async def test_unreachable_proxy_error_redacts_the_password(caplog, monkeypatch):
    caplog.set_level(logging.DEBUG)
    proxy = f"http://u:{SECRET}@127.0.0.1:{free_ports(1)[0]}"
    monkeypatch.setenv("https_proxy", proxy)
    for options in ({"proxy": proxy}, {}):
        async with Channel("example.test:1", codec=RawCodec(), **options) as channel:
            with pytest.raises(RpcError, match="proxy") as caught:
                await EchoStub(channel).unary(b"x")
            assert "http://***@127" in str(caught.value)
            assert SECRET not in everything(caught.value) + repr(channel) + repr(channel.transport)
    assert SECRET not in caplog.text


@pytest.mark.parametrize("target", ["unix:/run/a@b", "unix:///run/a@b", "UNIX:a@b", "unix-abstract:a@b"])
def test_at_sign_in_a_unix_socket_path_is_not_redacted(target):
    assert without_credentials(target) == target
    assert "a@b" in Channel(target).target
