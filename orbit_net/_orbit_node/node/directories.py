"""Creates and joins a node's actor directory, which is a static peer list, etcd, or the built-in Raft-backed store."""

from __future__ import annotations

import logging
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._orbit_node.etcd.resolver import release_unclaimed
from orbit_net._orbit_node.etcd.settings import LocalFirst
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net.directory import EtcdSettings, StaticNodeResolver
from orbit_net.errors import OrbitError
from orbit_net.model import NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net._orbit_node.node.members import Members
    from orbit_net._transports.common.directory.placement import Placement
    from orbit_net.directory import ActorClaim, EtcdNodeResolver, NodeChange
    from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo


_log: Final = logging.getLogger("orbit_net.node")

_RETRY: Final = 0.5
"""Seconds between attempts to join."""
_SHUTDOWN_TIMEOUT: Final = 1.0
"""Timeout in seconds for each directory request during shutdown."""


class PeerDirectory(StaticNodeResolver):
    """A directory of the configured peers. All run the same program, so each is assumed to host this node's actor
    types.
    """

    def __init__(self, peers: Iterable[NodeInfo], local: NodeId, placement: Placement | None = None) -> None:
        super().__init__(peers, local=local, placement=placement)
        self._id = local
        self._types: tuple[str, ...] = ()

    async def join(self, info: NodeInfo) -> None:
        """Add this node if the configuration does not list it."""
        if not self.knows(info.id):
            self.add(replace(info, capabilities=_hosting(info.capabilities, self._types)))

    async def publish_types(self) -> None:
        """Do nothing: a static directory has no registry to update."""

    def host(self, types: Collection[str]) -> None:
        """Set the actor types of all nodes."""
        self._types = tuple(types)
        for info in self.nodes:
            self.add(replace(info, capabilities=_hosting(info.capabilities, self._types)))

    @property
    def trouble(self) -> str | None:
        """Why this node is not in the directory, or None if it is."""
        return None if self.knows(self._id) else "the node is not listening yet"


class JoinedDirectory:
    """An etcd-compatible directory that may be unavailable when the node starts.

    :meth:`join` retries until it succeeds. Lookups wait for that, bounded by their caller's deadline. ``make(address)``
    creates a resolver for each attempt, because a resolver can be opened only once.
    """

    def __init__(self, make: Callable[[str], EtcdNodeResolver], address: str) -> None:
        self._make = make
        self._resolver = make(address)
        self._joined = False
        self._published: tuple[str, ...] | None = None
        self._publishing = anyio.Lock()
        self._changed = Signal()
        self._release_timeout = inf
        self._changes: dict[object, tuple[NodeChange, Callable[[], None]]] = {}
        self._types: tuple[str, ...] = ()
        self._hosted: tuple[str, ...] = ()
        self._withheld: Collection[str] = ()
        self._reason = "the node has not joined the directory yet"

    def __getattr__(self, name: str) -> Any:
        return getattr(self._resolver, name)

    async def join(self, info: NodeInfo) -> None:
        """Register this node, retrying until it succeeds."""
        gate = LogRateLimiter(OUTAGE)
        while True:
            self._renew(info.target)
            try:
                await self._resolver.open()
                self._published = self._types
                await self._resolver.join(replace(info, capabilities=_hosting(info.capabilities, self._published)))
            except OrbitError as error:
                self._reason = f"the node has not joined the directory: {error}"
                level = gate.level(anyio.current_time())
                _log.log(level, "%s failed to join the actor directory, retrying: %s", info.id, error)
                await self._resolver.aclose()
            else:
                break
            await anyio.sleep(_RETRY)
        self._joined = True
        self._changed.set()
        await self.publish_types()

    def _renew(self, address: str) -> None:
        self._resolver = self._make(address)
        self._changes = {key: (change, self._resolver.subscribe(change)) for key, (change, _) in self._changes.items()}

    def host(self, types: Collection[str]) -> None:
        """Set this node's actor types. Lookups wait until :meth:`publish_types` has registered them."""
        self._hosted = tuple(types)
        self._types = tuple(name for name in types if name not in self._withheld)
        self._changed.set()

    def withhold(self, types: Collection[str]) -> None:
        """Leave these types out of those given to :meth:`host`. :meth:`publish_types` must follow."""
        self._withheld = types
        self.host(self._hosted)

    async def publish_types(self) -> None:
        """Register changed actor types in the directory, if the node has joined."""
        async with self._publishing:  # the types may change back during a write
            node, types = self._resolver.node, self._types
            if not self._joined or node is None or types == self._published:
                return
            try:
                await self._resolver.set_capabilities(_hosting(node.capabilities, types))
            except OrbitError as error:  # the next keepalive writes them again
                text = "%s failed to register its actor types in the actor directory, retrying: %s"
                _log.warning(text, node.id, error)
            self._published = types
            self._changed.set()

    async def aclose(self) -> None:
        """Leave the directory."""
        await self._resolver.aclose()

    @property
    def has_joined(self) -> bool:
        """Whether this node has ever registered. It may have lost its lease since."""
        return self._joined

    @property
    def trouble(self) -> str | None:
        """Why this node is not in the directory, or None if it is."""
        if not self._joined:
            return self._reason
        return None if self._resolver.lease is not None else "the node has no lease in the directory"

    def subscribe(self, change: NodeChange) -> Callable[[], None]:
        """Call ``change`` for each node that joins, drains or leaves. Return a function that unsubscribes."""
        key = object()
        self._changes[key] = change, self._resolver.subscribe(change)

        def end() -> None:
            _, unsubscribe = self._changes.pop(key, (None, _nothing))
            unsubscribe()

        return end

    # --- lookups, which wait for the join --------------------------------------------------------------

    async def _wait(self) -> None:
        while not self._joined or self._published != self._types:
            await self._changed.wait()

    async def resolve_node(self, node_id: NodeId) -> str:
        """Return the target of a node."""
        await self._wait()
        return await self._resolver.resolve_node(node_id)

    async def resolve_addressable(self, reference: AddressableReference) -> NodeId:
        """Return the owner of an actor."""
        await self._wait()
        return await self._resolver.resolve_addressable(reference)

    async def resolve_elsewhere(self, reference: AddressableReference, without: Collection[NodeId]) -> NodeId:
        """Return an owner for an actor, excluding the nodes ``without``."""
        await self._wait()
        return await self._resolver.resolve_elsewhere(reference, without)

    async def claim(self, reference: AddressableReference) -> ActorClaim | None:
        """Claim an actor for this node."""
        await self._wait()
        return await self._resolver.claim(reference)

    async def _resolve_for_routing(self, reference: AddressableReference) -> NodeId:
        await self._wait()
        return await self._resolver._resolve_for_routing(reference)  # noqa: SLF001

    async def _claim_for_routing(self, reference: AddressableReference, *, is_expected: bool) -> ActorClaim | None:
        await self._wait()
        return await self._resolver._claim_for_routing(reference, is_expected=is_expected)  # noqa: SLF001

    async def release(self, reference: AddressableReference) -> None:
        """Release an actor that this node owns."""
        if self._joined:
            with anyio.move_on_after(self._release_timeout):
                await self._resolver.release(reference)

    async def release_unclaimed(self) -> None:
        """Release the actors that are assigned to this node, but do not run here. Raises :class:`OrbitError`."""
        if self._joined:
            await release_unclaimed(self._resolver)

    async def set_status(self, status: NodeStatus) -> None:
        """Publish this node's status.

        Once the node is draining, directory requests get a short timeout, because the directory may be stopping too.
        Actors must deactivate while the lease is valid; its expiry releases any that remain.
        """
        self._release_timeout = inf if status is NodeStatus.ACTIVE else _SHUTDOWN_TIMEOUT
        if self._joined:
            try:
                with anyio.move_on_after(_SHUTDOWN_TIMEOUT):
                    await self._resolver.set_status(status)
            except OrbitError as error:
                _log.debug("failed to publish the node status %s in the actor directory: %s", status.name, error)

    def __repr__(self) -> str:
        return f"<JoinedDirectory {self._resolver!r}, {self.trouble or 'joined'}>"


def etcd_arguments(config: NodeConfig, address: str, members: Members | None = None) -> dict[str, Any]:
    """Return the arguments of a client of etcd, or of the key space on this node (``address``) and then its peers.

    ``members`` are those of the running node, if the client is its own.
    """
    settings, security = config.directory, config.security
    etcd, tls, endpoints = EtcdSettings(prefix=settings.prefix, lease=settings.lease), settings.tls, settings.endpoints
    etcd = replace(etcd, channel=noticing_silence(etcd.channel, PeerKind.ETCD, config.transport))
    if settings.kind == "raft":
        if members is None:
            others = [other for name, other in config.peers.items() if name != config.node.name]
            endpoints = LocalFirst((address, *others))
        else:
            endpoints = LocalFirst.of_node(address, members.own, members.other_addresses, members.is_outside)
        if security is not None:
            tls, etcd = security.tls, replace(etcd, channel=security.introduced(config.node_id, etcd.channel))
    loaded = None if members is None else members.directory_tls
    login = {"user": settings.user, "password": settings.password}
    return {"endpoints": endpoints, **login, "tls": loaded or tls, "settings": etcd}


def _hosting(capabilities: NodeCapabilities, types: tuple[str, ...]) -> NodeCapabilities:
    return replace(capabilities, addressable_types=types)


def _nothing() -> None:
    """The unsubscribe function of a subscription that has ended."""
