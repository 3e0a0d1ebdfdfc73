"""State and reminders of a type that no node hosts are reported in the log and by ``orbit-net status``."""

import json
import logging
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.node.store import unhosted
from orbit_net._orbit_node.node.store.backend import state_keys
from orbit_net._orbit_node.node.store.unhosted import UnhostedTypes, unhosted_types
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net.actors import Actor
from orbit_net.cli import main
from orbit_net.directory import EtcdClient
from orbit_net.errors import StorageError
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.node import NodeConfig, OrbitNode
from support.settle import until
from support.state_stores import new_namespace

pytestmark = pytest.mark.anyio

STATE, TOMBSTONE = b'{"state":{}}', b'{"state":null}'
STORES = ["sqlite", "keyspace", "etcd", "postgres"]


class CountingStore(MemoryStore):
    def __init__(self, actors, data=STATE):
        super().__init__()
        self.scans, self.down = 0, False
        self.apply([Write(actor, 0, 0, data) for actor in actors])

    async def scan(self, *, after="", limit):
        self.scans += 1
        if self.down:
            raise StorageError("down")
        return await super().scan(after=after, limit=limit)


# --- the scan ------------------------------------------------------------------------------------


async def test_scan_for_unregistered_actor_types_handles_interleaved_ids_and_skips_internal_records():
    ids = ["#a", "#b/c", "A", "A%20%C3%A9/x", "A-b", "A.b/#5", "A/", "A/~~", "A0/x", "Ab", "Hosted", "Hosted/x"]
    assert await unhosted_types(CountingStore(ids), {"Hosted"}) == {"A", "A é", "A-b", "A.b", "A0", "Ab"}


async def test_scan_for_unregistered_actor_types_reads_one_record_per_type():
    store = CountingStore(f"{name}/{key}" for name in ("#runtime", "Hosted", "Old") for key in range(200))
    assert await unhosted_types(store, {"Hosted"}) == {"Old"}
    assert store.scans == 3 + 1


async def test_scan_for_unregistered_actor_types_ignores_a_type_with_only_tombstones():
    store = CountingStore(["Deleted/a", "Deleted/b", "Mixed/a", *(f"Many/{key}" for key in range(600))], TOMBSTONE)
    store.apply([Write("Mixed/b", 0, 0, STATE), Write("Reminded", 0, 0, TOMBSTONE, 1), Write("Damaged", 0, 0, b"[")])
    assert await unhosted_types(store, ()) == {"Damaged", "Mixed", "Reminded"}
    assert store.scans < 30


async def test_scan_for_unregistered_actor_types_continues_after_an_id_that_is_not_ascii():
    assert await unhosted_types(CountingStore(["#é", "A/é", "B/x"]), ()) == {"A", "B"}


# --- when it runs --------------------------------------------------------------------------------


def info(name, *types):
    return NodeInfo(NodeId(name), "127.0.0.1", 1, NodeCapabilities(types))


@asynccontextmanager
async def checking(store, *nodes, peers="ab"):
    """Run the check of a node with an etcd directory, and yield it and that directory."""

    async def existing():
        return store

    config = SimpleNamespace(directory=SimpleNamespace(kind="etcd"), peers=peers)
    directory = SimpleNamespace(nodes=list(nodes), trouble=None)
    members = SimpleNamespace(addresses=lambda: {NodeId(name): "" for name in peers or "a"})
    check = UnhostedTypes(config, directory, members, SimpleNamespace(existing=existing))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(check.run)
        yield check, directory
        tasks.cancel_scope.cancel()


def logged(caplog):
    return [one.getMessage() for one in caplog.records if one.levelno >= logging.WARNING and "hosts" in one.msg]


async def test_stored_actor_type_that_no_node_hosts_warns_once_until_a_node_registers_it(virtual_time, caplog):
    store = CountingStore(["Wallet/ann"])
    async with checking(store, info("a"), info("b")) as (check, directory):
        await anyio.sleep(6)
        [warning] = check.warnings()
        assert "@stored_as('Wallet')" in warning
        assert "overdue" not in warning
        await anyio.sleep(70)
        assert (logged(caplog), store.scans) == ([warning], 2 * 2)
        directory.nodes[1] = info("b", "Wallet")
        assert check.warnings() == []
        await anyio.sleep(3_000)
        assert store.scans == 3 * 2


@pytest.mark.parametrize("peers", ["ab", ""])
async def test_briefly_absent_node_causes_no_warning_about_unregistered_actor_types(virtual_time, caplog, peers):
    async with checking(CountingStore(["Wallet/ann"]), info("a"), peers=peers) as (check, directory):
        for _ in range(2):
            await anyio.sleep(100)
            directory.nodes.append(info("b", "Wallet"))
            await anyio.sleep(100)
            directory.nodes.pop()
        assert logged(caplog) == []
        await anyio.sleep(130)
        assert len(check.warnings()) == 1


async def test_peer_that_never_starts_only_delays_the_warning_about_unregistered_actor_types(virtual_time):
    async with checking(CountingStore(["Wallet/ann"]), info("a")) as (check, _):
        await anyio.sleep(130)
        assert len(check.warnings()) == 1


async def test_directory_outage_causes_no_warning_about_unregistered_actor_types(virtual_time, caplog):
    async with checking(CountingStore(["Wallet/ann"]), info("a"), info("b", "Wallet")) as (_, directory):
        await anyio.sleep(200)
        directory.nodes, directory.trouble = [], "no lease"
        await anyio.sleep(600)
        directory.nodes, directory.trouble = [info("a")], None
        await anyio.sleep(100)
        assert logged(caplog) == []


async def test_failed_scan_for_unregistered_actor_types_is_retried(virtual_time):
    store = CountingStore(["Wallet/ann"])
    store.down = True
    async with checking(store, info("a"), info("b")) as (check, _):
        await anyio.sleep(30)
        assert (check.warnings(), store.scans) == ([], 1)
        store.down = False
        await anyio.sleep(60)
        assert len(check.warnings()) == 1


# --- on a node -----------------------------------------------------------------------------------


@dataclass
class Count:
    n: int = 0


class Wallet(Actor[Count]):
    async def add(self, n: int) -> None:
        self.state.n += n

    async def subscribe(self) -> None:
        self.set_reminder("bonus", self.add, 1, every=0.01)


class Account(Wallet):
    """The class after it was renamed."""


class Retired(Actor[Count]):
    async def close(self) -> None:
        self.delete_state()

    async def open(self) -> None:
        self.state.n = 1


@pytest.fixture
def config(store, tmp_path, request, monkeypatch):
    monkeypatch.setattr(unhosted, "_POLL", 0.02)
    monkeypatch.setattr(unhosted, "_GRACE", 0.02)
    sections = {}
    if store == "keyspace":
        raft = {"tick": 0.005, "heartbeat_interval": 0.01, "election_timeout": [0.05, 0.1]}
        sections = {"directory": {"kind": "raft"}, "raft": raft}
    elif store == "etcd":
        sections = {"directory": {"kind": "etcd", "endpoints": [request.getfixturevalue("etcd_member").endpoint]}}
    elif store == "postgres":
        sections = {"state": {"postgres": request.getfixturevalue("postgres_server").url("postgres")}}
    node = {"name": "a", "listen": "127.0.0.1:0", "data": tmp_path, "namespace": new_namespace()}
    return NodeConfig.load(environment={}, node=node, **sections)


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("store", STORES)
async def test_renamed_or_removed_actor_class_is_reported_in_the_log_and_the_status(config, caplog, capsys):
    async with OrbitNode(config) as node:
        node.register(Wallet)
        node.register(Retired)
        await node.actors.actor(Retired, "bob").open()
        await node.actors.actor(Retired, "bob").close()
        await node.actors.actor(Wallet, "ann").subscribe()
    assert logged(caplog) == []
    for classes in ([Account], []):
        caplog.clear()
        node = OrbitNode(config)
        for actor in classes:
            node.register(actor)
        async with node:
            await node.wait_ready()
            await until(lambda: logged(caplog))
            [warning] = logged(caplog)
            assert "type Wallet, which has overdue reminders" in warning
            command = ["status", "--plaintext", node.address, "--interval", "0"]
            assert await anyio.to_thread.run_sync(main, command) == 0
            assert warning in " ".join(capsys.readouterr().out.split())
            await anyio.to_thread.run_sync(main, [*command, "--json"])
            [status] = json.loads(capsys.readouterr().out)["nodes"]
            assert (status["warnings"], status["not_ready"], status["degraded"]) == ([warning], [], [])


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("store", ["sqlite", "keyspace", "etcd"])
async def test_scan_for_unregistered_actor_types_does_not_create_a_state_store(config, store, tmp_path, monkeypatch):
    scanned, scan = anyio.Event(), UnhostedTypes._scan

    async def observed(self, hosted):
        await scan(self, hosted)
        scanned.set()

    monkeypatch.setattr(UnhostedTypes, "_scan", observed)
    async with OrbitNode(config) as node:
        await scanned.wait()
        assert not (tmp_path / "state.db").exists()
        if store != "sqlite":
            async with EtcdClient(config.directory.endpoints if store == "etcd" else [node.address]) as client:
                assert (await client.range(state_keys(config).format)).kvs == []
