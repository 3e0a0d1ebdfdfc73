"""How commands reach a server: the same options for all of them, spelled as grpcurl's."""

import os
import re
from base64 import b64decode
from collections.abc import Iterable
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from grpclib.metadata import Deadline

from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.option import option
from orbit_net.client import CallOptions, Channel, ChannelSettings, Connectivity, TlsConfig
from orbit_net.errors import ConfigurationError
from orbit_net.net import split_scheme

if TYPE_CHECKING:
    from orbit_net.net import Credentials


_VARIABLE: Final = re.compile(r"\$\{(\w+)\}")
_MAX_HEADER_LIST: Final = 1_048_576
"""Bytes: a tool for debugging has to show long status messages."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ConnectionOptions:
    """What a command is told of the connection and of its calls."""

    plaintext: bool = option(False, "do not use TLS")
    insecure: bool = option(False, "do not check the server's certificate")
    cacert: Path | None = option(None, "authorities to trust, PEM (default: the system's)", metavar="FILE")
    cert: Path | None = option(None, "our certificate, PEM, for a server that asks for one", metavar="FILE")
    key: Path | None = option(None, "the private key of --cert, PEM", metavar="FILE")
    authority: str | None = option(None, "the name of the server, in calls and in TLS", metavar="NAME")
    servername: str | None = option(None, "the name in the server's certificate", metavar="NAME")
    header: list[str] | None = option(
        None, "to send with calls: 'name: value'; may be repeated", "-H", "--header", metavar="HEADER"
    )
    expand_headers: bool = option(False, "replace ${NAME} in headers by the variable of the environment")
    connect_timeout: float = option(10.0, "how long to wait for the connection (default: 10)", metavar="SECONDS")
    max_time: float | None = option(None, "how long all may take", metavar="SECONDS")
    max_msg_sz: int = option(4_194_304, "how large a received message may be (default: 4 MiB)", metavar="BYTES")

    def __post_init__(self) -> None:
        for name in ("connect_timeout", "max_time"):
            seconds = getattr(self, name)
            if seconds is not None and not 0 < seconds < inf:
                raise Failure(f"--{name.replace('_', '-')} is {seconds:g}; it must be some seconds", 2)

    def for_calls(self, headers: Iterable[str] | None = None) -> CallOptions:
        """Return headers and the end of ``max_time``, which begins now, for ``Stub(channel, **options)``.

        ``headers`` are some more, for these calls alone.

        Raises :class:`Failure` for a header that is none.
        """
        options: CallOptions = {"metadata": [self._pair(header) for header in (*(self.header or ()), *(headers or ()))]}
        if self.max_time is not None:
            options["deadline"] = Deadline.from_timeout(self.max_time)
        return options

    def _pair(self, header: str) -> tuple[str, str | bytes]:
        name, colon, value = header.partition(":")
        name, value = name.strip().lower(), value.strip()
        if not colon:
            raise Failure(f"the header {header!r} has no colon: -H 'name: value'", 2)
        if self.expand_headers:
            value = _VARIABLE.sub(_variable, value)
        if not name.endswith("-bin"):
            return name, value
        try:
            return name, b64decode(value + "=" * (-len(value) % 4), validate=True)
        except ValueError:
            raise Failure(f"the header {name!r} is binary, and {value!r} is not base64", 2) from None


def open_channel(target: str, options: ConnectionOptions, **more: Any) -> Channel:
    """Return a channel to ``target``, to be entered by ``async with``; ``more`` goes to :class:`Channel`.

    Raises :class:`ConfigurationError` for options that contradict each other and for files that are not usable.
    """
    patience = options.connect_timeout if options.max_time is None else min(options.connect_timeout, options.max_time)
    settings = ChannelSettings(
        connect_timeout=patience,
        max_receive_message=options.max_msg_sz,
        max_header_list=_MAX_HEADER_LIST,
        authority=options.authority,
    )
    return Channel(target, settings=settings, tls=_credentials(target, options), **more)


async def connect(channel: Channel, *, status: int = 1) -> None:
    """Wait until there is a connection; raises :class:`Failure`, with that exit status, if there is none."""
    channel.connect()
    state = channel.state
    while state in (Connectivity.IDLE, Connectivity.CONNECTING):
        state = await channel.wait_for_state_change(state)
    if state is not Connectivity.READY:
        errors = [subchannel.last_error for subchannel in channel.transport.subchannels]
        reason = next((str(error) for error in errors if error), f"no connection to {channel.target}")
        raise Failure(reason, status)


def _credentials(target: str, options: ConnectionOptions) -> "TlsConfig | Credentials | None":
    if options.plaintext or split_scheme(target)[0] == "http":
        for name in ("insecure", "cacert", "cert", "key", "servername"):
            if getattr(options, name):
                raise ConfigurationError(f"--{name} is for TLS, and the connection is to be in plain text")
        return None
    config = TlsConfig(
        ca=options.cacert,
        certificate=options.cert,
        private_key=options.key,
        server_name=options.servername or _host(options.authority),
    )
    if not options.insecure:
        return config
    from orbit_net._tools.cli.insecure_tls import UncheckedCredentials  # noqa: PLC0415 - a probe in plain text has no time for it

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
        raise Failure(f"a header needs the variable {found[1]}, which is not set", 2) from None
