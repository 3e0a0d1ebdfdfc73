"""Descriptions of cluster nodes: address, capabilities and status."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from enum import IntEnum
from ipaddress import IPv6Address
from typing import TYPE_CHECKING, Final

from orbit_net._base.public import set_module
from orbit_net._base.read_only import ReadOnlyDict
from orbit_net._base.validation import several
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._base.node_id import NodeId
    from orbit_net._transports.common.model.lease import NodeLease

_URL: Final = re.compile(r"(?P<scheme>https?://|dns:///|ipv[46]:|)(?P<host>.*?)/?", re.IGNORECASE | re.DOTALL)
_WITH_PORT: Final = re.compile(r"(?P<host>\[.*\]|[^:]+):(?P<port>[0-9]{0,5})")


@set_module("orbit_net.model")
class NodeStatus(IntEnum):
    """The lifecycle state of a cluster node: ACTIVE, then DRAINING, then STOPPED. Only ACTIVE nodes get new actors."""

    ACTIVE = 0
    DRAINING = 1
    STOPPED = 2


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class NodeCapabilities:
    """The actor types, capacity and labels of a node.

    ``addressable_types`` keeps its order without duplicates. ``max_addressables`` limits the active actors (0 to 2³² -
    1, or None for no limit). ``tags`` are used for placement and load balancing (:func:`~orbit_net.directory.by_tags`,
    :class:`~orbit_net.client.NodesResolver`).
    """

    addressable_types: tuple[str, ...] = ()
    max_addressables: int | None = None
    tags: Mapping[str, str] = field(default_factory=dict, hash=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "addressable_types", tuple(dict.fromkeys(several(self.addressable_types))))
        object.__setattr__(self, "tags", ReadOnlyDict(self.tags))
        if "" in self.addressable_types:
            raise ConfigurationError("NodeCapabilities.addressable_types holds an empty name")
        if self.max_addressables is not None and not 0 <= self.max_addressables < 1 << 32:
            text = f"NodeCapabilities.max_addressables is {self.max_addressables!r}; it must be from 0 to 2**32 - 1"
            raise ConfigurationError(text)

    def has_room(self, active: int) -> bool:
        """Return whether a node with ``active`` actors has capacity for another."""
        return self.max_addressables is None or active < self.max_addressables

    def has_tags(self, wanted: Mapping[str, str]) -> bool:
        """Return whether the node has all the given tags."""
        return all(self.tags.get(name) == value for name, value in wanted.items())


class _PortTypeError(ConfigurationError, TypeError):
    """A port of the wrong type. Programs may catch it as either."""


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class NodeInfo:
    """A cluster node's ID, address, capabilities and status.

    Args:
        id: The node's ID.
        url: Its host name, IP address, ``http://host`` or ``https://host``. It may repeat ``port``.
        port: Its port, from 1 to 65535.
        capabilities: The actor types that it hosts, its capacity and its tags.
        status: Whether it is active, draining or stopped.
        lease: Its membership lease, if it has one.
    """

    id: NodeId
    url: str
    port: int
    capabilities: NodeCapabilities = field(default_factory=NodeCapabilities)
    status: NodeStatus = NodeStatus.ACTIVE
    lease: NodeLease | None = None

    def __post_init__(self) -> None:
        if not self.url:
            raise ConfigurationError(f"the node {self.id} needs a url that is not empty")
        port: object = self.port
        if isinstance(port, str | bytes | None):
            raise _PortTypeError(f"the port of the node {self.id} is {port!r}; it must be an int")
        if not 0 < self.port < 65_536:
            raise ConfigurationError(f"the port of the node {self.id} is {self.port!r}; it must be from 1 to 65535")
        if self.lease is not None and self.lease.node_id != self.id:
            raise ConfigurationError(f"the node {self.id} holds the lease of {self.lease.node_id}")

    @property
    def target(self) -> str:
        """The node's channel target, ``host:port``, with the scheme of ``url`` and brackets around an IPv6 address.

        Raises :class:`ConfigurationError` if ``url`` has another port than ``port``.
        """
        if ":" not in self.url and "/" not in self.url:  # hot path: resolvers read this for each message
            return f"{self.url}:{self.port}"
        if self.url.lower().startswith(("unix:", "unix-abstract:")):  # no part of a socket's name is a port
            return f"{self.url}:{self.port}"
        parts = _URL.fullmatch(self.url)
        assert parts is not None
        scheme, host = parts["scheme"], parts["host"]
        if with_port := _WITH_PORT.fullmatch(host):
            host = with_port["host"]
            if with_port["port"] and int(with_port["port"]) != self.port:
                raise ConfigurationError(
                    f"the node {self.id} has the port {self.port}, but its url has the port {with_port['port']}"
                )
        elif _is_ipv6(host):
            host = f"[{host}]"
        return f"{scheme}{host}:{self.port}"


def _is_ipv6(host: str) -> bool:
    if host.count(":") < 2:
        return False
    try:
        IPv6Address(host)
    except ValueError:
        return False
    return True
