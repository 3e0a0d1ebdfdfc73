"""A channel's cache of per-method request headers and settings."""

from __future__ import annotations

import platform
from copy import copy
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from grpclib.const import Cardinality

from orbit_net import __version__
from orbit_net._rpc.client.config.service_config import ServiceConfig
from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.http2.compression import ENCODINGS, IDENTITY, accept_header, accepted_with, encoding_problem
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Hashable

    from orbit_net._rpc.client.config.method_config import MethodConfig
    from orbit_net._rpc.client.config.retry_policy import HedgingPolicy, RetryPolicy
    from orbit_net._rpc.client.settings import ChannelSettings


class RawPath(str):
    """A gRPC method path that is sent as ``:path`` unchanged, even without a leading slash. Must be visible ASCII."""

    __slots__ = ()


@dataclass(frozen=True, slots=True)
class Method:
    """The request headers and effective settings of one method on one channel.

    Timeouts are in seconds. ``max_receive`` is None if the connection's limit applies.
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
    """Combine the channel's settings with the method's service config. ``compression`` applies to requests."""
    if config is None:
        return Method(path, template, None, False, settings.max_send_message, None, None, compression)
    # The smaller limit applies (service_config.proto): a service config cannot raise the client's own.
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
_MAX_METHODS: Final = 1_024


class MethodTable:
    """A cache of :class:`Method` objects, so that each method's headers are encoded once.

    ``known`` is keyed by path, or by path and encoding where a call overrides the channel's compression. It is always
    the same object, which calls read directly. ``config`` is the service config in effect.
    """

    __slots__ = ("_scheme", "_settings", "_user_agent", "authority", "config", "content_type", "known")

    def __init__(
        self, config: ServiceConfig, settings: ChannelSettings, *, scheme: bytes, authority: bytes, content_type: bytes
    ) -> None:
        self.config = config
        self.known: dict[Hashable, Method] = {}
        self._settings = settings
        self._scheme = scheme
        self.authority = authority
        self.content_type = content_type
        self._user_agent = (settings.user_agent or USER_AGENT).encode()

    def find(
        self, path: str, compression: str | None = None, cardinality: Cardinality = Cardinality.UNARY_STREAM
    ) -> Method:
        """Return the method at ``path``. A request ``compression`` overrides the channel's; "identity" means none.

        Raises :class:`LocalProtocolError` for an invalid path or an unknown encoding.
        """
        encoding = (
            self._settings.compression if compression is None else None if compression == IDENTITY else compression
        )
        if encoding is not None and encoding not in ENCODINGS and (problem := encoding_problem(encoding)):
            raise LocalProtocolError(f"cannot use the compression {compression!r}: {problem}, and 'identity' is none")
        key = self._key(path, encoding, cardinality)
        return self.known.get(key) or self._make(key, path, encoding, cardinality)

    def _key(self, path: str, compression: str | None, cardinality: Cardinality) -> Hashable:
        return path if compression == self._settings.compression else (path, compression)

    def _make(self, key: Hashable, path: str, compression: str | None, cardinality: Cardinality) -> Method:
        rooted = path.startswith("/") or (isinstance(path, RawPath) and path != "")
        if not (rooted and path.isascii() and path.isprintable() and " " not in path):
            raise LocalProtocolError(f"the method {path!r} is not of the form /package.Service/Method")
        # Only generated paths, as in a proxy, reach the limit. Frequently used entries are soon rebuilt.
        if len(self.known) >= _MAX_METHODS:
            self.known.clear()
        template = self._template(path, compression, cardinality)
        method = self.known[key] = configured(path, template, self.config.method(path), self._settings, compression)
        return method

    def _template(self, path: str, compression: str | None, cardinality: Cardinality) -> HeaderTemplate:
        return HeaderTemplate(
            [
                # Pseudo-headers first (RFC 9113 §8.3). "te: trailers" detects proxies that would drop the trailers
                # (PROTOCOL-HTTP2).
                (b":method", b"POST"),
                (b":scheme", self._scheme),
                (b":path", path.encode()),
                (b":authority", self.authority),
                (b"te", b"trailers"),
                (b"content-type", self.content_type),
                *([] if compression is None else [(b"grpc-encoding", compression.encode())]),
                (b"grpc-accept-encoding", accept_header(accepted_with(compression, self._settings.accept_compression))),
                (b"user-agent", self._user_agent),
            ]
        )

    def configure(self, config: ServiceConfig) -> None:
        """Apply a new service config. Existing calls keep the old one."""
        self.config = config
        self.known.clear()

    def bare(self, content_type: bytes) -> MethodTable:
        """Return an empty table for the same channel, with another content type and no service config."""
        table = copy(self)
        table.config, table.known, table.content_type = ServiceConfig(), {}, content_type
        return table

    def __repr__(self) -> str:
        return f"<MethodTable of {self.authority.decode()!r}, {len(self.known)} methods>"
