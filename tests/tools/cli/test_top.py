"""``orbit-net top`` at a terminal, against nodes that tell what was made up."""

import json
import subprocess
import sys

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

from support.operators import made_up_cluster
from support.patience import HANG
from support.terminal import Terminal

# The command has an event loop of its own, which is the same whatever the nodes run on.
pytestmark = [pytest.mark.anyio, pytest.mark.parametrize("anyio_backend", ["asyncio"]), pytest.mark.slow]

COMMAND = [sys.executable, "-m", "orbit_net.cli"]


async def test_a_tour():
    """One node is named, all are shown; keys choose, look into, sort and end; who falls silent is shown as such."""
    async with made_up_cluster("node-1", "node-2", "node-3") as (servers, _):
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


async def test_ctrl_c():
    """It is a usual way to end, and the terminal is as before."""
    async with made_up_cluster("node-1") as (servers, _):
        with Terminal("top", "--plaintext", servers["node-1"].address) as terminal:
            await terminal.shows("node-1  serving")
            terminal.press("\x03")
            assert await terminal.ended() == 0
            assert terminal.settings_now() == terminal.settings
            assert "Traceback" not in terminal.written


async def test_without_a_terminal():
    """A table, whole lines however wide, and the exit status says whether all answer."""
    async with made_up_cluster("node-1", "node-2") as (servers, _):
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


async def test_json():
    """status prints one document, top one each time until it is told to stop."""
    async with made_up_cluster("node-1", "node-2") as (servers, _):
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


async def test_mistakes_are_lines():
    """And no tracebacks."""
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
