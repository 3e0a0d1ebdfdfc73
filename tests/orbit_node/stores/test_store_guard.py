"""Nodes on real stores that are switched, emptied, rolled back or down."""

import json
import shutil
import sqlite3
import threading
from contextlib import asynccontextmanager, closing
from itertools import permutations
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._orbit_node.node.store import guard as store_guard
from orbit_net._orbit_node.node.store.backend import new_store
from orbit_net._orbit_node.node.store.record import recorded_identity, recorded_save
from orbit_net._orbit_node.node.store.rules import WrongStore
from orbit_net._orbit_node.stores import copying
from orbit_net._orbit_node.stores.identity import read_identity
from orbit_net._tools.cli.cluster.node_screen import node_screen
from orbit_net._tools.cli.cluster.node_status import LastReports
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.errors import OrbitError, StorageError
from orbit_net.health import ServingStatus
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from support.bank_node import Counter
from support.etcd_server import free_ports
from support.postgres_server import postgres
from support.settle import until
from support.state_stores import new_namespace
from support.timeouts import HANG
from support.wallets import Wallet

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.slow]

KINDS = ("sqlite", "keyspace", "etcd", "postgres")
one_loop = pytest.mark.parametrize("anyio_backend", ["trio"])  # the commands run on asyncio


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(store_guard, "_INTERVAL", 0.05)
    monkeypatch.setattr(store_guard, "_RECORD_TIMEOUT", HANG)
    monkeypatch.setattr("orbit_net._tools.cli.actors.state_stores._NOTICE", 0)


@pytest.fixture
def rare_checks(monkeypatch, frequent_checks):
    """Only requests cause checks."""
    monkeypatch.setattr(store_guard, "_INTERVAL", HANG)
    monkeypatch.setattr(store_guard, "_VALID", HANG)


class Stores:
    """Writes the configurations of one cluster's nodes. Each kind and ``store`` name is a store of its own."""

    def __init__(self, folder, postgres_server, etcd_member):
        self.folder, self.postgres, self._etcd = folder, postgres_server, etcd_member
        self._namespace = new_namespace()
        self._ports = dict(zip("abc", free_ports(3), strict=True))

    def schema(self, store="one"):
        return f"{self._namespace}_{store}"

    def sql(self, statement, store="one"):
        return self.postgres.sql(f"SET search_path = {self.schema(store)}; {statement}")

    def config(self, kind, store="one", *, name="a", peers="", has_folder=True, directory=None):
        text = f'[node]\nname = "{name}"\nnamespace = "{self._namespace}"\nlisten = "127.0.0.1:{self._ports[name]}"\n'
        text += f'data = "{name}"\n' * has_folder
        text += "[peers]\n" + "".join(f'{peer} = "127.0.0.1:{self._ports[peer]}"\n' for peer in peers)
        if kind == "keyspace":
            text += '[directory]\nkind = "raft"\n[raft]\nheartbeat_interval = 0.05\nelection_timeout = [0.2, 0.4]\n'
        if "etcd" in (kind, directory):
            text += f'[directory]\nkind = "etcd"\nendpoints = ["{self._etcd.endpoint}"]\n'
        if kind == "postgres":
            # The stores are schemas of one database: a role uses the schema of its own name.
            role = self.schema(store)
            if not self.postgres.sql(f"SELECT 1 FROM pg_roles WHERE rolname = '{role}'"):
                self.postgres.sql(
                    f"CREATE ROLE {role} LOGIN PASSWORD 's3cret'; CREATE SCHEMA AUTHORIZATION {role}; "
                    f"ALTER ROLE {role} SET search_path = {role}"
                )
            text += f'[state]\npostgres = "postgresql://{role}:s3cret@127.0.0.1:{self.postgres.port}/postgres"\n'
        (file := self.folder / f"{name}-{kind}-{store}.toml").write_text(text, "utf-8")
        return file

    def recorded(self, name="a"):
        return recorded_identity(self.folder / name).id


@pytest.fixture
def stores(tmp_path, postgres_server, etcd_member):
    return Stores(tmp_path, postgres_server, etcd_member)


@asynccontextmanager
async def running(file, actors=(Wallet,)):
    node = OrbitNode(NodeConfig.load(file, environment={}))
    for actor in actors:
        node.register(actor)
    with anyio.fail_after(HANG):
        async with node:
            await node.wait_ready()
            yield node


async def run(*arguments):
    return await anyio.to_thread.run_sync(main, list(map(str, arguments)))


def wallet(node, key="ann", **options):
    return node.actors.actor(Wallet, key, **options)


def health(node):
    return node._parts.store.guard.health


def is_ready(node):
    assert node.health.get("liveness") is ServingStatus.SERVING
    return node.health.get("readiness") is ServingStatus.SERVING


def metric(node, name):
    [readings] = [readings for instrument, readings in node.metrics.families() if instrument.name == name]
    return {labels[1:]: value for labels, value in readings if labels[0] == str(node.node_id) and value}


async def assert_rejects(node):
    """Return why a running node rejects its store."""
    await until(lambda: health(node).condition == "wrong_store" and not is_ready(node))
    with pytest.raises(StorageError, match="wrong state store"):
        await node._parts.store.store.load("Wallet/ann")
    return health(node).not_ready


async def rejection(file):
    """Return why a node does not start, or does not serve durable actors."""
    try:
        async with running(file) as node:
            with pytest.raises(OrbitError):
                await wallet(node, timeout=0.1).deposit(1)
            return await assert_rejects(node)
    except WrongStore as error:
        return str(error)


async def deposit(file, amount):
    async with running(file) as node:
        return await wallet(node).deposit(amount)


# --- changing the store ------------------------------------------------------------------------------


@one_loop
@pytest.mark.parametrize(("old", "new"), list(permutations(KINDS, 2)))
async def test_switching_state_stores_is_rejected_until_the_state_is_copied(stores, capsys, old, new):
    before, after = stores.config(old), stores.config(new)
    async with running(before) as node:
        assert await wallet(node, idempotency_key="first").deposit(100) == 100
        await wallet(node, "bob").promise(5)
        reminders = await node._parts.store.store.due(2**61, limit=9)
    original = stores.recorded()
    reason = await rejection(after)
    assert f"state store {original}, but" in reason
    assert "orbit-net state copy" in reason
    assert f"orbit-net state accept {original}" in reason

    if "keyspace" in (old, new):
        async with running(stores.config("keyspace"), actors=()):
            assert await run("state", "copy", before, after) == 0
    else:
        assert await run("state", "copy", before, after) == 0
    assert "Copied 2 actors" in capsys.readouterr().out
    async with running(after) as node:
        assert await wallet(node).deposit(1) == 101
        assert await wallet(node, idempotency_key="first").deposit(100) == 100
        assert await node._parts.store.store.due(2**61, limit=9) == reminders != []
        assert is_ready(node)

    reason = await rejection(before)
    assert f"state store {stores.recorded()}, but" in reason
    assert f" is {original}" in reason


@one_loop
async def test_state_store_copy_is_rejected_if_the_original_was_used_afterwards(stores):
    before, after = stores.config("sqlite"), stores.config("postgres")
    await deposit(before, 100)
    assert await run("state", "copy", "--keep-source", before, after) == 0
    await deposit(before, 1)
    assert "a copy that was made before" in await rejection(after)


@one_loop
async def test_old_folder_does_not_serve_after_a_copy_until_its_store_is_accepted_again(stores):
    before, after = stores.config("sqlite"), stores.config("sqlite", name="b")
    await deposit(before, 100)
    for _ in range(2):  # a copy can be repeated
        assert await run("state", "copy", before, after) == 0
    await deposit(after, 50)
    reason = await rejection(before)
    assert "whose actors were copied to the state store" in reason
    assert await run("state", "accept", reason.split("accept ")[1].split()[0], "--config", before) == 0
    async with running(before) as node:
        assert await wallet(node).deposit(0) == 100


@one_loop
async def test_state_store_copy_fails_while_a_node_uses_the_original(stores, capsys, monkeypatch):
    before, after = stores.config("sqlite"), stores.config("postgres")
    async with running(before) as node:
        guard = node._parts.store.guard
        generation = guard._recorded.generation
        await wallet(node).deposit(100)

        async def until_noticed(_):
            await anyio.to_thread.run_sync(noticed.wait)

        async def notice():
            await until(lambda: guard._recorded.generation > generation)
            noticed.set()

        noticed = threading.Event()
        monkeypatch.setattr(copying, "anyio", SimpleNamespace(sleep=until_noticed))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(notice)
            assert await run("state", "copy", before, after) != 0
    assert "a node is using" in capsys.readouterr().err
    assert "has no identity" in await rejection(after)


@one_loop
async def test_switching_postgres_schemas_requires_operator_approval_each_time(stores, capsys):
    one, two = stores.config("postgres"), stores.config("postgres", "two")
    await deposit(one, 100)
    for file, balance in ((two, 1), (one, 101), (two, 2)):
        with pytest.raises(WrongStore, match=f"accept {stores.recorded()}"):
            await deposit(file, 1)
        assert await run("state", "accept", stores.recorded(), "--config", file, "--json") == 0
        assert await deposit(file, 1) == balance
        assert json.loads(capsys.readouterr().out)["identity"] == stores.recorded()
    assert await run("state", "accept", "yes", "--config", one) == 1
    assert "invalid identity 'yes'" in capsys.readouterr().err
    assert await run("state", "accept", "Wallet/9c1f02ab77e4") != 0
    assert "give --target for an EmbeddedNode" in capsys.readouterr().err


@one_loop
async def test_missing_sqlite_file_fails_start_and_backup_and_is_not_recreated(stores, capsys):
    file, database = stores.config("sqlite"), stores.folder / "a" / "state.db"
    await deposit(file, 100)
    database.unlink()
    with pytest.raises(WrongStore, match=r"state\.db is missing"):
        await deposit(file, 1)
    async with running(file, actors=()) as node:
        assert await run("backup", "--plaintext", node.address, stores.folder / "backup") != 0
    assert "state.db is missing" in capsys.readouterr().err
    assert not database.exists()
    assert await run("state", "accept", stores.recorded(), "--config", file) == 0
    assert await deposit(file, 1) == 1


@one_loop
async def test_node_adopts_a_state_store_that_has_no_store_id_and_keeps_its_actors(stores):
    file = stores.config("postgres")
    await deposit(file, 100)
    stores.sql("DELETE FROM orbit_actors WHERE actor = '#store'")
    (stores.folder / "a" / "store.json").unlink()
    assert await deposit(file, 1) == 101
    async with new_store(NodeConfig.load(file, environment={})) as store:
        assert (await read_identity(store)).id == stores.recorded()


@one_loop
async def test_node_restored_from_a_backup_rejects_any_state_store_but_the_restored_one(stores):
    old, new, backup = stores.config("postgres"), stores.config("postgres", "two"), stores.folder / "backup"
    async with running(old) as node:
        await wallet(node).deposit(100)
        assert await run("backup", "--plaintext", node.address, backup) == 0
    shutil.rmtree(stores.folder / "a")
    assert await run("snapshot", "restore", backup, "--config", new) == 0
    assert f"accept {stores.recorded()}" in await rejection(old)
    assert await deposit(new, 1) == 101


# --- several nodes -----------------------------------------------------------------------------------


@pytest.mark.parametrize("other", ["empty", "used"])
async def test_new_node_with_another_state_store_rejects_it_and_gets_no_durable_actors(stores, other):
    def config(name, store):
        return stores.config("postgres", store, name=name, has_folder=False, directory="etcd")

    if other == "used":
        await deposit(config("b", "two"), 7)
    async with running(config("a", "one")) as first, running(config("b", "two")) as second:
        reason = await assert_rejects(second)
        assert f"the state store of a is {first._parts.store.guard.claim.id}" in reason
        assert ("has no identity" in reason) is (other == "empty")
        await until(lambda: sum("Wallet" in one.capabilities.addressable_types for one in first.directory.nodes) == 1)
        assert [await wallet(first, key).deposit(1) for key in "klmnopqr"] == [1] * 8
        assert is_ready(first)


@pytest.mark.parametrize("second_store", ["one", "two"])
async def test_nodes_that_start_together_never_serve_different_stores(stores, second_store):
    files = [
        stores.config("postgres", store, name=name, peers="ab") for name, store in (("a", "one"), ("b", second_store))
    ]
    conditions, finished = {}, anyio.Event()

    async def serve(file):
        async with running(file) as node:
            conditions[file] = health(node).condition
            if len(conditions) == 2:
                finished.set()
            await finished.wait()

    async with anyio.create_task_group() as tasks:
        for file in files:
            tasks.start_soon(serve, file)
    if second_store == "one":
        assert list(conditions.values()) == ["ok", "ok"]
        assert stores.recorded("a") == stores.recorded("b")
    else:
        assert "wrong_store" in conditions.values()


@one_loop
async def test_node_rejects_its_state_store_on_meeting_a_peer_with_a_different_one(stores, monkeypatch):
    monkeypatch.setattr(store_guard, "_PEER_INTERVAL", 0.05)
    a, b = stores.config("postgres", peers="ab"), stores.config("postgres", "two", name="b", peers="ab")
    async with running(b):
        pass
    async with running(a) as first, running(b) as second:
        reason = await assert_rejects(second)
        assert stores.recorded("a") in reason
        assert stores.recorded("b") in reason
        assert is_ready(first)
        # Accepting does not split the cluster.
        assert await run("state", "accept", stores.recorded("a"), "--config", b) == 0
        await until(lambda: second._parts.store.guard.claim.id != stores.recorded("b"))
        await assert_rejects(second)


# --- changes under a running node --------------------------------------------------------------------


async def test_emptied_state_store_is_detected_by_the_next_actor_load(stores, rare_checks):
    async with running(stores.config("postgres")) as node:
        await wallet(node).deposit(100)
        stores.sql("TRUNCATE orbit_actors")
        with pytest.raises(StorageError, match="new, was emptied"):
            await node._parts.store.store.load("Wallet/bob")
        await until(lambda: not node.actors.actors.active)
        assert metric(node, "orbit.state.store.failing") == {("wrong_store",): 1}


@one_loop
async def test_node_resumes_after_the_operator_accepts_its_emptied_state_store(stores, capsys):
    file = stores.config("postgres")
    async with running(file) as node:
        await wallet(node).deposit(100)
        stores.sql("TRUNCATE orbit_actors")
        await assert_rejects(node)
        assert await run("backup", "--plaintext", node.address, stores.folder / "backup") != 0
        assert "wrong state store" in capsys.readouterr().err
        assert await run("state", "accept", stores.recorded(), "--config", file) == 0
        await until(lambda: is_ready(node))
        assert await wallet(node).balance() == 0


async def test_node_detects_that_its_open_sqlite_file_was_deleted_or_replaced(stores):
    database = stores.folder / "a" / "state.db"
    async with running(stores.config("sqlite")) as node:
        await wallet(node).deposit(100)
        moved = database.rename(stores.folder / "moved")
        assert "is missing" in await assert_rejects(node)
        moved.rename(database)
        await until(lambda: is_ready(node))
        assert await wallet(node).deposit(1) == 101
        shutil.copy(database, moved).replace(database)
        assert "restart the node" in await assert_rejects(node)


def set_back(stores, actor):
    """Save an actor's record, and return a function that puts it back."""
    stores.sql(f"CREATE TABLE saved AS SELECT * FROM orbit_actors WHERE actor = '{actor}'")
    statement = "UPDATE orbit_actors o SET version = s.version, data = s.data FROM saved s WHERE o.actor = s.actor"
    return lambda: stores.sql(statement)


async def test_state_store_rollback_of_one_save_is_reported_and_actors_are_reloaded(stores, caplog):
    async with running(stores.config("postgres"), (Wallet, Counter)) as node:
        await node.actors.proxy(Counter, "plain").add(3)
        await wallet(node).deposit(100)
        roll_back = set_back(stores, "Wallet/ann")
        await wallet(node).deposit(1)
        roll_back()
        await until(health(node).warnings)
        assert "Wallet/ann had version 2" in health(node).warnings()[0]
        assert await wallet(node).balance() == 100
        assert await node.actors.proxy(Counter, "plain").add(1) == 4
        assert metric(node, "orbit.state.store.rollbacks") == {(): 1}
        assert is_ready(node)
    assert caplog.text.count("gone back in time") == 1


async def test_state_store_rollback_is_reported_even_if_the_actor_saves_again_first(stores, rare_checks):
    async with running(stores.config("postgres")) as node:
        await wallet(node).deposit(100)
        roll_back = set_back(stores, "Wallet/ann")
        for key in ("ann", *"klmnop"):
            await wallet(node, key).deposit(1)
        roll_back()
        assert await wallet(node).deposit(5) == 105
        assert "Wallet/ann had version 2" in health(node).warnings()[0]


@pytest.mark.release
@one_loop
async def test_node_warns_when_postgres_restarts_without_its_last_commit(tmp_path):
    with postgres(fsync="off") as server:
        file, data, older = tmp_path / "a.toml", server.folder / "data", server.folder / "older"
        node_section = f'[node]\nname = "a"\nlisten = "127.0.0.1:{free_ports(1)[0]}"\n'
        file.write_text(f'{node_section}[state]\npostgres = "{server.url("postgres")}"\n', "utf-8")
        async with running(file) as node:
            await wallet(node).deposit(100)
            server.kill()
            await anyio.run_process(["cp", "-a", data, older])  # keeps the owner
            await anyio.to_thread.run_sync(server.start)
            assert await wallet(node).deposit(1) == 101
            server.kill()
            shutil.rmtree(data)
            older.rename(data)
            await anyio.to_thread.run_sync(server.start)
            await until(health(node).warnings)
            assert await wallet(node).balance() == 100


@one_loop
async def test_rolled_back_sqlite_file_is_reported_at_startup(stores):
    file, database = stores.config("sqlite"), stores.folder / "a" / "state.db"
    await deposit(file, 100)
    older = shutil.copy(database, stores.folder / "older")
    await deposit(file, 1)
    older.replace(database)
    async with running(file) as node:
        assert "has generation 1, but had 2" in health(node).warnings()[0]
    async with running(file) as node:
        assert health(node).warnings() == []


@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_rollback_of_the_last_save_while_the_node_is_stopped_is_reported_once(stores):
    file = stores.config("sqlite")
    database = stores.folder / "a" / "state.db"
    older = stores.folder / "older"
    async with running(file) as node:
        await wallet(node).deposit(100)
        with closing(sqlite3.connect(database)) as source, closing(sqlite3.connect(older)) as target:
            source.backup(target)
        await wallet(node).deposit(1)
    older.replace(database)
    async with running(file) as node:
        assert "Wallet/ann had version" in health(node).warnings()[0]
    for balance in (101, 102):
        async with running(file) as node:
            assert await wallet(node).deposit(1) == balance
            assert health(node).warnings() == []


@one_loop
async def test_running_node_records_its_last_save_and_ignores_a_damaged_record(stores, monkeypatch):
    monkeypatch.setattr(store_guard, "_RECORD_INTERVAL", 0.05)
    file = stores.config("sqlite")
    folder = stores.folder / "a"
    await deposit(file, 100)
    (folder / ".last-save.json").write_bytes(b"\xff{")
    async with running(file) as node:
        await wallet(node).deposit(1)
        await until(lambda: recorded_save(folder, recorded_identity(folder)) == ("Wallet/ann", 2))


@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_node_stops_although_the_record_of_its_last_save_hangs(stores, monkeypatch):
    released = threading.Event()
    finished = []
    monkeypatch.setattr(store_guard, "_RECORD_TIMEOUT", 0.05)
    monkeypatch.setattr(store_guard, "record_save", lambda *_: finished.append(released.wait(HANG)))
    try:
        await deposit(stores.config("sqlite"), 100)
        assert not finished
    finally:
        released.set()


# --- health ------------------------------------------------------------------------------------------


@pytest.mark.release
@one_loop
async def test_state_store_outage_shows_in_status_and_only_a_long_one_fails_readiness(tmp_path, capsys, monkeypatch):
    async def status(*options):
        code = await run("status", "--plaintext", node.address, "--interval", "0", *options)
        return code, capsys.readouterr().out

    def config(query=""):
        text = f'[node]\nname = "a"\nlisten = "127.0.0.1:{port}"\ndata = "a"\n'
        file = tmp_path / "a.toml"
        file.write_text(f'{text}[state]\npostgres = "{server.url("postgres", query)}"\n', "utf-8")
        return file

    with postgres(fsync="off") as server:
        [port] = free_ports(1)  # with port 0, the node could take that of the stopped server
        # No waiting gives this server TLS, so failing the start is right too.
        try:
            async with running(config("?sslmode=require")) as node:
                assert not is_ready(node)
                code, shown = await status()
                assert code == 1
        except StorageError as error:
            shown = str(error)
        assert "SSL" in shown or "TLS" in shown

        server.kill()
        async with running(config()) as node:
            assert not is_ready(node)
            await anyio.to_thread.run_sync(server.start)
            await until(lambda: is_ready(node))
            assert await wallet(node).deposit(100) == 100
            code, shown = await status("--json")
            store = json.loads(shown)["nodes"][0]["store"]
            assert (code, store["health"], store["identity"]) == (0, "ok", recorded_identity(tmp_path / "a").id)

            server.kill()
            await until(lambda: "refused" in "".join(health(node).degraded()))
            assert is_ready(node)
            assert metric(node, "orbit.state.store.failing") == {("unavailable",): 1}
            monkeypatch.setattr(store_guard, "_TOLERATED", 0.1)
            await until(lambda: not is_ready(node))
            code, shown = await status()
            assert (code, shown.count("the state store is unavailable"), "s3cret" in shown) == (1, 1, False)
            async with Channel(node.address) as channel:
                reports = LastReports(node.address, 0)
                reports.hear(await OperatorServiceStub(channel).get_report(GetReportRequest()), 0)
            facts = {row.cells[0].text: row.cells[1].text for row in node_screen(reports, 0).tables[0].rows}
            assert facts["state store"].startswith("unavailable: ")
            assert "refused" in facts["not ready"]

            await anyio.to_thread.run_sync(server.start)
            await until(lambda: is_ready(node))
            assert await wallet(node).deposit(1) == 101
            assert metric(node, "orbit.state.store.failing") == {}
            assert health(node).warnings() == []


async def test_slow_store_is_reported_until_it_is_fast_again(stores, monkeypatch):
    async def slowly(database):
        await anyio.sleep(0.1)
        return await read_identity(database)

    async with running(stores.config("sqlite")) as node:
        monkeypatch.setattr(store_guard, "_SLOW", 0.1)
        monkeypatch.setattr(store_guard, "read_identity", slowly)
        await until(health(node).warnings)
        assert "the state store is slow" in health(node).warnings()[0]
        monkeypatch.setattr(store_guard, "read_identity", read_identity)
        await until(lambda: not health(node).warnings())


async def test_unwritable_store_is_reported_serves_reads_and_recovers_by_itself(stores):
    async with running(stores.config("postgres")) as node:
        await wallet(node).deposit(100)
        stores.sql("ALTER TABLE orbit_actors ADD CONSTRAINT no_writes CHECK (false) NOT VALID")
        with pytest.raises(OrbitError):
            await wallet(node, timeout=0.5).deposit(1)
        await until(lambda: health(node).condition == "unwritable")
        assert "no_writes" in health(node).degraded()[0]
        assert await wallet(node).balance() == 100
        stores.sql("ALTER TABLE orbit_actors DROP CONSTRAINT no_writes")
        await until(lambda: health(node).condition == "ok")
