"""Cancellation of each public coroutine of the etcd directory at every checkpoint."""

import anyio
import pytest

from orbit_net.directory import EtcdNodeResolver
from orbit_net.errors import AddressableNotFound
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeStatus, StringKey
from support.checkpoints import at_every_checkpoint
from support.etcd_server import FAST, STEADY, etcd, needs_etcd
from support.settle import until

pytestmark = [pytest.mark.anyio, needs_etcd, pytest.mark.slow]


def info(name):
    """Describe a node that hosts ledgers."""
    return NodeInfo(NodeId(name), "127.0.0.1", 1, NodeCapabilities(("Ledger",)))


def actor(key):
    """Name a ledger."""
    return AddressableReference("Ledger", StringKey(str(key)))


async def test_resolvers_agree_after_a_lookup_or_release_is_cancelled():
    async with etcd() as [server]:
        async with (
            EtcdNodeResolver([server.endpoint], node=info("n1"), settings=STEADY) as first,
            EtcdNodeResolver([server.endpoint], node=info("n2"), settings=STEADY) as second,
        ):
            # A release that was cut off may still be under way in etcd, and what it frees is placed by who asks next:
            # at the same node only if both know the same nodes.
            await until(lambda: len(first.nodes) == len(second.nodes) == 2)

            async def place(knife):
                reference = actor(f"place-{knife.number}")
                await knife(first.resolve_addressable, reference)
                owner = await second.resolve_addressable(reference)
                assert await first.resolve_addressable(reference) == owner

            await at_every_checkpoint(place, stride=1.1)

            async def release(knife):
                reference = actor(f"release-{knife.number}")
                owner = await first.resolve_addressable(reference)
                holder = first if owner == NodeId("n1") else second
                await knife(holder.release, reference)
                assert await first.resolve_addressable(reference) == await second.resolve_addressable(reference)

            await at_every_checkpoint(release, stride=1.1)

            async def find(knife):
                first._members.drop(NodeId("n2"))  # it has to ask
                await knife(first.resolve_node, NodeId("n2"))
                assert await first.resolve_node(NodeId("n2")) == "127.0.0.1:1"

            await at_every_checkpoint(find, stride=1.1)
            assert not any(len(channel.timers) for channel in first._client._channels)


async def test_cancelled_join_or_drain_leaves_no_node_registered_after_close():
    async with etcd() as [server]:
        async with EtcdNodeResolver([server.endpoint], settings=STEADY) as onlooker:

            async def join(knife):
                name = f"j{knife.number}"
                async with EtcdNodeResolver([server.endpoint], settings=STEADY) as resolver:
                    await knife(resolver.join, info(name))
                    if knife.cut and resolver.node is None:
                        await resolver.join(info(name))
                    assert resolver.lease is not None
                    assert await resolver.resolve_node(NodeId(name)) == "127.0.0.1:1"

            await at_every_checkpoint(join, stride=1.1)

            async def drain(knife):
                name = f"d{knife.number}"
                async with EtcdNodeResolver([server.endpoint], node=info(name), settings=STEADY) as resolver:
                    await knife(resolver.set_status, NodeStatus.DRAINING)
                    await resolver.set_status(NodeStatus.DRAINING)
                    with pytest.raises(AddressableNotFound):
                        await resolver.resolve_addressable(actor(name))

            await at_every_checkpoint(drain, stride=1.1)
            with pytest.raises(AddressableNotFound):
                await onlooker.resolve_addressable(actor("late"))
            assert onlooker.nodes == (), "nobody is left"


@pytest.mark.release
async def test_node_can_register_again_after_its_resolver_is_cancelled_at_any_point():
    async with etcd() as [server]:

        async def enter(knife):
            resolver = EtcdNodeResolver([server.endpoint], node=info("n1"), settings=STEADY)

            async def use():
                async with resolver:
                    await resolver.resolve_addressable(actor("a"))

            await knife(use)
            async with EtcdNodeResolver([server.endpoint], node=info("n1"), settings=STEADY) as again:
                assert await again.resolve_addressable(actor("a")) == NodeId("n1")

        await at_every_checkpoint(enter, stride=1.1)


async def test_cancelled_node_status_change_is_published_with_the_next_keepalive():
    async with etcd() as [server]:
        async with (
            EtcdNodeResolver([server.endpoint], settings=FAST) as onlooker,
            EtcdNodeResolver([server.endpoint], node=info("n1"), settings=FAST) as resolver,
        ):
            await until(lambda: len(onlooker.nodes) == 1)
            with anyio.CancelScope() as scope:
                scope.cancel()
                await resolver.set_status(NodeStatus.DRAINING)
            assert scope.cancelled_caught
            await until(lambda: [node.status for node in onlooker.nodes] == [NodeStatus.DRAINING])
