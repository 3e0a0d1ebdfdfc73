"""Opens a socket to a PostgreSQL server, with the TCP, peer and TLS settings of libpq."""

from __future__ import annotations

import os
import socket
import ssl
import struct
import sys
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.transport.sockets.socket import tune
from orbit_net._transports.common.postgres.settings import user_file
from orbit_net._transports.common.unusable import Unusable

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._transports.common.postgres.settings import Host

_SSL_REQUEST: Final = struct.pack("!ii", 8, 80_877_103)
_TCP_OPTIONS: Final = {
    "keepalives_idle": "TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE",
    "keepalives_interval": "TCP_KEEPINTVL",
    "keepalives_count": "TCP_KEEPCNT",
    "tcp_user_timeout": "TCP_USER_TIMEOUT",
}


@contextmanager
def isolating_tls_failures() -> Iterator[None]:
    """Keep a failure on one TLS socket from spreading to other connections.

    From OpenSSL 3.4, a failed write stays in the thread's error queue, and CPython does not clear that (gh-148594). The
    next read that has to wait, on any TLS connection in that thread, then raises the same error. A handshake and a read
    can write too. A subclass of ``SSLSocket`` cannot do this: gevent and eventlet replace that class with their own.
    """
    try:
        yield
    except Exception as error:  # the driver wraps an OSError
        _clear_error_queue()
        # PyPy 7.3.19 fails to find a text for the entry in the queue.
        if isinstance(error, RuntimeError) and "<cdata 'char *' NULL>" in str(error):
            raise ConnectionError("the TLS connection is broken") from None
        raise


def _clear_error_queue() -> None:
    """The ssl module has no function for this, but clears the queue whenever it creates a connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_hostname="localhost")


def addresses(host: Host) -> list[tuple[int, Any]]:
    """Return the address family and the address of each of a server's sockets. Raises :class:`OSError`."""
    if host.is_socket:
        if not hasattr(socket, "AF_UNIX"):
            raise OSError("Python has no Unix sockets on this platform; use a host name")
        folder = f"\0{host.name[1:]}" if host.name.startswith("@") else host.name
        return [(socket.AF_UNIX, f"{folder}/.s.PGSQL.{host.port}")]
    flags = socket.AI_NUMERICHOST if host.address else 0
    found = socket.getaddrinfo(host.address or host.name, host.port, type=socket.SOCK_STREAM, flags=flags)
    return [(family, address) for family, _, _, _, address in found]


def open_socket(family: int, address: Any, parameters: Mapping[str, str], timeout: float) -> socket.socket:
    """Return a connected socket on which every operation times out. Raises :class:`OSError` or :class:`Unusable`."""
    made = socket.socket(family)
    try:
        made.settimeout(timeout)
        is_tcp = family in (socket.AF_INET, socket.AF_INET6)
        if is_tcp:
            tune(made, socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            tune(made, socket.SOL_SOCKET, socket.SO_KEEPALIVE, int(parameters.get("keepalives", 1)) != 0)
            for name, option in _TCP_OPTIONS.items():
                if (value := int(parameters.get(name, 0))) > 0 and hasattr(socket, option):
                    tune(made, socket.IPPROTO_TCP, getattr(socket, option), value)
        made.connect(address)
        if not is_tcp and "requirepeer" in parameters:
            _check_peer(made, parameters["requirepeer"])
    except BaseException:
        made.close()
        raise
    return made


def _check_peer(connected: socket.socket, expected: str) -> None:
    if sys.platform != "linux":
        raise Unusable("requirepeer is supported only on Linux")
    if not hasattr(socket, "SO_PEERCRED"):  # as on PyPy
        raise Unusable("requirepeer is not supported by this Python, which has no socket.SO_PEERCRED")
    import pwd  # noqa: PLC0415 - Windows has none

    _, uid, _ = struct.unpack("iII", connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        name = f"user {uid}"
    if name != expected:
        raise Unusable(f"requirepeer is {expected}, but the server runs as {name}")


def start_tls(plain: socket.socket, context: ssl.SSLContext, host: Host, parameters: Mapping[str, str]) -> Any:
    """Return the encrypted socket, or ``plain`` if the server has no TLS and ``sslmode`` allows that."""
    is_direct = parameters.get("sslnegotiation") == "direct"
    if not is_direct:
        plain.sendall(_SSL_REQUEST)
        # Exactly one byte: anything after it would be unencrypted data that passes for part of the session.
        response = plain.recv(1)
        if response == b"N":
            if parameters["sslmode"] in ("allow", "prefer"):
                return plain
            raise Unusable(f"the server does not support TLS, which sslmode={parameters['sslmode']} requires")
        if response != b"S":
            raise ConnectionError("invalid response to the TLS request" if response else "closed by the server")
    with isolating_tls_failures():
        encrypted = context.wrap_socket(plain, server_hostname=None if parameters.get("sslsni") == "0" else host.name)
    if is_direct and encrypted.selected_alpn_protocol() is None:
        encrypted.close()
        raise Unusable("the server did not select the ALPN protocol postgresql, which sslnegotiation=direct requires")
    return encrypted


def tls_context(parameters: Mapping[str, str]) -> ssl.SSLContext:
    """Load the TLS files. Raises :class:`Unusable`, which names the file that failed."""

    def file(name: str, default: str) -> str | None:
        path = user_file(f".postgresql/{default}")
        return parameters.get(name) or (str(path) if os.path.exists(path) else None)

    mode = parameters["sslmode"]
    loading = ca = None if mode in ("allow", "prefer") else file("sslrootcert", "root.crt")
    if mode == "verify-ca" and ca in (None, "system"):
        raise Unusable(
            "sslmode=verify-ca needs a CA file, since anybody can get a certificate from the system's roots: name the "
            "file in sslrootcert, or set sslmode=verify-full"
        )

    def password() -> str:
        nonlocal loading
        loading = f"{loading}, which is encrypted and needs the right sslpassword"
        return parameters.get("sslpassword", "")

    try:
        if ca or mode.startswith("verify"):
            context = ssl.create_default_context(cafile=None if ca == "system" else ca)
            # Python 3.13 sets this flag, and libpq does not. It rejects, for example, a CA without keyUsage.
            context.verify_flags &= ~ssl.VERIFY_X509_STRICT
            context.check_hostname = mode == "verify-full"
            folder = parameters.get("sslcrldir")
            crl = parameters.get("sslcrl") if folder else file("sslcrl", "root.crl")
            if loading := crl or folder:
                context.load_verify_locations(crl, folder)
                context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN
        else:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if parameters.get("sslcertmode") != "disable" and (loading := file("sslcert", "postgresql.crt")):
            certificate = loading
            has_key = b"PRIVATE KEY-----" in Path(certificate).read_bytes()
            key = parameters.get("sslkey") if has_key else file("sslkey", "postgresql.key")
            loading = f"{certificate} and {key or 'its key'}"
            # With a password function, OpenSSL fails on an encrypted key instead of prompting.
            context.load_cert_chain(certificate, key, password=password)
    except (OSError, ValueError) as error:
        raise Unusable(f"cannot load the TLS files ({loading}): {error}") from None
    context.set_alpn_protocols(["postgresql"])
    if parameters.get("ssl_min_protocol_version", "").endswith("1.3"):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    if parameters.get("ssl_max_protocol_version", "").endswith("1.2"):
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    return context
