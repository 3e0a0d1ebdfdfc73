"""A process that is killed at any sync of its start then starts normally, with its data."""

import json
import os
import signal
import sys
from itertools import count
from pathlib import Path

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

from orbit_net.raft import ReplicatedKeyValue
from support.dying_node import node_of
from support.embedded_nodes import ANN, change, peers_named

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")]


@pytest.fixture
async def is_killed():
    """Return a function that starts the node b in a process, and returns whether that reached the fatal sync."""
    command = [sys.executable, "-m", "support.dying_node"]
    async with await anyio.open_process(command, cwd=Path(__file__).parents[1], stderr=None) as program:
        output = BufferedByteReceiveStream(program.stdout)

        async def start(peers, root, fatal):
            await program.stdin.send(json.dumps([peers, str(root), fatal]).encode() + b"\n")
            code = int(await output.receive_until(b"\n", 100))
            assert code in (0, -signal.SIGKILL)
            return code != 0

        yield start
        await program.stdin.aclose()
        await program.wait()


async def check_and_write(peers, root, writes):
    """Start b, check that it has the earlier ``writes``, and add one."""
    async with node_of("b", peers, root) as b:
        await b.wait_ready()
        values = ReplicatedKeyValue(b.raft)
        assert await values.get("writes") == (writes or None)
        await values.put("writes", writes + 1)
        await change(b, ANN, by=1)
        assert await b.transactions.coordinator.snapshot([ANN]) == {ANN: 101 + writes}


async def test_node_that_is_killed_at_any_sync_of_its_first_start_starts_again(tmp_path, is_killed):
    async def kill_and_restart(fatal, *, task_status):
        peers, root = peers_named("a", "b"), tmp_path / str(fatal)
        async with node_of("a", peers, root):
            task_status.started(await is_killed(peers, root, fatal))
            await check_and_write(peers, root, 0)

    async with anyio.create_task_group() as tasks:  # the restarts overlap, since most wait for an election
        for fatal in count():
            if not await tasks.start(kill_and_restart, fatal):
                break
    assert fatal > 15


async def test_node_that_is_killed_at_any_sync_of_a_later_start_keeps_its_data(tmp_path, is_killed):
    peers = peers_named("a", "b", "c")
    async with node_of("a", peers, tmp_path), node_of("c", peers, tmp_path):
        for fatal in count():
            await check_and_write(peers, tmp_path, fatal)
            if not await is_killed(peers, tmp_path, fatal):
                break
    assert fatal > 4
