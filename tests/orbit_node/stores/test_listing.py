"""Listing the keys of an actor type, on a node and on a client."""

import tracemalloc
from contextlib import suppress
from uuid import UUID

import anyio
import pytest

import orbit_net.sync
from orbit_net._actors.state.listing import list_actors
from orbit_net._actors.state.store import MAX_WRITES, Record, Write
from orbit_net._operations import service as operator_service
from orbit_net._orbit_node.node.store.backend import state_keys
from orbit_net.actors import connect
from orbit_net.errors import ConfigurationError, RpcError, StorageError
from orbit_net.model import Int32Key
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.mvccpb import KeyValue
from orbit_net.status import Status
from support.etcd_server import free_ports
from support.state_stores import new_namespace
from support.stored_actors import KEYS
from support.wallets import ScriptedStore, Wallet

pytestmark = pytest.mark.anyio

DATA = b'{"format":1,"schema":1,"state":{"balance":"1"}}'
TOMBSTONE = b'{"format":1,"schema":1,"state":null}'


def config_of(data=":memory:", namespace="default", **sections):
    node = {"name": "a", "listen": "127.0.0.1:0", "data": data, "namespace": namespace}
    return NodeConfig.load(environment={}, node=node, **sections)


async def collect(keys):
    return [key async for key in keys]


async def test_actor_key_query_lists_actors_with_state_or_reminders_and_filters_by_prefix(actor_cluster):
    cluster = await actor_cluster(Wallet)
    for amount, key in enumerate(KEYS, 1):
        await cluster.actor(Wallet, key).deposit(amount)
    await cluster.actor(Wallet, "only read").balance()
    await cluster.actor(Wallet, "deleted").deposit(1)
    await cluster.actor(Wallet, "deleted").close()
    await cluster.actor(Wallet, "only a reminder").promise(1)
    listed = await collect(cluster.keys(Wallet))
    assert sorted(map(repr, listed)) == sorted(map(repr, [*KEYS, "only a reminder"]))
    assert Int32Key(1) in listed
    assert await collect(cluster.keys("Wallet", prefix="a")) == ["a\0b", "a b", "a%2Fb", "a/b", "ann"]
    for prefix, expected in [("ann", ["ann"]), ("#", ["#1"]), ("1", ["1"]), ("é", ["é"]), ("z", [])]:
        assert await collect(cluster.keys(Wallet, prefix=prefix)) == expected
    with pytest.raises(ConfigurationError, match="prefix"):
        cluster.keys(Wallet, prefix=1)


async def test_uuid_key_and_its_string_address_the_same_actor(actor_cluster):
    cluster, key = await actor_cluster(Wallet), UUID("ABCDEF78-1234-5678-1234-567812345678")
    await cluster.actor(Wallet, key).deposit(5)
    assert await collect(cluster.keys(Wallet)) == ["abcdef78-1234-5678-1234-567812345678"]
    assert await cluster.actor(Wallet, str(key)).balance() == 5


@pytest.mark.parametrize("limit", [1, 2, 100])
async def test_actor_listing_skips_tombstones_other_types_and_internal_records(limit):
    store = ScriptedStore()
    actors = ["A", "A.B/x", "A/", "A/#5", "A/unreadable", "A/z", "A0/x"]
    for actor in ["#clock", "#receipts/00", "A/#not an ID", *actors]:
        store.put(actor, b"{" if "unreadable" in actor else DATA)
    for number in range(5):
        store.put(f"A/t{number}", TOMBSTONE)
    for kind, expected in [("", actors), ("A", ["A", "A/", "A/#5", "A/unreadable", "A/z"])]:
        found, after = [], None
        while after != "":
            page, after = await list_actors(store, kind, "", after or "", limit)
            assert len(page) <= limit
            found += [one.actor for one in page]
        assert found == expected


@pytest.mark.release
@pytest.mark.slow(all_loops=True)
async def test_key_listing_uses_constant_memory_and_resumes_after_a_failed_read(actor_cluster):
    class Generated(ScriptedStore):
        """Has 12,000 records, of which a page and a half in a row are tombstones, and fails one read."""

        async def scan(self, *, after="", limit):
            first = int(after.removeprefix("Wallet/")) + 1 if after.startswith("Wallet/") else 0
            if first == 5_000 and self.script:
                raise self.script.pop()
            numbers = range(first, min(first + limit, 12_000))
            return [Record(f"Wallet/{n:05}", 1, 0, TOMBSTONE if 500 <= n < 2_000 else DATA) for n in numbers]

    cluster = await actor_cluster(Wallet, store=(store := Generated()))
    store.script = [StorageError("down")]
    keys, count, sizes = cluster.keys(Wallet), 0, []
    tracemalloc.start()
    try:
        for _ in range(2):
            with suppress(StorageError):
                async for key in keys:
                    count += 1
                    if key in ("03000", "11000"):
                        sizes.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
    assert (count, store.script) == (10_500, [])
    assert sizes[1] - sizes[0] < 100_000  # the keys in between take 400 kB


@pytest.mark.slow
@pytest.mark.once
async def test_key_listing_fails_over_between_nodes_and_needs_operator_rights(monkeypatch):
    def blocking():
        with orbit_net.sync.connect(targets) as cluster:
            return list(cluster.keys(Wallet))

    async with OrbitNode(config_of()) as node:
        expected = [f"{number:04}" for number in range(1_500)]
        node.actors.store.apply([Write(f"Wallet/{key}", 0, 0, DATA) for key in expected])
        targets = [f"127.0.0.1:{free_ports(1)[0]}", node.address]
        assert await anyio.to_thread.run_sync(blocking) == expected
        async with connect(targets) as cluster:
            assert await collect(cluster.keys("Wallet", prefix="14")) == expected[1_400:]
    secret = {"secrets": ["the secret of this cluster"]}
    async with OrbitNode(config_of(security=secret)) as node, connect(node.address) as cluster:
        monkeypatch.setattr(operator_service, "is_local", lambda peer: False)
        with pytest.raises(RpcError) as caught:
            await collect(cluster.keys(Wallet))
        assert caught.value.status is Status.PERMISSION_DENIED


async def fill(node, kind, actors):
    """Store records without the work of a commit for each."""
    store, config = node.actors.store, node.config
    if kind == "keyspace":
        keys, versions = state_keys(config), node._parts.features[0].machine.versions
        value = b'{"fence":"%019d","due":null,"record":%s}' % (0, DATA)
        for actor in actors:
            key = keys.actors + actor.encode()
            versions.record(KeyValue(key=key, create_revision=1, mod_revision=1, version=1, value=value))
        versions.open.clear()
        return
    writes = [Write(actor, 0, 0, DATA) for actor in actors]
    if kind == "memory":
        store.apply(writes)
        return

    async def commit(start):
        for first in range(start, len(writes), 16 * MAX_WRITES):
            await store.commit(writes[first : first + MAX_WRITES])

    async with anyio.create_task_group() as tasks:
        for number in range(16):
            tasks.start_soon(commit, number * MAX_WRITES)


@pytest.mark.release
@pytest.mark.once
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("kind", ["memory", "sqlite", "keyspace", "etcd", "postgres"])
async def test_100_000_actors_are_listed_while_calls_continue(kind, tmp_path, request):
    sections = {"directory": {"kind": "raft"}} if kind == "keyspace" else {}
    if kind in ("etcd", "postgres"):
        fixture = "etcd_member" if kind == "etcd" else "postgres_server"
        server = await anyio.to_thread.run_sync(request.getfixturevalue, fixture)
        if kind == "etcd":
            sections = {"directory": {"kind": "etcd", "endpoints": [server.endpoint]}}
        else:
            sections = {"state": {"postgres": server.url("postgres")}}
    node = OrbitNode(config_of(":memory:" if kind == "memory" else tmp_path, new_namespace(), **sections))
    node.register(Wallet)
    async with node, connect(node.address) as cluster:
        await node.wait_ready()
        busy, deposits = cluster.actor(Wallet, "busy"), [await cluster.actor(Wallet, "busy").deposit(1)]

        await fill(node, kind, [f"Wallet/{number:06}" for number in range(100_000)])

        async def call():
            while True:
                deposits.append(await busy.deposit(1))
                await anyio.sleep(0.005)  # leaves most of the processor to the listing

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            count, progress = 0, []
            async for key in cluster.keys(Wallet):
                assert key == (f"{count:06}" if count < 100_000 else "busy")
                if count % 20_000 == 0:
                    progress.append(len(deposits))
                count += 1
            tasks.cancel_scope.cancel()
    assert count == 100_001
    assert progress == sorted(set(progress)), "calls were acknowledged in each fifth of the listing"
    assert deposits == list(range(1, len(deposits) + 1))
