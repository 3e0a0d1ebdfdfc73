"""The trio snippet of docs/transports/embedded-node.md, as printed."""

import re
import subprocess
import sys
from pathlib import Path
from textwrap import indent

import pytest

from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("the node is stopped by a signal")]

PAGE = Path(__file__).parents[2] / "docs" / "transports" / "embedded-node.md"
PROGRAM = """
import signal, sys, trio
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue

async def application(node):
    await node.wait_ready()
    await ReplicatedKeyValue(node.raft).put("key", "value")
    signal.raise_signal(signal.SIGTERM)
    await trio.sleep_forever()

async def main():
    node = EmbeddedNode("a", {"a": sys.argv[1]}, data="data", state_machine=KeyValueStore())
SNIPPET
    print("stopped")

trio.run(main)
"""


def test_node_in_a_trio_nursery_stops_cleanly_on_sigterm(tmp_path):
    [snippet] = re.findall(
        r"^```py\n(async with node, trio\..*?)^```", PAGE.read_text("utf-8"), re.DOTALL | re.MULTILINE
    )
    [port] = free_ports(1)
    command = [sys.executable, "-c", PROGRAM.replace("SNIPPET", indent(snippet, "    ")), f"127.0.0.1:{port}"]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=HANG, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, "stopped\n", "")
