"""Targets and addresses (gRPC *naming*; RFC 3986 §3.2.2 for IPv6)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._base.log.escape import printable
from orbit_net._rpc.client.resolver.registry import resolver_for
from orbit_net._rpc.transport.security.tls import tls_for
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT, choose_proxy
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.net import TcpAddress, TlsConfig, UnixAddress, parse_target


@pytest.mark.parametrize(
    ("target", "address"),
    [
        ("localhost:50051", TcpAddress("localhost", 50051)),
        ("dns:///node1:1", TcpAddress("node1", 1)),
        ("dns:/node1:1", TcpAddress("node1", 1)),
        ("ipv4:///127.0.0.1:80", TcpAddress("127.0.0.1", 80)),
        ("dns:node1:1", TcpAddress("node1", 1)),
        ("passthrough:///node1:1", TcpAddress("node1", 1)),
        ("ipv4:127.0.0.1:80", TcpAddress("127.0.0.1", 80)),
        ("ipv6:[::1]:80", TcpAddress("::1", 80)),
        ("[::1]:80", TcpAddress("::1", 80)),
        ("[fe80::1%eth0]:80", TcpAddress("fe80::1%eth0", 80)),
        ("http://node1:8080", TcpAddress("node1", 8080)),
        ("http://node1", TcpAddress("node1", 80)),
        ("http://[::1]:8080/", TcpAddress("::1", 8080)),
        ("https://node1:8443", TcpAddress("node1", 8443)),
        ("https://node1", TcpAddress("node1", 443)),
        ("unix:relative.sock", UnixAddress("relative.sock")),
        ("unix:/run/node.sock", UnixAddress("/run/node.sock")),
        ("unix:///run/node.sock", UnixAddress("/run/node.sock")),
        ("unix:/run/a%20b.sock", UnixAddress("/run/a b.sock")),
        ("unix-abstract:node", UnixAddress("\0node")),
        ("node1:0", TcpAddress("node1", 0)),
    ],
)
def test_every_documented_target_form_parses_to_its_address(target, address):
    assert parse_target(target) == address
    assert parse_address(target) == address


@pytest.mark.parametrize(
    "target",
    [
        "",
        "50051",
        "localhost:",
        ":50051",
        "localhost:port",
        "localhost:65536",
        "localhost:-1",
        "localhost:٣",
        "::1:65536",
        "[::1]50051",
        "[::1",
        "[not-ip]:80",
        "host name:80",
        " host:80",
        "user@host:80",
        "host/path:80",
        "dns://8.8.8.8/host:80",
        "dns://host:80",
        "dns:///",
        "ipv4:localhost:80",
        "ipv4:[::1]:80",
        "ipv6:127.0.0.1:80",
        "unix:",
        "unix://",
        "unix:///",
        "unix://host/path",
        "unix://host",
        "UNIX://host/path",
        "HTTPS://node1:80/path",
        "unix-abstract:",
        "xds:///node1",
        "http://",
        "http://node1:port",
        "http://node1:80/path",
        "http://node1:80?query",
        "http://user@node1:80",
    ],
)
def test_malformed_target_is_rejected_and_quoted(target):
    with pytest.raises(ConfigurationError) as raised:
        parse_target(target)
    assert repr(without_credentials(target)) in str(raised.value)


@pytest.mark.parametrize(
    ("address", "authority"),
    [
        (TcpAddress("node1", 80), "node1:80"),
        (TcpAddress("::1", 80), "[::1]:80"),
        (TcpAddress("fe80::1%eth0", 80), "[fe80::1]:80"),
        (UnixAddress("/run/node.sock"), "localhost"),
    ],
)
def test_authority_brackets_ipv6_hosts_and_drops_the_zone(address, authority):
    assert address.authority == authority


@pytest.mark.parametrize(
    "address", [TcpAddress("node1", 80), TcpAddress("::1", 80), UnixAddress("/a/b.sock"), UnixAddress("\0abstract")]
)
def test_str_of_an_address_parses_back_to_the_address(address):
    assert parse_target(str(address)) == address


SCHEMES = [
    "dns:",
    "dns:///",
    "passthrough:///",
    "unix:",
    "unix://",
    "unix-abstract:",
    "http://",
    "https://",
    "ipv4:",
    "ipv6:",
]


@pytest.mark.slow
@given(
    st.sampled_from(SCHEMES),
    st.one_of(st.sampled_from(["node1:80", "/run/a.sock", "10.0.0.1:80", "[::1]:80", "a/B.sock"]), st.text()),
    st.integers(min_value=0),
)
def test_target_scheme_is_case_insensitive(scheme, rest, mask):
    """It is read without case (RFC 3986 §3.1), and what comes after it as it stands."""
    mixed = "".join(char.upper() if mask >> index & 1 else char for index, char in enumerate(scheme))
    assert outcome(mixed + rest) == outcome(scheme + rest)


def outcome(target):
    """Return the address, or None where it is refused."""
    try:
        return parse_target(target)
    except ConfigurationError:
        return None


@pytest.mark.slow
@given(st.one_of(st.text(), st.builds("{}{}".format, st.sampled_from(["", *SCHEMES]), st.text())))
def test_any_target_string_round_trips_or_is_rejected_and_quoted(target):
    address = outcome(target)
    if address is None:
        with pytest.raises(ConfigurationError) as caught:
            parse_target(target)
        assert repr(without_credentials(target)) in str(caught.value)
    else:
        assert parse_target(str(address)) == address


@pytest.mark.slow
@given(st.one_of(st.binary(), st.none(), st.integers(), st.tuples(st.text(), st.integers()), st.lists(st.text())))
def test_non_str_target_is_rejected_with_a_hint_for_tuples(target):
    for take in (parse_target, parse_address, Channel, lambda target: tls_for(target, None)):
        with pytest.raises(ConfigurationError, match="it must be a str") as caught:
            take(target)
        assert without_credentials(repr(target)) in str(caught.value)
    if isinstance(target, tuple):
        assert printable(without_credentials(f": '{target[0]}:{target[1]}'")) in str(caught.value)


@pytest.mark.parametrize("scheme", ["http", "HTTP", "Http", "https", "HTTPS"])
def test_https_scheme_enables_tls_and_http_forbids_it_in_any_case(scheme):
    tls = tls_for(f"{scheme}://node1:80", None)
    assert (tls is not None) == (scheme.lower() == "https")
    if tls is None:
        with pytest.raises(ConfigurationError, match="requires plaintext"):
            Channel(f"{scheme}://node1:80", tls=TlsConfig())


@pytest.mark.parametrize(
    ("target", "host"),
    [
        ("api.test", "api.test"),
        ("dns:api.test", "api.test"),
        ("dns:///api.test.", "api.test."),
        ("10.0.0.1", "10.0.0.1"),
        ("ipv4:10.0.0.1", "10.0.0.1"),
        ("[::1]", "::1"),
        ("fe80::1", "fe80::1"),
        ("ipv6:::1", "::1"),
        ("ipv6:[::1]", "::1"),
    ],
)
def test_default_port_is_443_for_clients_only(target, host):
    """A listening address has to name its port."""
    assert parse_target(target) == TcpAddress(host, 443)
    with pytest.raises(ConfigurationError):
        parse_address(target)


def test_target_without_port_keeps_its_authority_and_its_proxy():
    """The default port is added for connecting, and not to :authority."""
    assert Channel("api.test", proxy=None).context.methods.authority == b"api.test"
    assert Channel("api.test", proxy="127.0.0.1:1").context.methods.authority == b"api.test"
    assert Channel("api.test:443", proxy=None).context.methods.authority == b"api.test:443"
    assert choose_proxy(ENVIRONMENT, "api.test", {"https_proxy": "127.0.0.1:1"})[1] == TcpAddress("api.test", 443)


def test_address_list_applies_the_default_port_per_entry():
    endpoints = resolver_for("ipv4:///10.0.0.1,10.0.0.2:80").endpoints
    assert [one.name for one in endpoints] == ["10.0.0.1:443", "10.0.0.2:80"]
