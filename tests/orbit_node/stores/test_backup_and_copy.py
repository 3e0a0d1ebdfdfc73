"""Backup, restore and copying of stored actors, by the commands; and who may read them in the key space."""

import json
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._actors.classes.records import receipts
from orbit_net._actors.state.store import Due, Write
from orbit_net._operations import service as operator_service
from orbit_net._orbit_node.node.backup.content import read_any_backup
from orbit_net._orbit_node.node.store.record import recorded_identity
from orbit_net._orbit_node.stores.copying import copy
from orbit_net._orbit_node.stores.identity import Identity, read_identity, update_identity
from orbit_net.cli import main
from orbit_net.client import Channel, ChannelSettings
from orbit_net.errors import RpcError, StorageError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto import etcdserverpb as pb
from orbit_net.proto.etcdserverpb.services import KvStub, MaintenanceStub, WatchStub
from support.etcd_server import free_ports
from support.state_stores import new_namespace, store_of
from support.stored_data import unpack
from support.wallets import Wallet

pytestmark = [pytest.mark.anyio, pytest.mark.once]

RECORDS = [("Wallet/ann", '{"name": "größe"}'.encode(), 1_800_000_000_000), ("Wallet/bob", b"{}", None)]


@pytest.fixture
def configure(tmp_path, request):
    """A function that writes the configuration of a node with a new store of some kind, and returns the file."""
    namespace = new_namespace()

    def write(name, kind):
        text = f'[node]\nname = "a"\nnamespace = "{namespace}"\ndata = "{name}"\n'
        text += f'listen = "127.0.0.1:{free_ports(1)[0]}"\n'
        if kind == "keyspace":
            text += '[directory]\nkind = "raft"\n'
        elif kind == "etcd":
            endpoint = request.getfixturevalue("etcd_member").endpoint
            text += f'[directory]\nkind = "etcd"\nendpoints = ["{endpoint}"]\nprefix = "/{name}"\n'
        elif kind == "postgres":
            server = request.getfixturevalue("postgres_server")
            text += f'[state]\npostgres = "{server.url(server.new_database())}"\n'
        (file := tmp_path / f"{name}.toml").write_text(text, "utf-8")
        return file

    return lambda name, kind: anyio.to_thread.run_sync(write, name, kind)


@asynccontextmanager
async def running(file):
    async with OrbitNode(NodeConfig.load(file, environment={})) as node:
        await node.wait_ready()
        yield node, node._parts.store.database


async def run(*arguments):
    return await anyio.to_thread.run_sync(main, list(map(str, arguments)))


async def fill(store):
    await store.commit([Write(actor, 0, 7, data, due) for actor, data, due in RECORDS])


async def check(store):
    records = await store.scan(after="#~", limit=9)
    assert [(one.actor, one.data, one.due) for one in records] == RECORDS
    assert await store.due(2**62, limit=9) == [Due(RECORDS[0][2], "Wallet/ann")]
    await store.commit([Write("Wallet/bob", records[1].version, 7, b"1")])


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["trio"])  # the commands run on asyncio
@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("sqlite", "keyspace"),
        ("keyspace", "keyspace"),
        ("keyspace", "postgres"),
        ("postgres", "etcd"),
        ("etcd", "sqlite"),
    ],
)
async def test_backup_restores_state_and_reminders_to_any_store(configure, tmp_path, capsys, old, new):
    backup, target = tmp_path / "cluster.backup", await configure("new", new)
    if (old, new) == ("keyspace", "postgres"):
        target.write_text(target.read_text() + '[directory]\nkind = "raft"\n')
    async with running(await configure("old", old)) as (node, store):
        await fill(store)
        await store.commit([Write("#receipts/x", 0, 0, b"{}")])
        original = await update_identity(store, lambda _: Identity())
        assert await run("backup", "--plaintext", "--json", node.address, backup) == 0
    assert json.loads(capsys.readouterr().out)["actors"] == 2
    assert await run("snapshot", "restore", backup, "--config", target) == 0
    async with running(target) as (_, store):
        await check(store)
        assert await store.load("#receipts/x") is not None
        assert original.id != (await read_identity(store)).id == recorded_identity(tmp_path / "new").id


@pytest.mark.slow
@pytest.mark.parametrize("anyio_backend", ["trio"])  # the commands run on asyncio
async def test_evicted_idempotency_keys_outlast_a_copy_and_a_restore(configure, tmp_path, monkeypatch):
    async def deposit_all(node):
        node.register(Wallet)
        for number in range(8):
            await node.actors.actor(Wallet, "ann", idempotency_key=str(number)).deposit(1)
        assert await node.actors.actor(Wallet, "ann").balance() == 8

    monkeypatch.setattr(receipts, "_KEYS", 2)
    old, copied = await configure("old", "sqlite"), await configure("copied", "sqlite")
    restored, backup = await configure("restored", "keyspace"), tmp_path / "cluster.backup"
    async with running(old) as (node, _):
        await deposit_all(node)
        assert await run("backup", "--plaintext", node.address, backup) == 0
    assert await run("state", "copy", old, copied) == 0
    assert await run("snapshot", "restore", backup, "--config", restored) == 0
    for file in (copied, restored):
        async with running(file) as (node, _):
            await deposit_all(node)


@pytest.mark.slow
async def test_backup_restore_to_a_shared_store_is_repeatable_but_never_overwrites_newer_state(
    configure, tmp_path, capsys
):
    backup, file = unpack("state-1", tmp_path) / "cluster.backup", await configure("one", "postgres")
    text = file.read_text()
    for folder, status in (("one", 0), ("two", 0), ("three", 1)):
        file.write_text(text.replace('"one"', f'"{folder}"'))
        assert await run("snapshot", "restore", backup, "--config", file) == status
        if folder == "two":
            async with running(file) as (_, store):
                await check(store)
    assert "already holds other state, such as that of Wallet/bob" in capsys.readouterr().err
    assert not (tmp_path / "three").exists()


def test_actor_records_are_read_from_a_format_2_backup(tmp_path):
    backup = read_any_backup(unpack("state-1", tmp_path) / "cluster.backup")
    assert [(one.actor, one.data, one.due) for one in backup.actors] == RECORDS


@pytest.mark.release
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_state_copy_preserves_actors_across_all_store_kinds(configure, capsys):
    files = [await configure(kind, kind) for kind in ("sqlite", "keyspace", "postgres", "etcd")]
    assert await run("state", "copy", *files[:2]) == 1
    async with running(files[0]) as (_, store):
        await fill(store)
    async with running(files[1]):
        for source, target in ((0, 1), (1, 2), (1, 2), (2, 3)):
            assert await run("state", "copy", files[source], files[target]) == 0
    async with running(files[3]) as (_, store):
        await check(store)
    assert await run("state", "copy", files[2], files[3]) == 1
    out, errors = capsys.readouterr()
    assert "Copied 2 actors from the key space to the PostgreSQL database" in out
    assert "there is nothing to copy" in errors
    assert "etcd already holds other state, such as that of Wallet/bob" in errors


async def test_state_store_copy_fails_if_the_source_changes_meanwhile(tmp_path):
    async with store_of(data=tmp_path / "old") as source, store_of(data=tmp_path / "new") as target:
        await fill(source)
        write = target.backend.write

        async def write_late(commits):
            if commits[0][0].actor != "#store":
                target.backend.write = write
                await source.commit([Write("Wallet/bob", 1, 7, b"1")])
            return await write(commits)

        target.backend.write = write_late
        with pytest.raises(StorageError, match="Wallet/bob was changed during the copy"):
            await copy(source, target)
        assert (await read_identity(target)).incomplete
        with pytest.raises(StorageError, match="unfinished copy"):
            await copy(target, source)


async def test_state_copy_does_not_count_internal_records_as_actors(tmp_path):
    async with store_of(data=tmp_path / "old") as source, store_of(data=tmp_path / "new") as target:
        for store, data in ((source, b"1"), (target, b"2")):
            await store.commit([Write("#clock", 0, 0, data, 2**62 + int(data)), Write("#receipts/x", 0, 0, data)])
            await update_identity(store, lambda _: Identity())
        with pytest.raises(StorageError, match="nothing to copy"):
            await copy(source, target)
        await fill(source)
        assert await copy(source, target) == 2
        assert (await target.load("#receipts/x")).data == b"1"
        assert (await target.due(2**63 - 1, limit=9))[1:] == [Due(2**62 + 1, "#clock")]
        assert (await read_identity(target)).id != (await read_identity(source)).id
        with pytest.raises(StorageError, match="the same store"):
            await copy(source, source)


@pytest.mark.slow
async def test_secured_kv_store_lets_only_cluster_nodes_access_stored_actor_state(monkeypatch):
    monkeypatch.setattr(operator_service, "is_local", lambda peer: False)
    config = NodeConfig.load(
        environment={},
        node={"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"},
        directory={"kind": "raft"},
        security={"secrets": ["0123456789abcdef"]},
    )
    key, everything = b"/orbit/default:state/actors/Wallet/ann", pb.RangeRequest(key=b"\0", range_end=b"\0")
    as_node = config.security.introduced(NodeId("a"), ChannelSettings())
    async with OrbitNode(config) as node, Channel(node.address) as channel:
        await node.wait_ready()
        kv = KvStub(channel)
        await kv.range(everything)  # allowed while there are no durable actors
        await fill(node._parts.store.database)
        nested = pb.TxnRequest(failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))])
        for call in (
            lambda: kv.range(everything),
            lambda: kv.put(pb.PutRequest(key=key)),
            lambda: kv.delete_range(pb.DeleteRangeRequest(key=b"/orbit/", range_end=b"/orbit0")),
            lambda: kv.txn(pb.TxnRequest(compare=[pb.Compare(key=key)])),
            lambda: kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_txn=nested)])),
            lambda: anext(aiter(MaintenanceStub(channel).snapshot(pb.SnapshotRequest()))),
        ):
            with pytest.raises(RpcError, match="hold the state of actors"):
                await call()
        async with WatchStub(channel).watch() as stream:
            await stream.send_message(pb.WatchRequest(create_request=pb.WatchCreateRequest(key=key)))
            assert "permission denied" in (await stream.recv_message()).cancel_reason
        await kv.txn(pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=b"greeting"))]))
        async with Channel(node.address, settings=as_node) as trusted:
            assert (await KvStub(trusted).range(pb.RangeRequest(key=key))).count == 1
