"""A node's choice of its state store, and durable actors on it."""

import logging

import pytest

from orbit_net._orbit_node.node.store.backend import StoreKind, store_kind
from orbit_net.actors import connect
from orbit_net.cli import main
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.node import NodeConfig, OrbitNode
from support.bank_node import Counter
from support.etcd_server import free_ports
from support.state_stores import new_namespace
from support.wallets import Wallet

pytestmark = pytest.mark.anyio

PEERS = {"a": "127.0.0.1:1", "b": "127.0.0.1:2"}
URL = "postgresql://orbit:s3cret@127.0.0.1/bank"


def config_of(data=None, **sections):
    node = {"name": "a", "listen": "127.0.0.1:0"} | ({} if data is None else {"data": data})
    return NodeConfig.load(environment={}, node=node, **sections)


@pytest.mark.parametrize(
    ("sections", "kind"),
    [
        ({"data": "a"}, StoreKind.SQLITE),
        ({"data": "a", "peers": {"a": "127.0.0.1:1"}}, StoreKind.SQLITE),
        ({"data": ":memory:"}, StoreKind.MEMORY),
        ({"data": "a", "peers": PEERS, "directory": {"kind": "raft"}}, StoreKind.KEYSPACE),
        ({"directory": {"kind": "etcd", "endpoints": ["127.0.0.1:3"]}}, StoreKind.ETCD),
        ({"data": "a", "directory": {"kind": "raft"}, "state": {"postgres": URL}}, StoreKind.POSTGRES),
    ],
)
def test_state_store_kind_is_derived_from_the_node_config(sections, kind):
    assert store_kind(config_of(**sections)) is kind


@pytest.mark.parametrize(
    ("sections", "remedy"),
    [({}, "set node.data to a folder"), ({"data": "a", "peers": PEERS}, "share none: set directory.kind = 'raft'")],
)
def test_durable_actor_without_a_shared_store_is_rejected(sections, remedy):
    node = OrbitNode(config_of(**sections))
    node.register(Counter)
    with pytest.raises(ConfigurationError, match=f"the durable actor Wallet needs a state store.*{remedy}"):
        node.register(Wallet)


@pytest.mark.slow
async def test_state_survives_a_restart_and_is_not_abandoned_by_a_change_of_store(tmp_path):
    async with OrbitNode(config_of(tmp_path)) as node:
        node.register(Counter)
        await node.actors.proxy(Counter, "ann").add(1)
    assert not (tmp_path / "state.db").exists()
    for expected in (5, 10):
        async with OrbitNode(config_of(tmp_path)) as node, connect(node.address) as cluster:
            node.register(Wallet)
            assert await cluster.actor(Wallet, "ann").deposit(5) == expected
    (tmp_path / "store.json").unlink()  # as version 0.2.0 leaves the folder
    with pytest.raises(ConfigurationError, match="run 'orbit-net state copy'"):
        OrbitNode(config_of(tmp_path, directory={"kind": "raft"})).register(Wallet)
    (tmp_path / "state.db").write_bytes(b"")
    (node := OrbitNode(config_of(tmp_path))).register(Wallet)
    with pytest.raises(StorageError, match="is empty or is not a state store"):
        await node.open()


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("kind", ["etcd", "postgres"])
async def test_actor_transaction_stored_in_etcd_or_postgres_survives_a_node_restart(etcd_member, postgres_server, kind):
    node = {"name": "a", "listen": "127.0.0.1:0", "namespace": new_namespace()}
    etcd = {"directory": {"kind": "etcd", "endpoints": [etcd_member.endpoint]}}
    postgres = {"state": {"postgres": postgres_server.url("postgres")}}
    config = NodeConfig.load(environment={}, node=node, **(etcd if kind == "etcd" else postgres))
    for expected in (2, 4):
        async with OrbitNode(config) as node:
            node.register(Wallet)
            await node.actors.actor(Wallet, "ann").deposit(5)
            await node.actors.actor(Wallet, "ann").pay(["bob"], 2)
            assert await node.actors.actor(Wallet, "bob").balance() == expected


@pytest.mark.slow
@pytest.mark.once
async def test_wrong_password_fails_the_start_but_a_server_that_is_down_does_not(postgres_server, caplog):
    url = postgres_server.url("postgres")
    with pytest.raises(StorageError, match="password authentication failed"):
        await OrbitNode(config_of(state={"postgres": url, "password": "wrong"})).open()
    down = postgres_server.url("postgres", port=free_ports(1)[0])
    with caplog.at_level(logging.DEBUG):
        async with OrbitNode(config_of(state={"postgres": down})) as node:
            await node.wait_ready()
    assert "cannot reach its state store" in caplog.text
    assert "s3cret" not in caplog.text


@pytest.mark.once
@pytest.mark.parametrize(
    ("url", "status"),
    [
        (URL, 0),
        ("postgresql://orbit:12/s3cret@127.0.0.1/bank", 1),
        ("postgresql://orbit:s3cret@127.0.0.1:port/bank", 1),
        (f"{URL}?sslmode=maybe", 1),
        (f"{URL}?password=s3cret", 0),
        ("host=127.0.0.1 password=s3cret", 0),
        ("host=127.0.0.1 password=my s3cret", 1),
    ],
)
def test_postgres_url_is_validated_and_its_password_never_shown(tmp_path, capsys, url, status):
    (file := tmp_path / "a.toml").write_text(f'[node]\nname = "a"\n[state]\npostgres = "{url}"\n', "utf-8")
    assert bool(main(["config", "show", str(file)])) == bool(status)
    shown = "".join(capsys.readouterr()) + ("" if status else repr(NodeConfig.load(file, environment={})))
    assert "postgres" in shown
    assert "s3cret" not in shown
