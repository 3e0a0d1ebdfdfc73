"""A node and its commands do not report health or values that it lacks."""

from dataclasses import make_dataclass
from decimal import Decimal

import anyio
import pytest

from orbit_net.actors import Actor
from orbit_net.cli import main
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from support.etcd_server import free_ports

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


def wallet(field, kind, **members):
    class Base(Actor[make_dataclass("Purse", [(field, kind, kind())])]):
        async def add(self, amount: int) -> str:
            setattr(self.state, field, getattr(self.state, field) + amount)
            return str(getattr(self.state, field))

    return type("Wallet", (Base,), members)


async def deploy_and_add(folder, kind, key, amount):
    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": str(folder)}))
    node.register(kind)
    async with node:
        await node.wait_ready()
        return await node.actors.actor(kind, key).add(amount)


async def test_cents_are_not_read_as_euros_after_their_step_is_deleted(tmp_path):
    steps = {1: lambda data: {"balance": str(Decimal(data["balance"]) / 100)}}
    await deploy_and_add(tmp_path, wallet("balance", int), "ann", 1250)
    await deploy_and_add(tmp_path, wallet("balance", Decimal, schema_version=2, upgrade_steps=steps), "bob", 1)
    with pytest.raises(ConfigurationError, match="no step from version 1"):
        await deploy_and_add(tmp_path, wallet("balance", Decimal, schema_version=2), "ann", 0)


async def test_node_with_a_renamed_field_does_not_start(tmp_path):
    await deploy_and_add(tmp_path, wallet("credit", int), "ann", 100)
    with pytest.raises(ConfigurationError, match="credit"):
        await deploy_and_add(tmp_path, wallet("balance", int), "ann", 0)


def test_check_fails_a_type_that_cannot_read_stored_values(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    statuses = []
    for kind in (int, str):
        monkeypatch.setattr("__main__.Wallet", wallet("balance", kind), raising=False)
        statuses.append(main(["state", "check", "__main__:Wallet", "--file", "schemas.json", "--write"]))
    assert statuses == [0, 1]


async def test_learner_is_not_ready_for_a_rolling_restart(tmp_path):
    a, b = (f"127.0.0.1:{port}" for port in free_ports(2))

    def node(name, peers, **keys):
        section = {"name": name, "data": str(tmp_path / name), "raft": True, **keys}
        return OrbitNode(NodeConfig.load(environment={}, node=section, peers=peers))

    async with node("a", {"a": a}) as founder:
        await founder.wait_ready()
    peers = {"a": a, "b": b}
    async with node("a", peers) as leader, node("b", peers, joins=True) as learner:
        await leader.wait_ready()
        await leader.raft.add_node(learner.node_id, b, learner=True)
        await learner.wait_ready()
        async with Channel(b) as channel:
            assert (await HealthStub(channel).check(HealthCheckRequest("readiness"))).status.name == "NOT_SERVING"


async def test_status_exits_with_1_while_the_only_node_cannot_reach_etcd(free_tcp_port):
    directory = {"kind": "etcd", "endpoints": [f"127.0.0.1:{free_tcp_port}"]}
    config = NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"}, directory=directory)
    async with OrbitNode(config) as node:
        command = ["status", "--plaintext", node.address, "--interval", "0", "--max-time", "2"]
        assert await anyio.to_thread.run_sync(main, command) == 1
