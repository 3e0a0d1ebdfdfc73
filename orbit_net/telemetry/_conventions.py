"""OpenTelemetry's semantic conventions for RPC: the experimental attributes, and the stable ones of version 1.45.

``OTEL_SEMCONV_STABILITY_OPT_IN`` chooses between them, as it does in OpenTelemetry's own instrumentations.

The two sets conflict in ``rpc.method`` and in a span's name. There ``rpc/dup`` uses the stable value.

Your own ``Traces`` gets the stable attributes, and keeps the span names of gRFC A72. The Prometheus metrics do not
change.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Final, Self, TypeAlias

from orbit_net._rpc.transport.sockets.address import TcpAddress, parse_target
from orbit_net._rpc.transport.sockets.redaction import without_credentials
from orbit_net.errors import ConfigurationError
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._base.observe.calls import Side

Attributes: TypeAlias = dict[str, str | int]

OTHER_METHOD: Final = "_OTHER"
"""The name of any method that the server does not have. Clients choose those paths, so their number has no limit."""

_SERVER_ERRORS: Final = frozenset(
    {
        Status.UNKNOWN,
        Status.DEADLINE_EXCEEDED,
        Status.UNIMPLEMENTED,
        Status.INTERNAL,
        Status.UNAVAILABLE,
        Status.DATA_LOSS,
    }
)
"""The statuses that are errors of a server. The others are the client's mistakes, or its choice."""


@dataclass(frozen=True, slots=True)
class Conventions:
    """The sets of attributes that are recorded. With both, ``rpc.method`` has its stable value."""

    experimental: bool
    stable: bool

    @classmethod
    def from_environment(cls) -> Self:
        """Return the choice of the variable, which is a list of categories such as ``http,rpc/dup``."""
        listed = {word.strip().lower() for word in os.environ.get("OTEL_SEMCONV_STABILITY_OPT_IN", "").split(",")}
        both = "rpc/dup" in listed
        stable = both or "rpc" in listed
        return cls(experimental=both or not stable, stable=stable)

    def of_method(self, path: str | None) -> Attributes:
        """Return the attributes of the method at ``path``, or of an unknown one."""
        attributes: Attributes = {}
        if self.experimental:
            attributes |= _experimental_method(path)
        if self.stable:
            attributes |= stable_method(OTHER_METHOD if path is None else path.removeprefix("/"))
        return attributes

    def of_status(self, status: Status, *, is_error: bool) -> Attributes:
        """Return the attributes of a call's outcome."""
        attributes: Attributes = {"rpc.grpc.status_code": status.value} if self.experimental else {}
        if self.stable:
            attributes |= stable_status(status, is_error=is_error)
        return attributes


def _experimental_method(path: str | None) -> Attributes:
    if path is None:
        return {"rpc.system": "grpc", "rpc.method": OTHER_METHOD}
    service, _, method = path[1:].rpartition("/")
    return {"rpc.system": "grpc", "rpc.service": service, "rpc.method": method}


def stable_method(name: str) -> Attributes:
    """Return the stable attributes of a method such as ``shop.Shop/Place``."""
    return {"rpc.system.name": "grpc", "rpc.method": name}


def stable_status(status: Status, *, is_error: bool) -> Attributes:
    """Return the stable attributes of a call's outcome."""
    attributes: Attributes = {"rpc.status_code": status.name}
    if is_error:
        attributes["error.type"] = status.name
    return attributes


def is_error(status: Status, side: Side) -> bool:
    """Return whether OpenTelemetry counts a status as an error of this side."""
    return status is not Status.OK if side == "client" else status in _SERVER_ERRORS


@lru_cache(maxsize=256)
def server_attributes(target: str, side: Side = "client") -> Attributes:
    """Return ``server.address`` and ``server.port``. A client's target that is no single address is given whole."""
    try:
        address = parse_target(target)
    except ConfigurationError:
        return {"server.address": without_credentials(target)} if side == "client" else {}
    if isinstance(address, TcpAddress):
        has_port = target.removesuffix("/").endswith(f":{address.port}")
        return {"server.address": address.host} | ({"server.port": address.port} if has_port else {})
    return {"server.address": address.path}
