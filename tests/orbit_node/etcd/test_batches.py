"""Concurrent placements, claims and releases share transactions, and have the results of single ones."""

from contextlib import asynccontextmanager
from random import Random

import anyio
import pytest

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._orbit_node.etcd.batcher import Batcher
from orbit_net._orbit_node.etcd.resolver import release_unclaimed
from orbit_net._orbit_node.keyspace.core.request_checks import check_txn
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net.directory import EtcdNodeResolver
from orbit_net.errors import AddressableNotFound, ClusterError, OrbitError, OrbitTimeout
from orbit_net.model import AddressableReference, Int64Key, NodeCapabilities, NodeId, NodeInfo, NodeStatus
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.testing import MemoryNetwork, virtual_time
from support.etcd_double import EtcdDouble
from support.settle import until

pytestmark = pytest.mark.anyio


async def outcomes(call, arguments, *, together=True):
    """Return the result or the error class of each call."""
    found = [None] * len(arguments)

    async def one(index, argument):
        try:
            found[index] = await call(argument)
        except OrbitError as error:
            found[index] = type(error)

    if together:
        await gather(one, enumerate(arguments))
    else:
        for pair in enumerate(arguments):
            await one(*pair)
    return found


def actors(numbers):
    return [AddressableReference("A", Int64Key(number)) for number in numbers]


@asynccontextmanager
async def cluster():
    """Yield etcd's store, two nodes, and the list of their transactions."""

    def resolver(name):
        node = NodeInfo(NodeId(name), name, 1, NodeCapabilities(("A",)))
        return EtcdNodeResolver(["etcd:1"], node=node, connector=wires.connect)

    def checked(request):
        sent.append(request)
        check_txn(request)
        return txn(request)

    async with virtual_time(), anyio.create_task_group() as tasks, EtcdDouble() as etcd:
        wires = MemoryNetwork(tasks)
        wires.serve("etcd:1", etcd.serve_stream)
        async with resolver("a") as a, resolver("b") as b:
            await until(lambda: len(a.nodes) == len(b.nodes) == 2)
            sent, txn, etcd.store.txn = [], etcd.store.txn, checked
            yield etcd.store, a, b, sent
        await wires.close()
        tasks.cancel_scope.cancel()


@pytest.mark.slow(all_loops=True)
async def test_concurrent_requests_share_transactions_within_the_limits_of_etcd():
    async with cluster() as (store, a, _, sent):
        await outcomes(a.resolve_addressable, actors(range(130)))
        assert len(sent) == 3
        own = [one for one in actors(range(130)) if a.cached_owner(one) == a.node.id][:30]
        assert all(claim.fence for claim in await outcomes(a.claim, own))
        assert len(sent) == 5  # a read, and the first write of the offset
        await outcomes(a.release, own)
        assert len(sent) == 6
        assert sum(b"/actors/" in key for key in store.keys) == 100


@pytest.mark.release
@pytest.mark.parametrize("seed", range(4))
async def test_batched_requests_have_the_results_of_single_ones(seed):
    async def history(together):
        random, seen = Random(seed), []
        async with cluster() as (store, a, b, _):
            store.put(PutRequest(key=a._keys.actor(*actors([0])), value=b"\xff"))
            for _ in range(12):
                node, chosen = random.choice([a, b]), actors([0, *random.choices(range(60), k=20)])
                seen.append(await outcomes(node.resolve_addressable, chosen, together=together))
                assert seen[-1][0] is AddressableNotFound
                claims = await outcomes(node.claim, chosen, together=together)
                seen.append([claim is None for claim in claims])
                # A new revision fails the release of that actor alone.
                changed = store.keys[a._keys.actor(chosen[1])]
                store.put(PutRequest(key=changed.key, value=changed.value, lease=changed.lease))
                seen.append(await outcomes(node.release, list(dict.fromkeys(chosen[:12])), together=together))
                seen.append({key: (pair.value, pair.lease) for key, pair in store.keys.items() if b"/actors/" in key})
                await anyio.wait_all_tasks_blocked()
        return seen

    assert await history(together=True) == await history(together=False)


async def test_batch_places_its_actors_elsewhere_if_their_node_has_just_expired():
    async with cluster() as (store, a, b, _):
        store.changed = lambda: None  # no watch event
        store.revoke(b.lease)
        assert await outcomes(a.resolve_addressable, actors(range(20))) == [a.node.id] * 20


@pytest.mark.slow(all_loops=True)
async def test_fencing_token_of_each_actor_grows_from_batch_to_batch():
    async with cluster() as (_, a, b, _):
        fences = []
        for node, other in ((a, b), (b, a), (a, b)):
            await gather(node.resolve_elsewhere, [(one, [other.node.id]) for one in actors(range(5))])
            fences.append([claim.fence for claim in await outcomes(node.claim, actors(range(5)))])
            await outcomes(node.release, actors(range(5)))
        assert all(first < second < third for first, second, third in zip(*fences, strict=True))


class Negator:
    """A batched service. A batch with the request 0 waits for ``resume``, and then raises ``error`` if there is one."""

    def __init__(self, tasks):
        self.batches, self.running, self.resume, self.error = [], 0, anyio.Event(), None
        self.batcher = Batcher(tasks, self._send)

    def __call__(self, request):
        return self.batcher.submit(request, size=request)

    async def _send(self, requests):
        assert inherited_deadline.get() is None
        self.batches.append(sorted(requests))
        self.running += 1
        try:
            if 0 in requests:
                await self.resume.wait()
                if self.error:
                    raise self.error("injected")
        finally:
            self.running -= 1
        return {one: -one for one in requests}


@asynccontextmanager
async def negator():
    async with virtual_time(), TaskOwner("a test") as owner, anyio.create_task_group() as tasks:
        yield Negator(owner), tasks


@pytest.mark.parametrize(
    ("error", "expected", "sent"), [(ClusterError, [ClusterError, -1, -2], 4), (OrbitTimeout, [OrbitTimeout] * 3, 1)]
)
async def test_rejection_fails_only_its_own_request_and_an_outage_is_not_retried(error, expected, sent):
    async with negator() as (negate, _):
        negate.error = error
        negate.resume.set()
        assert await outcomes(negate, [0, 1, 2]) == expected
        assert len(negate.batches) == sent


async def test_cancellation_and_deadline_of_a_caller_do_not_affect_its_batch():
    async def impatient():
        inherited_deadline.set(anyio.current_time() + 1)
        with anyio.move_on_after(1):
            await negate(0)
        negate.resume.set()

    async with negator() as (negate, tasks):
        tasks.start_soon(impatient)
        assert await outcomes(negate, [1, 2]) == [-1, -2]
        assert negate.batches == [[0, 1, 2]]


@pytest.mark.parametrize("timeout", [0, 1])
async def test_batch_is_cancelled_with_its_last_caller(timeout):
    async with negator() as (negate, _):
        with anyio.move_on_after(timeout):
            await negate(0)
        assert await negate(1) == -1
        assert negate.running == 0


async def test_request_neither_joins_a_running_batch_nor_waits_long_for_it():
    async with negator() as (negate, tasks):
        tasks.start_soon(outcomes, negate, [0, 1])
        await until(lambda: negate.running)
        assert await negate(1) == -1
        assert negate.batches == [[0, 1], [1]]
        negate.resume.set()


async def test_requests_with_long_keys_are_sent_apart():
    async with negator() as (negate, _):
        await outcomes(negate, [40_000, 40_001, 90_000])
        assert sorted(negate.batches) == [[40_000], [40_001], [90_000]]


async def test_closing_the_task_owner_leaves_no_caller_waiting():
    async def close():
        await until(lambda: negate.running)
        await owner.close()
        negate.resume.set()

    owner = await TaskOwner("a test").open()
    negate = Negator(owner)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(close)
        assert await outcomes(negate, [0, 1]) == [0, -1]
    assert await negate(2) == -2


@pytest.mark.slow(all_loops=True)
async def test_lookups_without_any_host_share_their_requests():
    async with cluster() as (_, a, b, sent):
        await a.resolve_addressable(owned := actors([0])[0])
        for node in (a, b):
            await node.set_status(NodeStatus.DRAINING)
        await until(lambda: all(one.status is NodeStatus.DRAINING for one in b.nodes))
        sent.clear()
        syncs = b.syncs
        found = await outcomes(b.resolve_addressable, actors(range(640)))
        assert (len(sent), b.syncs - syncs) == (10, 10)
        assert found == [await a.resolve_addressable(owned), *[AddressableNotFound] * 639]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_release_of_unclaimed_actors_never_frees_one_that_is_claimed_meanwhile(seed):
    random, claimed = Random(seed), []

    async def claim(reference):
        for _ in range(random.randrange(60)):
            await anyio.lowlevel.checkpoint()
        if await a.claim(reference) is not None:
            claimed.append(reference)

    async with cluster() as (_, a, b, _):
        placed = actors(range(24))
        for reference in placed:
            await b.resolve_elsewhere(reference, [b.node.id])
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(release_unclaimed, a)
            for reference in placed[:20]:
                tasks.start_soon(claim, reference)
        assert claimed
        assert {reference for reference in placed if await a.claim(reference) is not None} == set(claimed)
