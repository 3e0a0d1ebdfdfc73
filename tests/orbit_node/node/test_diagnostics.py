"""The messages by which an operator finds a wrong clock, or a node that is not a member."""

import json
import time
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._operations.clock_check import clock_warnings
from orbit_net._tools.cli.cluster import watch
from orbit_net.cli import main
from orbit_net.interceptors import BearerAuthentication
from orbit_net.node import NodeConfig, OrbitNode
from support.etcd_server import free_ports
from support.settle import until

pytestmark = pytest.mark.anyio


async def verify(token):
    return token if token == "ann" else None


def secured_node(folder, name, peers, **node):
    config = NodeConfig.load(
        environment={},
        node={"name": name, "data": str(folder / name), **node},
        peers=peers,
        directory={"kind": "raft", "protected": True},
        security={"secrets": ["only for this example"], "trust_loopback": False},
    )
    return OrbitNode(config, authenticate=BearerAuthentication(verify))


@pytest.mark.slow
async def test_status_warns_only_of_a_clock_that_is_off(tmp_path, monkeypatch, capsys):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = ["status", "--plaintext", address, "--interval", "0", "--json", "-H", "authorization: Bearer ann"]

    async def warnings(offset):
        monkeypatch.setattr(watch, "time", SimpleNamespace(time=lambda: time.time() - offset))
        assert await anyio.to_thread.run_sync(main, command) == 0
        [found] = json.loads(capsys.readouterr().out)["nodes"]
        return found["warnings"]

    async with secured_node(tmp_path, "a", {"a": address}) as node:
        await node.wait_ready()
        assert await warnings(0) == []
        [ahead] = await warnings(3_650)
        assert "clock is 36" in ahead
        assert "s ahead of" in ahead
        [behind] = await warnings(-3_600)
        assert "s behind" in behind


@pytest.mark.parametrize("sent", [None, "", "soon", "nan", "inf", "1e999", "975"])
def test_missing_invalid_or_close_time_gives_no_clock_warning(sent):
    assert clock_warnings(sent, 1_000.0) == []


@pytest.mark.slow
@pytest.mark.once
async def test_node_that_waits_to_be_added_logs_that_and_not_a_missing_token(tmp_path, caplog):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("ad", free_ports(2), strict=True)}
    async with secured_node(tmp_path, "a", {"a": peers["a"]}) as member:
        await member.wait_ready()
        async with secured_node(tmp_path, "d", peers, joins=True):
            await until(lambda: "failed to join" in caplog.text)
    assert "this node is not a member of the cluster: add it with `orbit-net members add`" in caplog.text
    assert "bearer token" not in caplog.text
