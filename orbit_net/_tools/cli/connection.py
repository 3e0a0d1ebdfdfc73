"""The connection options that all ``orbit-net`` commands share, named as in grpcurl."""

import os
import re
import ssl
from base64 import b64decode
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from grpclib.metadata import Deadline

from orbit_net._rpc.transport.sockets.address import split_scheme
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.option import option
from orbit_net.client import CallOptions, Channel, ChannelSettings, Connectivity, TlsConfig, WebProtocol
from orbit_net.codec import Codec
from orbit_net.errors import ConfigurationError, RpcError

if TYPE_CHECKING:
    from orbit_net._transports.common.silence import PeerKind
    from orbit_net.net import Credentials


_VARIABLE: Final = re.compile(r"\$\{(\w+)\}")
_MAX_HEADER_LIST: Final = 1_048_576
"""Bytes: a tool for debugging has to show long status messages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionOptions:
    """The command-line options for the connection and its calls."""

    plaintext: bool = option(False, "do not use TLS")
    protocol: str = option("grpc", "grpc, grpc-web or connect (default: grpc)", metavar="NAME")
    unix: bool = option(False, "the target is the path of a Unix socket")
    insecure: bool = option(False, "do not check the server's certificate")
    cacert: Path | None = option(None, "CA certificates to trust, PEM (default: the system's)", metavar="FILE")
    cert: Path | None = option(None, "client certificate for mutual TLS, PEM", metavar="FILE")
    key: Path | None = option(None, "the private key of --cert, PEM", metavar="FILE")
    as_node: str | None = option(
        None, "authenticate as this node, by the secret in $ORBIT_NET_SECURITY_SECRETS", metavar="NAME"
    )
    authority: str | None = option(None, "the :authority header, and the TLS server name", metavar="NAME")
    servername: str | None = option(None, "the name in the server's certificate", metavar="NAME")
    header: list[str] | None = option(
        None, "request metadata, as 'name: value'; may be repeated", "-H", "--header", metavar="HEADER"
    )
    expand_headers: bool = option(False, "replace ${NAME} in headers with the environment variable")
    connect_timeout: float = option(10.0, "how long to wait for the connection (default: 10)", metavar="SECONDS")
    max_time: float | None = option(None, "timeout of the whole command", metavar="SECONDS")
    max_msg_sz: int = option(4_194_304, "maximum size of a received message (default: 4 MiB)", metavar="BYTES")

    def __post_init__(self) -> None:
        if self.protocol not in ("grpc", "grpc-web", "connect"):
            raise CommandError(f"--protocol is {self.protocol!r}; it must be grpc, grpc-web or connect", 2)
        for name in ("connect_timeout", "max_time"):
            seconds = getattr(self, name)
            if seconds is not None and not 0 < seconds < inf:
                raise CommandError(
                    f"--{name.replace('_', '-')} is {seconds:g}; it must be a positive number of seconds", 2
                )

    def for_calls(self, headers: Iterable[str] | None = None) -> CallOptions:
        """Return the call options for ``Stub(channel, **options)``: the metadata, and a deadline ``max_time`` from now.

        ``headers`` are added to the common ones. Raises :class:`CommandError` for an invalid header.
        """
        options: CallOptions = {"metadata": [self._pair(header) for header in (*(self.header or ()), *(headers or ()))]}
        if self.max_time is not None:
            options["deadline"] = Deadline.from_timeout(self.max_time)
        return options

    def _pair(self, header: str) -> tuple[str, str | bytes]:
        name, colon, value = header.partition(":")
        name, value = name.strip().lower(), value.strip()
        if not colon:
            raise CommandError(f"the header {header!r} has no colon: -H 'name: value'", 2)
        if self.expand_headers:
            value = _VARIABLE.sub(_variable, value)
        if not name.endswith("-bin"):
            return name, value
        try:
            return name, b64decode(value + "=" * (-len(value) % 4), validate=True)
        except ValueError:
            raise CommandError(f"the header {name!r} is binary, and {value!r} is not base64", 2) from None


def open_channel(target: str, options: ConnectionOptions, *, peer: "PeerKind | None" = None, **more: Any) -> Channel:
    """Return an unopened channel to ``target``. ``more`` is passed to :class:`Channel`.

    With ``peer`` it notices silence as the cluster's own connections do. An unknown server might reject the pings.

    Raises :class:`ConfigurationError` for contradictory options and unusable files.
    """
    if options.unix and not target.startswith(("unix:", "unix-abstract:")):
        target = f"unix-abstract:{target[1:]}" if target.startswith("@") else f"unix:{target}"
    elif re.fullmatch(r":\d+", target):
        target = f"localhost{target}"
    timeout = options.connect_timeout if options.max_time is None else min(options.connect_timeout, options.max_time)
    settings = ChannelSettings(
        connect_timeout=timeout,
        max_receive_message=options.max_msg_sz,
        max_header_list=_MAX_HEADER_LIST,
        authority=options.authority,
    )
    if peer is not None:
        from orbit_net._transports.common.silence import noticing_silence  # noqa: PLC0415 - a health check must start quickly

        settings = noticing_silence(settings, peer)
    if options.as_node is not None:
        if options.protocol != "grpc":
            raise ConfigurationError("--as-node needs --protocol grpc")
        settings = _as_node(options.as_node, settings)
    protocol: Any = options.protocol
    if protocol != "grpc":  # server reflection is bidirectional
        protocol = WebProtocol(protocol, half_duplex=True)
    return Channel(target, protocol=protocol, settings=settings, tls=_credentials(target, options), **more)


def _as_node(name: str, settings: ChannelSettings) -> ChannelSettings:
    """Return settings whose connections prove the cluster's secret. As an argument, other users could read it."""
    from orbit_net.model import NodeId  # noqa: PLC0415 - a health check must start quickly
    from orbit_net.security import ClusterSecret, ClusterSecurity  # noqa: PLC0415

    secrets = os.environ.get("ORBIT_NET_SECURITY_SECRETS")
    if not secrets:
        raise ConfigurationError("--as-node needs the cluster's secret in $ORBIT_NET_SECURITY_SECRETS")
    secret = ClusterSecret(*map(str.strip, secrets.split(",")))
    return ClusterSecurity(secret=secret).introduced(NodeId.parse(name), settings)


async def connect(channel: Channel, *, status: int = 1) -> None:
    """Wait until the channel is connected.

    If that fails, raise :class:`CommandError` with the exit status ``status``.
    """
    channel.connect()
    state = channel.state
    while state in (Connectivity.IDLE, Connectivity.CONNECTING):
        state = await channel.wait_for_state_change(state)
    if state is not Connectivity.READY:
        errors = [subchannel.last_error for subchannel in channel.transport.subchannels]
        reason = next((str(error) for error in errors if error), f"no connection to {channel.target}")
        if re.search("speaks HTTP/1, not|no application protocol", reason):
            reason += "; over HTTP/1.1, try --protocol grpc-web or --protocol connect"
        raise CommandError(with_tls_hint(reason), status)


def with_target_hint(text: str, error: RpcError) -> str:
    """Extend the report of a missing service if its cause is an HTTP 404, which a wrong host or path also gives."""
    return f"{text} (HTTP status 404: check the target too)" if "HTTP status 404" in (error.message or "") else text


def with_tls_hint(reason: str) -> str:
    """Name ``--plaintext`` in a connection error that the option may explain."""
    if "this channel is plain text" in reason:
        return f"{reason}; leave out --plaintext"
    # Many plaintext servers close the connection without a response.
    if re.search("expects TLS|during the handshake|handshake was interrupted", reason):
        return f"{reason}; if the server does not use TLS, add --plaintext"
    return reason


def _credentials(target: str, options: ConnectionOptions) -> "TlsConfig | Credentials | None":
    if options.plaintext or split_scheme(target)[0] == "http":
        for name in ("insecure", "cacert", "cert", "key", "servername"):
            if getattr(options, name):
                raise ConfigurationError(f"--{name} is a TLS option, but the connection is plaintext")
        return None
    config = TlsConfig(
        ca=options.cacert,
        certificate=options.cert,
        private_key=options.key,
        server_name=options.servername or _host(options.authority),
    )
    if not options.insecure:
        return config
    from orbit_net._rpc.transport.security.credentials import Credentials  # noqa: PLC0415 - slow import

    class UncheckedCredentials(Credentials):
        """Accepts any server certificate. Only the command line offers this; the library has no such switch."""

        def _build(self) -> ssl.SSLContext:
            context = super()._build()
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            return context

    return UncheckedCredentials.for_client(config)


def _host(authority: str | None) -> str | None:
    if authority is None:
        return None
    host, colon, port = authority.rpartition(":")
    return (host if colon and port.isdecimal() else authority).strip("[]")


def _variable(found: re.Match[str]) -> str:
    try:
        return os.environ[found[1]]
    except KeyError:
        raise CommandError(f"a header needs the environment variable {found[1]}, which is not set", 2) from None


class WireCodec:
    """Passes ``bytes`` through unchanged, and delegates generated message classes to :class:`Codec`."""

    def encode(self, message: Any, kind: Any) -> bytes:
        """Return the bytes of a message."""
        return message if isinstance(message, bytes) else self._classes.encode(message, kind)

    def decode(self, data: bytes, kind: Any) -> Any:
        """Return the message in ``data``."""
        return data if kind is bytes else self._classes.decode(data, kind)

    @cached_property
    def _classes(self) -> Codec:
        return Codec()
