"""The methods of a channel: the header block of each, and what the service config says of it."""

from __future__ import annotations

import platform
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net import __version__
from orbit_net._rpc.client.config.service_config import ServiceConfig
from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.http2.compression import ENCODINGS, IDENTITY, accept_header
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from orbit_net._rpc.client.config.method_config import MethodConfig
    from orbit_net._rpc.client.config.retry_policy import HedgingPolicy, RetryPolicy
    from orbit_net._rpc.client.settings import ChannelSettings


@dataclass(frozen=True, slots=True)
class Method:
    """One method of one channel, remembered by its ``path``.

    ``timeout`` and ``attempt_timeout`` in seconds. ``max_send`` is the limit that counts; ``max_receive`` is None where
    the connection's does.
    """

    path: str
    template: HeaderTemplate
    timeout: float | None
    wait_for_ready: bool
    max_send: int | None
    max_receive: int | None
    retry: RetryPolicy | None
    compression: str | None
    hedging: HedgingPolicy | None = None
    attempt_timeout: float | None = None


def configured(
    path: str,
    template: HeaderTemplate,
    config: MethodConfig | None,
    settings: ChannelSettings,
    compression: str | None,
) -> Method:
    """Return the method as the channel's settings and its service config say; ``compression`` is for its requests."""
    if config is None:
        return Method(path, template, None, False, settings.max_send_message, None, None, compression)
    # service_config.proto: where the application has a limit too, the smaller counts. The owner of a service may not
    # make a client take more than it has room for.
    sizes = [size for size in (settings.max_send_message, config.max_request_message) if size is not None]
    response = config.max_response_message
    return Method(
        path,
        template,
        config.timeout,
        bool(config.wait_for_ready),
        min(sizes, default=None),
        None if response is None else min(response, settings.max_receive_message),
        config.retry if settings.retry.enabled else None,
        compression,
        config.hedging if settings.retry.enabled else None,
        config.attempt_timeout,
    )


USER_AGENT: Final = (
    f"grpc-python-orbit-net/{__version__} ({platform.python_implementation().lower()} {platform.python_version()})"
)
_REMEMBERED_METHODS: Final = 1_024


class MethodTable:
    """The methods that calls have asked for, each made once: encoding its headers costs more than the call's own.

    ``known`` has those whose requests are compressed as the channel says by their path alone, the others by path and
    encoding. It stays the same object: a call looks there before it asks :meth:`find`. ``config`` is the service config
    that holds at the moment.
    """

    __slots__ = ("_content_type", "_scheme", "_settings", "_user_agent", "authority", "config", "known")

    def __init__(
        self, config: ServiceConfig, settings: ChannelSettings, *, scheme: bytes, authority: bytes, content_type: bytes
    ) -> None:
        self.config = config
        self.known: dict[str | tuple[str, str | None], Method] = {}
        self._settings = settings
        self._scheme = scheme
        self.authority = authority
        self._content_type = content_type
        self._user_agent = (settings.user_agent or USER_AGENT).encode()

    def find(self, path: str) -> Method:
        """Return the method ``/package.Service/Method``; raises :class:`LocalProtocolError` for what is no path."""
        return self.known.get(path) or self._make(path, path, self._settings.compression)

    def find_encoded(self, path: str, compression: str) -> Method:
        """Return the method for calls that compress by ``compression``, whatever the others do; "identity": not at all.

        Raises :class:`LocalProtocolError` for an encoding that is not known.
        """
        encoding = None if compression == IDENTITY else compression
        if encoding == self._settings.compression:
            return self.find(path)
        if encoding is not None and encoding not in ENCODINGS:
            known = ", ".join(map(repr, (*ENCODINGS, IDENTITY)))
            raise LocalProtocolError(f"the compression {compression!r} is not known; use one of {known}")
        key = (path, encoding)
        return self.known.get(key) or self._make(key, path, encoding)

    def _make(self, key: str | tuple[str, str | None], path: str, compression: str | None) -> Method:
        if not (path.startswith("/") and path.isascii() and path.isprintable() and " " not in path):
            raise LocalProtocolError(f"the method {path!r} is not of the form /package.Service/Method")
        # Only a program that makes up its paths, a proxy say, comes to so many; the few it uses are soon made again.
        if len(self.known) >= _REMEMBERED_METHODS:
            self.known.clear()
        template = HeaderTemplate(
            [
                # Pseudo-headers first (RFC 9113 §8.3). "te: trailers" is not for the server but for
                # what stands before it: PROTOCOL-HTTP2 has it so that proxies that would drop the
                # trailers, and the status in them, are found out.
                (b":method", b"POST"),
                (b":scheme", self._scheme),
                (b":path", path.encode()),
                (b":authority", self.authority),
                (b"te", b"trailers"),
                (b"content-type", self._content_type),
                *([] if compression is None else [(b"grpc-encoding", compression.encode())]),
                (b"grpc-accept-encoding", accept_header(self._settings.accept_compression)),
                (b"user-agent", self._user_agent),
            ]
        )
        method = self.known[key] = configured(path, template, self.config.method(path), self._settings, compression)
        return method

    def configure(self, config: ServiceConfig) -> None:
        """Take another service config; calls that have begun go on by the one they began with."""
        self.config = config
        self.known.clear()

    def bare(self, content_type: bytes) -> MethodTable:
        """Return an empty table of the same channel for messages of another codec, with no service config."""
        return MethodTable(
            ServiceConfig(),
            self._settings,
            scheme=self._scheme,
            authority=self.authority,
            content_type=content_type,
        )

    def __repr__(self) -> str:
        return f"<MethodTable of {self.authority.decode()!r}, {len(self.known)} methods>"
