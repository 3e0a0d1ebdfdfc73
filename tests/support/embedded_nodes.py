"""Builders of ``EmbeddedNode`` instances on loopback, and a built-in participant."""

from contextlib import AsyncExitStack, asynccontextmanager

from orbit_net.health import ServingStatus
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.proto.orbit.embedded import Claim
from orbit_net.raft import KeyValueStore
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.etcd_server import free_ports
from support.settle import until

ANN, TEA = AddressableReference.of("Account", "ann"), AddressableReference.of("Stock", "tea")
ACCOUNTS = [AddressableReference.of("Account", f"user{number}") for number in range(12)]
"""Enough for each of three hosts to get one."""
CLAIM_CALLS = {
    "orbit.embedded.ClaimService/CheckClaim": lambda stub, route: stub.check_claim(Claim(route=route)),
    "orbit.embedded.ClaimService/Describe": lambda stub, route: stub.describe(route),
}
"""A harmless call of each method that only embedded nodes serve."""


class Amount:
    def initial(self, actor):
        return 100

    def apply(self, amount, operation):
        return amount + operation.operation_data


def peers_named(*names):
    return {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}


def secret(text="sixteen bytes or more", **options):
    return ClusterSecurity(secret=ClusterSecret(text), **options)


def member(name, peers, root, **options):
    """Return a member of a Raft group, with its folder in ``root``."""
    return EmbeddedNode(name, peers, data=root / name, **{"state_machine": KeyValueStore(), **options})


def host(name, peers, root, hosts, **options):
    """Return a node that runs transactions, with its folder in ``root``."""
    participants = {actor_type: Amount() for actor_type in hosts}
    return EmbeddedNode(name, peers, data=root / name, hosts=hosts, participants=participants, **options)


@asynccontextmanager
async def running(nodes):
    """Enter the nodes in turn, and yield them as a list once all are ready."""
    async with AsyncExitStack() as stack:
        entered = [await stack.enter_async_context(node) for node in nodes]
        for node in entered:
            await node.wait_ready()
        yield entered


async def change(node, *actors, by=-30, **options):
    await node.transactions.coordinator.transact([(actor, "change", by) for actor in actors], **options)


def is_ready(node):
    return node.health.get("readiness") is ServingStatus.SERVING


async def logged(caplog, text):
    """Wait for a log line with ``text``, and return it."""
    await until(lambda: any(text in line for line in caplog.messages))
    return next(line for line in caplog.messages if text in line)
