"""The address families that a listener serves, and the warning about ``[::]``."""

import errno
import socket
from unittest import mock

import anyio
import pytest

from orbit_net._rpc.transport.sockets import binding
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._rpc.transport.sockets.shared_address import SharedAddress
from orbit_net.errors import ConfigurationError
from orbit_net.grpclib.sockets import bound
from orbit_net.net import TcpAddress
from orbit_net.server import BoundAddress, Server
from orbit_net.telemetry.http_page import HttpPage
from support.machine import needs_ipv6

pytestmark = pytest.mark.anyio


@pytest.fixture
def with_ipv6(monkeypatch):
    """Make the resolver behave as on a network that has both families."""
    resolve = binding.address_info

    async def unfiltered(*args, flags=0, **options):
        return await resolve(*args, flags=flags & ~socket.AI_ADDRCONFIG, **options)

    monkeypatch.setattr(binding, "address_info", unfiltered)


@pytest.fixture
def without_ipv6(monkeypatch):
    """Simulate a kernel that has no AF_INET6."""
    create = socket.socket.__init__

    def only_ipv4(self, family=-1, *args, **options):
        if family == socket.AF_INET6:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        create(self, family, *args, **options)

    monkeypatch.setattr(socket.socket, "__init__", only_ipv4)


def port_of(targets):
    return parse_address(targets[0]).port


def unused_port():
    with BoundAddress("[::]:0") as probe:
        return probe.port


def warnings_in(caplog):
    return [message for message in caplog.messages if "IPv4" in message]


@needs_ipv6
async def test_ipv6_wildcard_stays_ipv6_only_and_warns_once_for_all_workers(with_ipv6, caplog):
    shared = await SharedAddress.open(TcpAddress("::", 0), processes=2, backlog=8)
    try:
        for worker in shared.processes:
            [raw] = worker.own
            assert raw.getsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)
    finally:
        await shared.aclose()
    [warning] = warnings_in(caplog)
    assert f"*:{port_of(shared.targets)}" in warning


async def test_lone_ipv6_wildcard_warns_while_the_server_runs(virtual_time, caplog):
    async with Server([]) as server:
        await server.listen("[::]:0")
        await anyio.sleep(5)
        assert warnings_in(caplog)
    assert len(warnings_in(caplog)) == 1


async def test_lone_ipv6_wildcard_warns_if_the_server_closes_at_once(caplog):
    async with Server([]) as server:
        await server.listen("[::]:0")
    assert len(warnings_in(caplog)) == 1


@pytest.mark.parametrize("network", [pytest.param("with_ipv6", marks=needs_ipv6), "without_ipv6"])
@pytest.mark.parametrize(
    "hosts", [("0.0.0.0", "[::]"), ("[::]", "0.0.0.0"), ("127.0.0.1", "[::]"), ("[::]", "127.0.0.1")], ids="+".join
)
async def test_ipv6_wildcard_shares_its_port_with_an_ipv4_address_silently(
    network, hosts, request, monkeypatch, caplog
):
    request.getfixturevalue(network)
    monkeypatch.setattr("orbit_net._rpc.server.addresses._PAIRING_TIMEOUT", 3_600)
    async with Server([]) as server:
        port = unused_port()
        for host in hosts:
            assert await server.listen(f"{host}:{port}")
        expected = [f"{host}:{port}" for host in hosts if host != "[::]" or network == "with_ipv6"]
        assert list(server.addresses) == expected
        socket.create_connection(("127.0.0.1", port)).close()
    assert warnings_in(caplog) == []


@needs_ipv6
@pytest.mark.parametrize(("host", "expected"), [("*", ["0.0.0.0", "[::]"]), ("ipv6:[::]", ["[::]"])])
async def test_spellings_that_name_their_families_do_not_warn(with_ipv6, host, expected, caplog):
    async with Server([]) as server:
        targets = await server.listen(f"{host}:0")
    assert targets == [f"{each}:{port_of(targets)}" for each in expected]
    assert warnings_in(caplog) == []


@pytest.mark.parametrize("prepare", [str, BoundAddress])
@pytest.mark.parametrize("host", ["[::]", "localhost"])
async def test_server_starts_on_a_kernel_without_ipv6(without_ipv6, prepare, host):
    async with Server([]) as server:
        targets = await server.listen(prepare(f"{host}:0"))
        socket.create_connection(("127.0.0.1", port_of(targets))).close()


async def test_metrics_page_starts_on_a_kernel_without_ipv6(without_ipv6, caplog):
    async with HttpPage("[::]:0", "/", "text/plain", None) as page:
        assert page.addresses == (f"0.0.0.0:{port_of(page.addresses)}",)
    assert len(warnings_in(caplog)) == 1


@pytest.mark.parametrize("host", [None, ["::", "0.0.0.0", "0.0.0.0"]])
async def test_grpclib_adapter_starts_on_a_kernel_without_ipv6(without_ipv6, host):
    [raw] = await bound(host, "0", 0, socket.AI_PASSIVE, backlog=8, reuse_address=None, reuse_port=None)
    with raw:
        assert raw.family == socket.AF_INET


@pytest.mark.parametrize("address", ["ipv6:[::]:0", "[::1]:0"])
async def test_explicit_ipv6_address_never_falls_back(without_ipv6, address):
    async with Server([]) as server:
        with pytest.raises(ConfigurationError) as raised:
            await server.listen(address)
    assert raised.value.__cause__.errno == errno.EAFNOSUPPORT


async def test_fallback_fails_if_another_listener_has_the_port(without_ipv6):
    with BoundAddress("0.0.0.0:0") as other:
        async with Server([]) as server:
            with pytest.raises(ConfigurationError):
                await server.listen(f"[::]:{other.port}")


def test_bound_address_of_an_asterisk_stays_on_loopback_and_warns(caplog, monkeypatch):
    resolve = socket.getaddrinfo

    def as_in_glibc(host, *args, **options):
        return resolve(None if host == "*" else host, *args, **options)

    monkeypatch.setattr(socket, "getaddrinfo", as_in_glibc)
    with BoundAddress("*:0") as address:
        assert {parse_address(target).host for target in address.targets} <= {"127.0.0.1", "::1"}
    assert "Use [::]" in caplog.text


@pytest.mark.parametrize("anyio_backend", ["asyncio"])  # trio itself rejects such sockets
@pytest.mark.posix("the selector loop; the proactor itself fails under this mock")
async def test_server_listens_while_a_mock_wraps_the_socket_class():
    async with Server([]) as server:
        with mock.patch("socket.socket", wraps=socket.socket):
            assert port_of(await server.listen("127.0.0.1:0")) > 0


async def test_listening_on_an_ip_address_needs_no_resolver(monkeypatch):
    monkeypatch.delattr(binding, "address_info")
    async with Server([]) as server:
        assert port_of(await server.listen("127.0.0.1:0"))
