"""What a replica accepts and rejects, the size of its tables, and the move from a folder."""

import logging
import traceback

import anyio
import pytest

from orbit_net.errors import ConfigurationError, StorageError, TransactionAborted
from orbit_net.model import NodeId
from orbit_net.server import Server
from orbit_net.transactions import MemoryLog, MemoryVoteLog, StateKind, TransactionNode
from support.by_hand import APP, CHECKING, Account, Resolver, actor
from support.etcd_server import free_ports
from support.orbit_rs.transactions import OrbitRsCoordinator
from support.postgres_server import PASSWORD
from support.shared_log import eventually, no_replicas, retain, two_replicas

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.posix("PostgreSQL is stopped by a signal")]

UNUSED = "postgresql://app:s3cret@127.0.0.1/shop"
"""For nodes that are never opened."""


@pytest.mark.parametrize("option", [{"directory": "data"}, {"log": MemoryLog()}, {"votes": MemoryVoteLog()}], ids=min)
def test_replica_rejects_local_storage(option):
    with pytest.raises(ConfigurationError, match="stores nothing itself: omit directory, log and votes"):
        TransactionNode(APP, Resolver(), shared_log=UNUSED, **option)


def test_replica_rejects_a_behaviour():
    pytest.importorskip("pg8000")
    node = TransactionNode(APP, Resolver(), shared_log=UNUSED)
    for register in (node.register, node.participants.register):
        with pytest.raises(ConfigurationError, match="each process would have its own states"):
            register("Account", Account())


@pytest.mark.parametrize(
    "url",
    ["", " ", 5, UNUSED.encode(), "mysql://app:s3cret@127.0.0.1/shop", f"{UNUSED}?sslmode=x", "password='s3cret"],
)
def test_invalid_connection_string_is_rejected_without_its_password(url):
    with pytest.raises(ConfigurationError, match="shared_log") as raised:
        TransactionNode(APP, Resolver(), shared_log=url)
    assert "s3cret" not in "".join(traceback.format_exception(raised.value))


async def test_password_is_in_no_error_log_or_repr(url, server, caplog):
    caplog.set_level(logging.DEBUG)
    texts = []
    async with no_replicas(url) as shop:
        node = await shop.start()
        texts += map(repr, (node, node.coordinator, node.coordinator._engine._shared_log, node.service))
        [closed] = free_ports(1)
        for wrong in (url.replace("test@", "wrong@"), server.url("missing"), server.url("postgres", port=closed)):
            with pytest.raises(StorageError) as raised:
                await shop.start(wrong)
            texts += traceback.format_exception(raised.value)
    assert "s3cret" not in "".join(texts) + caplog.text


async def test_orbit_rs_participant_is_rejected_with_the_reason(url):
    """The double accepts each message without an inline reply, as Orbit-RS does."""
    peer = OrbitRsCoordinator("rust", {})
    async with two_replicas(url) as shop, Server([peer]) as server:
        shop.world.network.serve("rust:1", server.serve_stream)
        error = await shop.transfer(shop.one, {CHECKING: -1, actor("rust", "x"): 1})
        assert isinstance(error, TransactionAborted)
        assert "as Orbit-RS does" in str(error)
        assert not error.retryable
        assert [message.abort is not None for message in peer.received] == [False, True]
        assert await shop.balances() == (100, 100)


async def test_node_id_may_have_any_characters(url, database):
    database.run("ALTER ROLE orbit SET standard_conforming_strings = off")
    node_id = NodeId("a'b\\'; $2 {0} \N{SNOWMAN}")
    async with TransactionNode(node_id, Resolver(), shared_log=url):
        database.run("ALTER ROLE orbit RESET ALL")
        assert database.run("SELECT node FROM orbit_coordinators") == [[str(node_id)]]


async def test_replicas_that_start_together_share_one_log(url, database):
    nodes = [TransactionNode(APP, Resolver(), shared_log=url) for _ in range(4)]

    async def run(node):
        async with node:
            await eventually(lambda: all(each._has_started for each in nodes))

    async with anyio.create_task_group() as tasks:
        for node in nodes:
            tasks.start_soon(run, node)
    assert database.run("SELECT count(*), count(DISTINCT family) FROM orbit_slots WHERE NOT is_held") == [[4, 1]]


async def test_existing_tables_need_only_the_privileges_of_their_rows(url, database, anyio_backend_name):
    role = f"shop_{anyio_backend_name}"
    async with no_replicas(url) as shop:
        await (await shop.start()).aclose()
        own_url = f"postgresql://{role}:word@{url.partition('@')[2]}"
        database.run(f"CREATE ROLE {role} LOGIN PASSWORD 'word'; GRANT USAGE ON SCHEMA public TO {role}")
        with pytest.raises(StorageError, match="each needs SELECT, INSERT, UPDATE and DELETE"):
            await shop.start(own_url)
        tables = "orbit_coordinators, orbit_slots, orbit_decisions"
        database.run(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {tables} TO {role}")
        node = await shop.start(own_url, listens=True)
        assert await shop.transfer(node) is StateKind.COMMITTED


async def test_tables_do_not_grow_with_ten_times_the_transactions_or_with_restarts(url, database, monkeypatch):
    retain(monkeypatch, 2)
    rows = "SELECT (SELECT count(*) FROM orbit_decisions), (SELECT count(*) FROM orbit_slots)"
    async with two_replicas(url) as shop:
        for transfers in (2, 20, 2, 2):
            for _ in range(transfers):
                assert await shop.transfer(shop.one) is StateKind.COMMITTED
            await eventually(lambda: database.run(rows) == [[2, 2]])
            await shop.one.aclose()
            shop.one = await shop.start()


async def test_abort_writes_no_record(url, database):
    async with two_replicas(url) as shop:
        assert isinstance(await shop.transfer(shop.one, {CHECKING: -1_000}), TransactionAborted)
        await shop.reports(StateKind.ABORTED)
        assert database.run("TABLE orbit_decisions") == []


async def test_coordinator_moves_from_its_folder_once_it_has_drained(url, tmp_path):
    """The procedure of the guide. At its start, a transaction is under way."""
    async with no_replicas(url) as shop:
        world = shop.world
        node = await world.start("app", directory=tmp_path, log=None, votes=None)
        coordinator = node.coordinator

        def is_drained():
            in_doubt = [each.service.in_doubt_transactions for each in world.nodes.values()]
            return not (coordinator.unfinished or coordinator.refused_commits or any(in_doubt))

        world.tasks.start_soon(shop.transfer, node)
        await eventually(lambda: not is_drained())
        await eventually(lambda: is_drained() and shop.result)
        await world.stop("app")

        replica = await shop.start(listens=True)
        assert await shop.state(replica) is StateKind.UNKNOWN
        assert await shop.transfer(replica) is StateKind.COMMITTED
        assert await shop.balances() == (98, 102)


async def test_error_of_opening_is_retryable_only_in_an_outage(url, server, database):
    [closed] = free_ports(1)
    database.run(f"DROP ROLE IF EXISTS visitor; CREATE ROLE visitor LOGIN PASSWORD '{PASSWORD}'")
    urls = {
        server.url("postgres", port=closed): True,
        server.url("missing"): False,
        url.replace("test@", "wrong@"): False,
        url.replace("orbit:", "visitor:"): False,
    }
    async with no_replicas(url) as shop:
        for each, is_retryable in urls.items():
            with pytest.raises(StorageError) as raised:
                await shop.start(each)
            assert raised.value.retryable is is_retryable, raised.value
        await shop.start()
        database.run("UPDATE orbit_coordinators SET origin = '0'")
        with pytest.raises(StorageError, match="is a copy") as raised:
            await shop.start()
        assert not raised.value.retryable
