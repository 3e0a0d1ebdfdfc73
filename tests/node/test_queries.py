"""Queries of a client: on both kinds of node, and on nodes whose classes differ from its own."""

from contextlib import aclosing
from dataclasses import dataclass, replace
from random import Random
from typing import ClassVar

import anyio
import pytest

import orbit_net.sync
from orbit_net._actors import state_service
from orbit_net._actors.client import remote_states
from orbit_net._base.aio.slices import Breaks
from orbit_net._orbit_node.stores import sql
from orbit_net._orbit_node.stores.backend import Unconfirmed
from orbit_net.actors import Actor, connect, stored_as
from orbit_net.client import Channel
from orbit_net.errors import DecodeError, RpcError, StorageError
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import ReadStatesRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from support.group_actors import client_of, wallets
from support.orders import KEYS, Details, IndexedOrder, Order, change_at_random, check_random_query, rows_of
from support.replicated_nodes import bank, transfer
from support.state_stores import etcd_member, new_namespace, postgres_server
from support.timeouts import HANG

__all__ = ["etcd_member", "postgres_server"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


@pytest.fixture(autouse=True)
def quick_elections(monkeypatch):
    monkeypatch.setattr(EmbeddedNode, "DEFAULT_RAFT", replace(EmbeddedNode.DEFAULT_RAFT, election_timeout=(0.4, 0.8)))


@pytest.fixture
def filtered_here(monkeypatch):
    """Has an item for each query that a client has run on a plain scan."""
    runs = []
    run = remote_states._Stream.run

    def record(stream, found):
        runs.append(found)
        return run(stream, found)

    monkeypatch.setattr(remote_states._Stream, "run", record)
    return runs


def orbit_node(tmp_path, **sections):
    settings = {"name": "a", "listen": "127.0.0.1:0", "data": str(tmp_path / "o"), "namespace": new_namespace()}
    node = OrbitNode(NodeConfig.load(environment={}, node=settings, **sections))
    node.register(Order)
    node.register(IndexedOrder)
    return node


async def check_random_queries(places, rounds):
    random = Random(5)
    orders = {}
    for key in KEYS:
        await change_at_random(random, orders, places, key)
    assert sum([await check_random_query(random, orders, places) for _ in range(rounds)]) > rounds


async def test_both_kinds_of_node_run_random_queries_for_a_client(tmp_path, filtered_here):
    async with (
        wallets(tmp_path, "a", actors=[Order, IndexedOrder]) as nodes,
        client_of(nodes) as of_group,
        orbit_node(tmp_path) as node,
        connect(node.address) as of_store,
    ):
        await check_random_queries([(of_group, Order), (of_group, IndexedOrder), (of_store, Order)], 12)
    assert filtered_here == []


@pytest.fixture(params=["postgres", "etcd"])
def sections(request):
    """The configuration of a shared store."""
    if request.param == "postgres":
        return {"state": {"postgres": request.getfixturevalue("postgres_server").url("postgres")}}
    return {"directory": {"kind": "etcd", "endpoints": [request.getfixturevalue("etcd_member").endpoint]}}


@pytest.mark.release
async def test_orbit_node_runs_random_queries_on_a_shared_store(tmp_path, sections):
    async with orbit_node(tmp_path, **sections) as node:
        await node.wait_ready()
        await check_random_queries([(node.actors, Order), (node.actors, IndexedOrder)], 15)


async def test_scan_of_an_orbit_node_is_of_one_instant_although_calls_commit_between_its_pages(tmp_path, monkeypatch):
    async def change_both_ends(_):
        if not changed:
            changed.append(True)
            for key in "ac":
                await node.actors.actor(Order, key).put(Details("later"))

    changed = []
    async with orbit_node(tmp_path) as node:
        for key in "abc":
            await node.actors.actor(Order, key).put(Details("first"))
        monkeypatch.setattr(sql, "PAGE", 1)
        monkeypatch.setattr(Breaks, "is_due", lambda _: True)
        monkeypatch.setattr(Breaks, "take", change_both_ends)
        assert await rows_of(node.actors) == [(key, Details("first")) for key in "abc"]
        assert await node.actors.count(Order, where={"account": "later"}) == 2


@pytest.mark.once
@pytest.mark.parametrize("durable", ["same", "later", "lost"])
async def test_scan_of_an_orbit_node_shows_an_unconfirmed_record_only_once_it_is_durable(
    tmp_path, monkeypatch, durable
):
    """PostgreSQL shows a commit whose wait for the standby was cancelled, and a failover may then undo it."""

    async def unconfirmed(backend, after):
        async with aclosing(snapshot(backend, after)) as pages:
            async for page in pages:
                yield [Unconfirmed(*record) for record in page]

    async def confirm(backend, actors):
        [record] = (await backend.read(actors)).values()
        later = record._replace(version=record.version + 1, data=b"of another instant")
        return {"same": {record.actor: record}, "later": {record.actor: later}, "lost": {}}[durable]

    snapshot = sql.SqlBackend.snapshot
    async with orbit_node(tmp_path) as node:
        await node.actors.actor(Order, "a").put(Details("ann"))
        monkeypatch.setattr(sql.SqlBackend, "snapshot", unconfirmed)
        monkeypatch.setattr(sql.SqlBackend, "read_confirmed", confirm)
        if durable == "lost":
            with pytest.raises(StorageError, match="has lost a write of Order/a"):
                await rows_of(node.actors)
        else:
            assert await rows_of(node.actors) == [("a", Details("ann"))]


async def test_orbit_node_sends_no_receipts_and_no_arguments_of_reminders(tmp_path):
    async with orbit_node(tmp_path) as node, Channel(node.address) as channel:
        await node.actors.actor(Order, "a", idempotency_key="a secret key").put(Details("ann"))
        await node.actors.actor(Order, "a").plan()
        [page] = [page async for page in StateServiceStub(channel).read_states(ReadStatesRequest(type="Order"))]
    assert '"ann"' in page.rows[0].record
    assert "secret" not in page.rows[0].record


@dataclass
class First:
    cents: int = 0


@stored_as("Bill")
class Bill(Actor[First]):
    async def put(self, cents: int) -> None:
        self.state.cents = cents


@stored_as("Bill")
class Doubled(Bill):
    schema_version = 2
    upgrade_steps: ClassVar = {1: lambda data: {"cents": 2 * data["cents"]}}


@dataclass
class InEuros(First):
    currency: str = "EUR"


@stored_as("Bill")
class WithEuros(Actor[InEuros]):
    put = Bill.put


@dataclass
class OtherDefault:
    cents: int = 7


@stored_as("Bill")
class WithOtherDefault(Actor[OtherDefault]):
    pass


async def keys_of(client, kind, **query):
    keys = [key for key, _ in await rows_of(client, kind, **query)]
    assert await client.count(kind, **query) == len(keys)
    return keys


async def test_client_filters_by_itself_if_the_node_has_another_version_field_or_default(tmp_path, filtered_here):
    async with wallets(tmp_path, "a", actors=[Bill]) as nodes, client_of(nodes) as client:
        for key, cents in ("a", 2), ("b", 1), ("c", 4):
            await client.actor(Bill, key).put(cents)
        assert await keys_of(client, Bill, where={"cents": 2}) == ["a"]
        assert await keys_of(client, WithEuros, where={"cents": 2}) == ["a"]
        assert filtered_here == []
        assert await keys_of(client, Doubled, where={"cents": 2}) == ["b"]
        assert await keys_of(client, WithEuros, where={"currency": "EUR"}, order_by="cents", stop=4) == ["b", "a"]
        assert await keys_of(client, WithEuros, where={"currency": "USD"}) == []
        assert await keys_of(client, WithOtherDefault, where={"cents": 4}) == ["c"]
        assert len(filtered_here) == 8
        assert await keys_of(nodes.nodes["a"], Doubled, where={"cents": 2}) == ["b"]


@pytest.mark.once
async def test_client_prefers_the_node_that_has_its_schema_version(tmp_path, filtered_here):
    async with wallets(tmp_path, actors=[Bill]) as nodes:
        await nodes.nodes["a"].actor(Bill, "x").put(1)
        await nodes.stop("c")
        await nodes.start("c", actors=[Doubled])
        async with client_of(nodes) as client:
            assert await keys_of(client, Doubled, where={"cents": 2}) == ["x"]
            assert await keys_of(client, Bill, where={"cents": 1}) == ["x"]
    assert filtered_here == []


@stored_as("Bill")
class Failing(Bill):
    schema_version = 2
    upgrade_steps: ClassVar = {1: lambda data: {"cents": 10 // (data["cents"] - 13)}}


async def test_client_gets_the_name_of_an_actor_that_the_node_cannot_read(tmp_path, filtered_here):
    async with wallets(tmp_path, "a", actors=[Bill]) as nodes:
        await nodes.nodes["a"].actor(Bill, "x").put(13)
    async with wallets(tmp_path, "a", actors=[Failing]) as nodes, client_of(nodes) as client:
        with pytest.raises(DecodeError, match=r"Bill/x: .* ZeroDivisionError"):
            await client.count(Failing, where={"cents": 1})
    assert filtered_here == []


async def test_query_that_waits_for_another_gets_empty_pages(tmp_path, monkeypatch):
    monkeypatch.setattr(state_service, "_KEEPALIVE", 0.001)
    async with wallets(tmp_path, "a", actors=[Bill]) as nodes, Channel(nodes.peers["a"]) as channel:
        node = nodes.nodes["a"]
        await node.actor(Bill, "x").put(1)
        request = ReadStatesRequest(type="Bill", query='{"limit":5}', count=True)
        async with node._open_states()._filtering:
            pages = StateServiceStub(channel).read_states(request)
            waiting = [await anext(pages), await anext(pages)]
        *_, last = [page async for page in pages]
        assert {(page.is_filtered, page.is_current) for page in waiting} == {(True, False)}
        assert (last.count, last.is_current) == (1, True)
        async with client_of(nodes) as client:
            assert await keys_of(client, Bill, where={"cents": 1}) == ["x"]


@pytest.mark.parametrize("query", ["[", "[]", '{"limit":-1}', '{"after":5}', '{"later":1}', '{"order_by":"cents"}'])
@pytest.mark.once
async def test_node_does_not_claim_to_have_run_a_query_that_it_does_not_understand(tmp_path, query):
    async with orbit_node(tmp_path) as node, Channel(node.address) as channel:
        request = ReadStatesRequest(type="Order", query=query)
        assert [page.is_filtered async for page in StateServiceStub(channel).read_states(request)] == [False]


async def test_blocking_client_gets_counts_and_scans(tmp_path):
    def read(address):
        with orbit_net.sync.connect(address) as client:
            for key, cents in ("a", 2), ("b", 1), ("c", 4):
                client.actor(Bill, key).put(cents)
            assert (client.get(Bill, "a"), client.get(Bill, "d")) == (First(2), None)
            assert client.count(Bill, order_by="cents", start=2) == 2
            assert list(client.scan(Bill, order_by="cents", reverse=True, limit=1, after=(4, "c"))) == [("a", First(2))]
            assert next(client.watch(Bill, key="b")) == ("b", First(1))

    async with wallets(tmp_path, "a", actors=[Bill]) as nodes:
        await anyio.to_thread.run_sync(read, nodes.peers["a"])


async def test_watch_without_initial_states_reports_what_changed_while_its_node_was_down(tmp_path):
    async with wallets(tmp_path, "a", actors=[Bill]) as nodes, client_of(nodes) as client:
        await client.actor(Bill, "same").put(1)
        changes = client.watch(Bill, initial=False)
        seen = None
        with anyio.fail_after(HANG):
            for cents in range(1, 10_000):  # until the watch has started
                await client.actor(Bill, "probe").put(cents)
                with anyio.move_on_after(0.05):
                    seen = await anext(changes)
                if seen == ("probe", First(cents)):
                    break
            await nodes.stop("a")
            await nodes.start("a")
            await nodes.nodes["a"].actor(Bill, "new").put(2)
            assert await anext(changes) == ("new", First(2))


@pytest.mark.once
async def test_replicated_participants_take_only_queries_that_find_their_rows(tmp_path):
    async with bank(tmp_path) as nodes, client_of(nodes) as client:
        await nodes.nodes["a"].transactions.coordinator.transact(transfer(1))
        first, _ = await rows_of(client, "Account")
        for page in ({"reverse": True}, {"limit": 1}, {"after": first[0]}):
            with pytest.raises(RpcError, match="takes no after, limit or reverse"):
                await rows_of(client, "Account", **page)
        with pytest.raises(RpcError, match="pass its key as a string"):
            await client.get("Account", 7)
        with pytest.raises(RpcError, match="pass its key as a string"):
            await anext(client.watch("Account", key=7))
        assert await client.get("Account", first[0]) == first[1]
        assert await client.count("Account") == 2
