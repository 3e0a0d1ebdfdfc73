"""A loop of lookups or broadcasts can be cancelled, although its resolver fails without suspending."""

from contextlib import asynccontextmanager, suppress
from functools import partial

import anyio
import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import AddressableNotFound, NodeNotFound, OrbitError
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.transactions import Commit, GrpcTransactionMessageSender, TransactionId

pytestmark = pytest.mark.anyio

FOREVER = 100
"""The rounds that stand for ``while True``."""
HERE = NodeId("here")
ACTORS = [AddressableReference("Account", StringKey(str(number))) for number in range(40)]
EMPTY = StaticNodeResolver([])
LOOKUPS = {
    "node": partial(EMPTY.resolve_node, HERE),
    "actor": partial(EMPTY.resolve_addressable, ACTORS[0]),
    "elsewhere": partial(EMPTY.resolve_elsewhere, ACTORS[0], [HERE]),
}


class Unreachable:
    async def resolve_node(self, node_id):
        raise OSError("the registry is unreachable")

    async def resolve_addressable(self, reference):
        raise OSError("the registry is unreachable")


class CachedOwners(Unreachable):
    def cached_owner(self, reference):
        return NodeId(str(reference.key))


@asynccontextmanager
async def broadcasting(resolver, actors):
    async with GrpcTransactionMessageSender(HERE, resolver) as sender:
        yield partial(sender.broadcast_message, actors, Commit(TransactionId.new(HERE)))


async def is_loop_cancelled(operation):
    with anyio.CancelScope() as scope:
        scope.cancel()
        for _ in range(FOREVER):
            with suppress(OrbitError):
                await operation()
    return scope.cancelled_caught


@pytest.mark.parametrize("name", LOOKUPS)
async def test_loop_of_failing_static_lookups_is_cancelled(name):
    assert await is_loop_cancelled(LOOKUPS[name])


@pytest.mark.parametrize("name", LOOKUPS)
async def test_cleanup_in_a_cancelled_scope_gets_the_errors_of_its_static_lookups(name):
    with anyio.CancelScope() as scope:
        scope.cancel()
        for _ in range(3):
            with pytest.raises((NodeNotFound, AddressableNotFound)):
                await LOOKUPS[name]()
    assert not scope.cancelled_caught


@pytest.mark.parametrize("resolver", [Unreachable(), CachedOwners(), EMPTY], ids=["no owner", "no address", "static"])
@pytest.mark.parametrize("count", [2, len(ACTORS)])
async def test_loop_of_broadcasts_whose_lookups_fail_is_cancelled(resolver, count):
    async with broadcasting(resolver, ACTORS[:count]) as broadcast:
        assert await is_loop_cancelled(broadcast)


@pytest.mark.slow
async def test_broadcast_to_many_unknown_actors_reports_each_of_them():
    async with broadcasting(EMPTY, ACTORS) as broadcast:
        for _ in range(FOREVER):
            failed = (await broadcast()).failed
            assert {actor: type(error) for actor, error in failed.items()} == dict.fromkeys(ACTORS, AddressableNotFound)
