"""Parses gRPC channel targets and server listening addresses (gRPC's name syntax)."""

from __future__ import annotations

import ipaddress
import re
from dataclasses import dataclass
from typing import Any
from urllib.parse import unquote, urlsplit

from orbit_net._base.public import set_module
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.errors import ConfigurationError

_FORMS = "host:port, dns:///host:port, ipv4:a.b.c.d:port, ipv6:[a::b]:port, unix:/path, unix-abstract:name, http(s)://host:port"

_SCHEMES = frozenset({"dns", "http", "https", "ipv4", "ipv6", "passthrough", "static", "unix", "unix-abstract"})


@set_module("orbit_net.net")
@dataclass(frozen=True, slots=True)
class TcpAddress:
    """A host (name or IP address, IPv6 without brackets) and a port. ``str()`` gives a valid target."""

    host: str
    port: int

    @property
    def literal(self) -> bool:
        """Whether the host is an IP address, which needs no DNS lookup."""
        try:
            ipaddress.ip_address(self.host)
        except ValueError:
            return False
        return True

    @property
    def server_name(self) -> str:
        """The name to verify in the server's certificate: the host without a zone or trailing dot."""
        return self.host.partition("%")[0].rstrip(".")

    @property
    def authority(self) -> str:
        """The value of ``:authority``: IPv6 addresses in brackets (RFC 3986 §3.2.2), without a zone."""
        host = self.host.partition("%")[0]
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"

    def __str__(self) -> str:
        # A host named like a scheme needs an explicit one: ``unix:80`` would be parsed as a path.
        text = f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"
        return f"dns:{text}" if self.host.lower() in _SCHEMES else text


@set_module("orbit_net.net")
@dataclass(frozen=True, slots=True)
class UnixAddress:
    """The path of a Unix socket; one that begins with a NUL is in Linux's abstract namespace."""

    path: str

    @property
    def authority(self) -> str:
        """The value of ``:authority``: ``localhost``, as other gRPC clients send for a Unix socket."""
        return self.server_name

    @property
    def server_name(self) -> str:
        """The name to verify in the server's certificate."""
        return "localhost"

    def __str__(self) -> str:
        # parse_target() decodes percent escapes, so a literal percent sign must be escaped.
        path = self.path.replace("%", "%25")
        if path.startswith("\0"):
            return f"unix-abstract:{path[1:]}"
        return f"unix:{'//' if path.startswith('//') else ''}{path}"


Address = TcpAddress | UnixAddress


class ExplicitIpv6(str):
    """The wildcard host of ``ipv6:[::]:port``, which never falls back to IPv4.

    The mark is on the host, because the fields of :class:`TcpAddress` are public.
    """

    __slots__ = ()


def split_scheme(target: str) -> tuple[str, str]:
    """Split a target at its first colon into a lower-case scheme and the rest; ``("", target)`` without a colon.

    Schemes are case-insensitive (RFC 3986 §3.1). Raises :class:`ConfigurationError` if ``target`` is not a str.
    """
    given: Any = target
    if not isinstance(given, str):
        hint = f": '{given[0]}:{given[1]}'" if isinstance(given, tuple) and len(given) == 2 else ""
        text = f"the target is {without_credentials(repr(given))}; it must be a str{without_credentials(hint)}"
        raise ConfigurationError(f"{text}, one of {_FORMS}")
    scheme, colon, rest = given.partition(":")
    return (scheme.lower(), rest) if colon else ("", given)


def refuse_user(target: str) -> None:
    """Raise :class:`ConfigurationError`, with the credentials redacted, if a target has a user or password.

    After this check, error messages may quote any part of the target.
    """
    shown = without_credentials(target)
    if shown != target:
        raise ConfigurationError(
            f"the target {shown!r} contains credentials, which are not supported; allowed: {_FORMS}"
        )


def parse_target(target: str) -> Address:
    """Return the address that a client's ``target`` names (gRPC *naming*); the default port is 443.

    Raises :class:`ConfigurationError` for an invalid target.
    """
    return _parse(target, 443)


def parse_address(address: str) -> Address:
    """Return the address that a server listens on. The port is required; 0 lets the system choose."""
    parsed = _parse(address, None)
    has_ipv6_scheme = split_scheme(address)[0] == "ipv6"
    if has_ipv6_scheme and isinstance(parsed, TcpAddress) and ipaddress.ip_address(parsed.host).is_unspecified:
        return TcpAddress(ExplicitIpv6(parsed.host), parsed.port)
    return parsed


def _parse(target: str, default_port: int | None) -> Address:
    scheme, rest = split_scheme(target)
    refuse_user(target)
    if scheme:
        match scheme:
            case "unix":
                return _unix(target, _local(target, rest))
            case "unix-abstract":
                return _unix(target, "\0" + rest)
            case "dns" | "passthrough":
                return _tcp(target, _after_authority(target, rest), default_port)
            case "ipv4" | "ipv6":
                return _literal(target, rest.lstrip("/"), 4 if scheme == "ipv4" else 6, default_port)
            case "http" | "https":
                return _url(target, 443 if scheme == "https" else 80)
            # ``host:port`` has a colon too. Only ``://`` is certainly meant as a scheme.
            case _ if rest.startswith("//"):
                raise ConfigurationError(f"the target {target!r} has an unknown scheme; allowed: {_FORMS}")
    return _tcp(target, target, default_port)


def split_dns_server(target: str) -> tuple[TcpAddress | None, str]:
    """Return the server of ``dns://server/host:port`` (default port 53) and the target without it; else None."""
    found = re.fullmatch(r"(?i)dns://([^/]+)/(.+)", target)
    return (None, target) if found is None else (_tcp(target, found[1], 53), f"dns:///{found[2]}")


def _after_authority(target: str, rest: str) -> str:
    if not rest.startswith("//"):
        return rest.removeprefix("/")
    authority, slash, endpoint = rest[2:].partition("/")
    if not slash:
        raise ConfigurationError(f"the target {target!r} lacks a slash: dns:///host:port")
    if authority:
        raise ConfigurationError(f"the target {target!r} names the DNS server {authority!r}; only a channel uses one")
    return endpoint


def _local(target: str, rest: str) -> str:
    """Return the path of ``unix:path`` or ``unix:///path``."""
    if not rest.startswith("//"):
        return rest
    host = rest[2:].partition("/")[0]
    if host:
        raise ConfigurationError(f"the target {target!r} names the host {host!r}; allowed: unix:path and unix:///path")
    return rest[2:]


def _unix(target: str, path: str) -> UnixAddress:
    if path in ("", "/", "\0"):
        raise ConfigurationError(f"the target {target!r} has no path")
    return UnixAddress(unquote(path))


def _url(target: str, default_port: int) -> TcpAddress:
    try:
        parts = urlsplit(target)
        host, port = parts.hostname, parts.port
    except ValueError as error:
        raise ConfigurationError(f"the target {target!r} is not a valid URL: {error}") from None
    # Reject a path, query or fragment instead of silently ignoring it.
    more = parts.path not in ("", "/") or parts.query or parts.fragment
    if not host or not _is_host(host) or more:
        hint = "; only the protocols grpc-web and connect allow a path" if parts.path.strip("/") else ""
        raise ConfigurationError(f"the target {target!r} must be a scheme, a host and a port, and nothing else{hint}")
    return TcpAddress(host, default_port if port is None else port)


def _literal(target: str, text: str, version: int, default_port: int | None) -> TcpAddress:
    address = _tcp(target, text, default_port)
    try:
        valid = ipaddress.ip_address(address.host).version == version
    except ValueError:
        valid = False
    if not valid:
        raise ConfigurationError(f"the target {target!r} does not hold an IPv{version} address")
    return address


def _tcp(target: str, text: str, default_port: int | None) -> TcpAddress:
    if default_port is not None:
        if _is_ipv6(text):
            text = f"[{text}]"
        # A number alone is a port whose host was left out; the system would read it as an IPv4 address.
        if text.endswith("]") or not (":" in text or text.isdigit()):
            text = f"{text}:{default_port}"
    if text.startswith("["):
        host, bracket, port = text[1:].partition("]")
        valid = bool(bracket) and port.startswith(":") and _is_ipv6(host)
        port = port[1:]
    else:
        host, colon, port = text.rpartition(":")
        # Without brackets, the port of an IPv6 address is ambiguous.
        valid = bool(colon) and ":" not in host
    if not valid or not _is_host(host):
        raise ConfigurationError(f"the target {target!r} is not one of {_FORMS}")
    if not (port.isascii() and port.isdigit() and int(port) <= 65_535):
        raise ConfigurationError(f"the target {target!r} has the port {port!r}; it must be between 0 and 65535")
    return TcpAddress(host, int(port))


def _is_host(host: str) -> bool:
    """Return whether ``host`` is syntactically a host name or an IP address."""
    if not host or not host.isprintable() or any(mark.isspace() or mark in "/@?#,[]" for mark in host):
        return False
    return ":" not in host or _is_ipv6(host)


def _is_ipv6(host: str) -> bool:
    try:
        ipaddress.IPv6Address(host)
    except ValueError:
        return False
    return True


def is_loopback(host: str) -> bool:
    """Return whether ``host`` is a loopback IP address, also as a dual-stack socket reports it. A name is none."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return (getattr(address, "ipv4_mapped", None) or address).is_loopback
