"""Durable actors that earlier releases saved open whole, from each state store and from each store's backup.

For each store, each archive has the data folders of killed nodes and ``cluster.backup``; for PostgreSQL also
``dump.sql``. The application is :mod:`support.stored_actors`. These calls were made, with keys in brackets::

    Shelf/all       put(VALUE)
    Proto/all       put(MESSAGE)
    each of KEYS    add(its position, from 1)
    Wallet/keys     add(10) [first], add(20) [256 times é], buy(TEA, count=2) [typed], large() [large],
                    pay("other", 5) [transaction], give_then_fail("other") [failed]
    Wallet/deleted  add(9) [before], schedule(), delete()
    Wallet/reminded schedule()
    Wallet/failing  schedule_failing()
    Wallet/late     add(77), after the backup
"""

import json
from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net._orbit_node.node.backup.content import read_any_backup
from orbit_net._orbit_node.node.backup.recovery import restore
from orbit_net.actors import connect
from orbit_net.cli import main
from orbit_net.errors import InvocationFailed, SaveInDoubt
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from support.embedded_nodes import peers_named
from support.etcd_server import free_ports
from support.releases import COMMITS
from support.stored_actors import ACTORS, KEYS, MESSAGE, TEA, VALUE, Proto, Purse, Shelf, Wallet, described
from support.stored_data import unpack, wall_clock_at
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

NODES = {"sqlite": "a", "keyspace1": "a", "keyspace3": "abc", "postgres": "a"}


@pytest.fixture
def anyio_backend():
    """Stored formats do not depend on the event loop."""
    return "asyncio"


@pytest.fixture(params=COMMITS.values())
def data(request, tmp_path):
    """A data set, an hour after it was written: its idempotency keys are valid, and some reminders are overdue."""
    folder = unpack(f"{request.param}-actors", tmp_path) / "state"
    with wall_clock_at(json.loads((folder / "manifest.json").read_text("utf-8"))["written"] + 3_600):
        yield folder


@pytest.fixture
def configure(request):
    """A function that returns the configurations of a store's nodes, whose data folders are in ``folder``."""

    def configure(store, folder, *, dump=None, raft=False):
        names, sections = NODES[store], {"raft": {"heartbeat_interval": 0.1, "election_timeout": [0.5, 1.0]}}
        sections["peers"] = {
            name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)
        }
        if store.startswith("keyspace"):
            sections["directory"], raft = {"kind": "raft"}, True
        if store == "postgres":
            server = request.getfixturevalue("postgres_server")
            database = server.new_database()
            sections["state"] = {"postgres": server.url(database)}
            if dump is not None:
                server.sql(dump.read_text("utf-8"), database)
        nodes = [{"name": name, "data": str(folder / name), "raft": raft} for name in names]
        return [NodeConfig.load(environment={}, node=node, **sections) for node in nodes]

    return configure


@asynccontextmanager
async def cluster(configs):
    """Run the nodes, and yield a client."""
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            nodes = [await stack.enter_async_context(OrbitNode(config)) for config in configs]
            # A stored directory has the old addresses until every node has joined again.
            for node in nodes:
                await node.wait_ready()
            for node in nodes:
                for actor in ACTORS:
                    node.register(actor)
            yield await stack.enter_async_context(connect([node.address for node in nodes]))


async def assert_state(client):
    assert await client.actor(Shelf, "all").describe() == described(VALUE)
    assert await client.actor(Proto, "all").get() == MESSAGE
    assert [(await client.actor(Wallet, key).get()).balance for key in KEYS] == list(range(1, len(KEYS) + 1))
    assert await client.actor(Wallet, "ann").add(100) == 101


async def assert_idempotency_keys(client, failure="on purpose"):
    def keyed(key, wallet="keys"):
        return client.actor(Wallet, wallet, idempotency_key=key)

    assert await keyed("first").add(10) == 10
    assert await keyed("é" * 256).add(amount=20) == 30
    assert await keyed("typed").buy(TEA, 2) == TEA
    assert await keyed("transaction").pay("other", 5) == 5
    assert await keyed("before", "deleted").add(9) == 9
    with pytest.raises(SaveInDoubt):  # the result was too large to keep
        await keyed("large").large()
    with pytest.raises(InvocationFailed):
        await keyed("first").add(11)
    with pytest.raises(InvocationFailed, match=failure):
        await keyed("failed").give_then_fail("other")
    purses = [await client.actor(Wallet, key).get() for key in ("keys", "other", "deleted")]
    assert purses == [Purse(24), Purse(6), Purse()]


async def assert_reminders(client):
    payee, reminded, failing = (client.actor(Wallet, key) for key in ("payee", "reminded", "failing"))
    # The payee has no reminder, so its payment shows that the index activates an actor that was not called.
    while not ((await payee.get()).balance and (await failing.get()).fired):
        await anyio.sleep(0.05)
    assert await reminded.get() == Purse(-4, ["once 1.50", "daily 1.50"])
    assert await payee.get() == Purse(4)
    assert await failing.get() == Purse(0, ["recovered"])
    assert await reminded.cancel(["once", "daily", "pay", "far é", "cancelled"]) == [False, True, False, True, False]


async def assert_whole(configs, *, late):
    async with cluster(configs) as client:
        await assert_reminders(client)
        await assert_state(client)
        await assert_idempotency_keys(client)
        assert await client.actor(Wallet, "late").get() == Purse(late)


@pytest.mark.parametrize("store", NODES)
async def test_state_store_left_by_a_crashed_earlier_release_opens_with_all_its_data(data, configure, store):
    await assert_whole(configure(store, data / store, dump=data / store / "dump.sql"), late=77)


@pytest.mark.parametrize(
    ("source", "target"),
    [("sqlite", "keyspace1"), ("keyspace1", "postgres"), ("keyspace3", "sqlite"), ("postgres", "sqlite")],
)
async def test_actor_backup_of_an_earlier_release_restores_to_another_kind_of_store(
    data, configure, tmp_path, source, target
):
    [config] = configure(target, tmp_path / "restored", raft=source.startswith("keyspace"))
    await anyio.to_thread.run_sync(restore, read_any_backup(data / source / "cluster.backup"), config)
    await assert_whole([config], late=0)


@pytest.mark.release
@pytest.mark.parametrize("source", NODES)
async def test_actor_backup_of_an_earlier_release_restores_into_a_raft_group(data, tmp_path, source):
    options = "--name=a", f"--data={tmp_path / 'a'}", "--voters=a"
    command = ["snapshot", "restore", str(data / source / "cluster.backup"), *options]
    assert await anyio.to_thread.run_sync(main, command) == 0
    with anyio.fail_after(HANG):
        async with EmbeddedNode("a", peers_named("a"), data=tmp_path / "a", actors=ACTORS) as node:
            await node.wait_ready()
            await assert_state(node)
            await assert_idempotency_keys(node, failure="outside a transaction")
            while not (await node.actor(Wallet, "failing").get()).fired:
                await anyio.sleep(0.05)
