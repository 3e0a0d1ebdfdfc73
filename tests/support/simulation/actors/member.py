"""A simulated actor node, across restarts."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

import anyio

from orbit_net._transports.common.directory.placement import can_host
from orbit_net.actors import ActorNode
from orbit_net.directory import EtcdNodeResolver, StaticNodeResolver
from orbit_net.errors import OrbitError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.server import Server
from support.simulation.actors.account import Account
from support.simulation.actors.etcd import Etcd

__all__ = ["Member"]


class LinearizableResolver(EtcdNodeResolver):
    """Makes no serializable reads."""

    async def _resolve_for_routing(self, reference):
        return await self.resolve_addressable(reference)

    async def _claim_for_routing(self, reference, *, is_expected):
        return await self.claim(reference)


class GatewayResolver(LinearizableResolver):
    """Sends each call to any host and names no lease, as clients and Orbit-RS do. That host must find the owner.

    It stops after the faults: the final checks require that a cancellation reaches the actor, and none is forwarded.
    """

    def __init__(self, cluster, *arguments, **options):
        super().__init__(*arguments, **options)
        self._cluster = cluster

    async def resolve_addressable(self, reference):
        hosts = [info.id for info in self.nodes if can_host(info, reference)]
        if self._cluster.calm or not hosts:
            return await super().resolve_addressable(reference)
        return self._cluster.world.random.choice(hosts)

    def incarnation_of(self, node_id):
        return 0


class Member:
    """A cluster member. ``node`` is its latest incarnation; without ``host`` it is client-only."""

    types = ("Account",)

    def __init__(self, cluster, host, *, hosts):
        self.cluster = cluster
        self.host = host
        self.node = None
        self.stop = None
        """Set it for an end gracefully."""
        self.info = NodeInfo(NodeId(host.name), host.name, 1, NodeCapabilities(self.types if hosts else ()))
        self._open = False

    @property
    def runs(self):
        """Whether the node accepts invocations."""
        return self.host.up and self._open

    def boot(self):
        self._open = False
        self.host.boot(self._live)

    def _directory(self, connect):
        cluster = self.cluster
        if cluster.variant.static:
            return nullcontext(StaticNodeResolver([one.info for one in cluster.members.values()], local=self.info.id))
        kinds = {"c": LinearizableResolver}
        if cluster.variant.uses_gateways:
            kinds["z"] = partial(GatewayResolver, cluster)
        kind = kinds.get(self.host.name, LinearizableResolver if cluster.linearizable else EtcdNodeResolver)
        return kind(Etcd.addresses, settings=cluster.variant.etcd, connector=connect)

    def _register(self, node):
        node.register(Account, factory=partial(Account, self))

    async def _live(self):
        variant, network = self.cluster.variant, self.cluster.world.network
        self.stop = anyio.Event()
        connect = partial(network.connect, self.host)
        try:
            async with self._directory(connect) as directory:
                node = self.node = ActorNode(
                    NodeId(self.host.name), directory, settings=variant.links, actors=variant.actors, connector=connect
                )
                self._register(node)
                async with node, Server([node.service]) as server:
                    network.serve(self.host, f"{self.host.name}:1", server.serve_stream)
                    if not variant.static:
                        await directory.join(self.info)
                    self._open = True
                    if variant.static:
                        await node.announce()
                    await self.stop.wait()
                    await node.drain()
                    self._open = False
        except OrbitError as error:  # etcd is down during startup or shutdown: restart, as a supervisor would
            self.cluster.world.say(f"{self.host.name} ends: {error}")
        self.cluster.world.after(0, self.cluster.ended, self)
