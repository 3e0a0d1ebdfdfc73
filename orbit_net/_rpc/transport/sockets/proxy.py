"""Selection of an HTTP proxy, from an argument or from environment variables.

Source: gRPC *environment_variables* and *G1-http-connect-proxy*. ``no_proxy`` follows Go's ``httpproxy``, as grpc-go
does.
"""

from __future__ import annotations

import ipaddress
import re
from base64 import b64encode
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final
from urllib.parse import SplitResult, unquote, urlsplit

from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_target
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence


ENVIRONMENT: Final = "environment"
"""The ``proxy`` value that selects the proxy from environment variables."""

_PROXIES: Final = ("grpc_proxy", "https_proxy", "HTTPS_PROXY")
PLAINTEXT_PROXIES: Final = ("grpc_proxy", "http_proxy")
"""For plaintext HTTP/1.1. Not ``HTTP_PROXY``, which a request can set under CGI (CVE-2016-5385)."""
_EXCEPTIONS: Final = ("no_grpc_proxy", "no_proxy", "NO_PROXY")
"""In order of precedence: the first non-empty variable is used."""
_DEFAULT_PORT: Final = 80
_FORM: Final = "http://[user:password@]host[:port]"
_NAMED: Final = r"(?i)(?:dns|passthrough|https?):|(?:\[[^\]]+\]|[^:/]+)(?::\d+)?\Z"
"""Targets that name one host, which a proxy can look up."""


@dataclass(frozen=True, slots=True)
class Proxy:
    """An HTTP CONNECT proxy (RFC 9110 §9.3.6).

    ``authorization`` is the Proxy-Authorization value. ``str`` and ``repr`` never show it.
    """

    address: TcpAddress
    authorization: str | None = field(default=None, repr=False)

    def __str__(self) -> str:
        return f"http://{'***@' if self.authorization else ''}{self.address}"


def choose_proxy(
    proxy: str | None, target: str, environ: Mapping[str, str], names: Sequence[str] = _PROXIES
) -> tuple[Proxy, TcpAddress] | None:
    """Return the proxy for a target and the address to tunnel to, or None to connect directly.

    ``proxy`` is a URL, None, or :data:`ENVIRONMENT`. The latter uses ``grpc_proxy``, ``https_proxy`` or ``HTTPS_PROXY``
    for host targets, except loopback and those in ``no_grpc_proxy``, ``no_proxy`` or ``NO_PROXY``. Raises
    :class:`ConfigurationError` for an invalid URL (with credentials redacted) or a Unix socket target.
    """
    if proxy is None:
        return None
    if proxy == ENVIRONMENT:
        return _from_environment(target, environ, names)
    address = parse_target(target)
    if not isinstance(address, TcpAddress):
        raise ConfigurationError(f"the target {target!r} is a Unix socket, which cannot be reached through a proxy")
    return parse_proxy(proxy, "proxy"), _checked_host(address)


def _from_environment(target: str, environ: Mapping[str, str], names: Sequence[str]) -> tuple[Proxy, TcpAddress] | None:
    name = next((name for name in names if environ.get(name)), None)
    if name is None or not re.match(_NAMED, target):
        return None
    address = parse_target(target)
    if not isinstance(address, TcpAddress) or _is_local(address.host):
        return None
    exceptions = next((environ[name] for name in _EXCEPTIONS if environ.get(name)), "")
    return None if bypasses(exceptions, address) else (parse_proxy(environ[name], name), _checked_host(address))


def _checked_host(address: TcpAddress) -> TcpAddress:
    """Reject a host that cannot appear in a CONNECT request."""
    if not (address.host.isascii() and address.host.isprintable()):
        raise ConfigurationError(f"the host {address.host!r} cannot be sent to a proxy; it must be printable ASCII")
    return address


def parse_proxy(url: str, name: str) -> Proxy:
    """Parse a proxy URL. ``name`` is the argument or variable that it came from, for errors."""
    shown = f"{name} is {without_credentials(url)!r}"
    parts = _split(url if "://" in url else f"http://{url}", shown)
    if parts.scheme != "http":
        raise ConfigurationError(f"{shown}; only {_FORM} is supported: TLS works inside the tunnel, not to the proxy")
    host = parts.hostname or ""
    if not host or not (host.isascii() and host.isprintable()) or parts.path not in ("", "/") or parts.query:
        raise ConfigurationError(f"{shown}; it must be {_FORM}")
    port = _DEFAULT_PORT if parts.port is None else parts.port
    return Proxy(TcpAddress(host, port), _authorization(parts, shown))


def _split(url: str, shown: str) -> SplitResult:
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        # Drop the original error, which quotes the URL with its credentials.
        raise ConfigurationError(f"{shown}; it must be {_FORM}") from None
    return parts


def _authorization(parts: SplitResult, shown: str) -> str | None:
    """Return the URL's credentials as a Basic authorization value (RFC 7617)."""
    if parts.username is None:
        return None
    user, password = unquote(parts.username), unquote(parts.password or "")
    if ":" in user:
        raise ConfigurationError(f"{shown}; a user's name may not contain a colon (RFC 7617 §2)")
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()


# --- no_proxy ---


def bypasses(exceptions: str, address: TcpAddress) -> bool:
    """Return whether the ``no_proxy`` list ``exceptions`` matches ``address``.

    Entries are separated by commas or spaces, are case-insensitive and may have a port. Each is ``*``, an IP address, a
    network such as ``10.0.0.0/8``, a domain with its subdomains, or ``.domain`` or ``*.domain`` for subdomains only.
    """
    host = address.host.partition("%")[0].rstrip(".").lower()
    ip = _ip(host)
    return any(_matches(entry.lower(), host, ip, address.port) for entry in re.split(r"[,\s]+", exceptions) if entry)


def _matches(entry: str, host: str, ip: _Ip | None, port: int) -> bool:
    if entry == "*":
        return True
    if "/" in entry:
        return ip is not None and _in_network(entry, ip)
    name, wanted = _without_port(entry)
    if wanted is not None and wanted != str(port):
        return False
    # No suffix matching for IP addresses: "4" must not match 10.0.0.4.
    if ip is not None:
        return _ip(name) == ip
    name = name.rstrip(".").removeprefix("*")
    return bool(name.strip(".")) and (host == name or host.endswith(name if name.startswith(".") else f".{name}"))


def _without_port(entry: str) -> tuple[str, str | None]:
    if entry.startswith("["):
        name, _, port = entry[1:].partition("]")
        return name, port.removeprefix(":") or None
    name, colon, port = entry.rpartition(":")
    return (name, port) if colon and ":" not in name else (entry, None)


_Ip = ipaddress.IPv4Address | ipaddress.IPv6Address


def _ip(text: str) -> _Ip | None:
    """Parse an IP address, unwrapping an IPv4-mapped one. None if it is invalid."""
    try:
        address = ipaddress.ip_address(text)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def _in_network(entry: str, ip: _Ip) -> bool:
    try:
        # Allow host bits, as in 10.1.2.3/8, like Go.
        return ip in ipaddress.ip_network(entry, strict=False)
    except ValueError:
        return False


def _is_local(host: str) -> bool:
    host = host.partition("%")[0].rstrip(".").lower()
    ip = _ip(host)
    return ip.is_loopback if ip is not None else host == "localhost"
