"""``orbit-net top`` and ``orbit-net status`` against fake and real nodes."""

import json
import re
import subprocess
import sys
from contextlib import AsyncExitStack

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

from orbit_net.node import NodeConfig, OrbitNode
from support.etcd_server import free_ports
from support.fake_nodes import fake_cluster
from support.terminal import Terminal
from support.timeouts import HANG

# The command has its own event loop, so one loop is enough for the nodes.
pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"]), pytest.mark.release]


COMMAND = [sys.executable, "-m", "orbit_net.cli"]


async def test_top_discovers_nodes_reacts_to_keys_and_shows_a_lost_node():
    async with fake_cluster("node-1", "node-2", "node-3") as (servers, _):
        with Terminal("top", "--plaintext", servers["node-1"].address, "--interval", "0.2") as terminal:
            await terminal.shows("3 nodes  ·  leader node-1 in term 4", "node-3  serving", "NODE▲")
            terminal.press("r")
            await terminal.shows("NODE▼")
            terminal.press("rs")
            await terminal.shows("STATE▲")
            terminal.press("S\x1b[B\x1b[B\r")
            await terminal.shows("node-2 in test", "/shop.Shop/Buy")
            assert "NODE▲" not in terminal.screen
            terminal.press("\x1b[6~")
            await terminal.shows("DIRECTORY")
            terminal.press("\x1b")
            await terminal.shows("NODE▲")
            servers["node-3"].close()
            await terminal.shows("node-3  no answer", "TROUBLE", "1 not responding", "node-2  serving")
            terminal.press("q")
            assert await terminal.ended() == 0
            assert terminal.settings_now() == terminal.settings
            assert "\x1b[?1049l" in terminal.written.rpartition("\x1b[H")[2]


async def test_ctrl_c_exits_top_with_0_and_restores_the_terminal():
    async with fake_cluster("node-1") as (servers, _):
        with Terminal("top", "--plaintext", servers["node-1"].address) as terminal:
            await terminal.shows("node-1  serving")
            terminal.press("\x03")
            assert await terminal.ended() == 0
            assert terminal.settings_now() == terminal.settings
            assert "Traceback" not in terminal.written


async def test_piped_top_prints_plain_text_and_status_exits_1_for_a_lost_node():
    async with fake_cluster("node-1", "node-2") as (servers, _):
        options = ["--plaintext", servers["node-2"].address, "--interval", "0.1"]
        done = await anyio.run_process([*COMMAND, "top", *options])
        lines = done.stdout.decode().splitlines()
        assert lines[0] == "2 nodes  ·  leader node-1 in term 4"
        assert [line.split()[0] for line in lines[2:5]] == ["NODE▲", "node-1", "node-2"]
        assert "\x1b" not in done.stdout.decode()
        servers["node-1"].close()
        done = await anyio.run_process([*COMMAND, "status", *options], check=False)
        assert done.returncode == 1
        assert "node-1  no answer since" in done.stdout.decode()
        assert done.stderr == b""


async def test_status_prints_one_json_document_and_top_one_per_interval():
    async with fake_cluster("node-1", "node-2") as (servers, _):
        options = ["--plaintext", servers["node-1"].address, "--json", "--interval", "0.1"]
        done = await anyio.run_process([*COMMAND, "status", *options])
        found = json.loads(done.stdout)
        assert [(node["name"], node["answers"]) for node in found["nodes"]] == [("node-1", True), ("node-2", True)]
        assert found["nodes"][0]["traffic"]["calls"] == 100
        async with await anyio.open_process([*COMMAND, "top", *options]) as process:
            lines, leaders = BufferedByteReceiveStream(process.stdout), []
            with anyio.fail_after(HANG):
                while leaders[-3:] != ["node-1"] * 3:  # it prints before the first node has answered too
                    leaders.append(json.loads(await lines.receive_until(b"\n", 1 << 20))["leader"])
            process.terminate()
            assert await process.wait() == 0
        assert leaders == [None] * (len(leaders) - 3) + ["node-1"] * 3


async def test_status_command_reports_invalid_arguments_in_one_line():
    for arguments, expected in [
        (["nonsense://x"], "nonsense"),
        (["a:1", "b:2", "--cacert", "/none"], "/none"),
        (["a:1", "-H", "x"], "has no colon"),
    ]:
        done = await anyio.run_process([*COMMAND, "status", *arguments], check=False, stderr=subprocess.STDOUT)
        text = done.stdout.decode()
        assert done.returncode in (1, 2)
        assert expected in text
        assert len(text.splitlines()) == 1


class Account:
    """Counts."""

    def __init__(self, context):
        self.balance = 0

    async def add(self, amount: int) -> int:
        """Return the sum."""
        self.balance += amount
        return self.balance


async def test_top_shows_the_new_leader_after_the_old_one_is_lost():
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    async with AsyncExitStack() as stack:
        nodes = {}
        for name, address in peers.items():
            own = {"name": name, "listen": address, "raft": True, "data": ":memory:"}
            node = OrbitNode(NodeConfig.load(environment={}, node=own, peers=peers))
            node.register(Account)
            stack.push_async_callback(node.aclose)
            nodes[name] = await node.open()
        with anyio.fail_after(HANG):
            for node in nodes.values():
                await node.wait_ready()
        for number in range(9):
            await nodes["a"].actors.ref("Account", f"{number}").invoke("add", amount=1)
        with Terminal("top", "--plaintext", peers["b"], "--interval", "0.2") as terminal:
            await terminal.shows("3 nodes  ·", " in term", "a      serving", "b      serving", "c      serving")
            await terminal.shows("Account       9")
            leader = re.search(r"·  leader (\w) in", terminal.screen)[1]
            await nodes[leader].aclose()
            await terminal.shows(f"{leader}      no answer", "1 not responding", "TROUBLE")
            others = "".join(sorted(set(peers) - {leader}))
            await terminal.reads(rf"1 not responding  ·  leader [{others}] in term")
