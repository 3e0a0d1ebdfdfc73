"""A forwarding member under the leader of a release that has no forwarding."""

import os
import sys
from dataclasses import replace

import anyio
import pytest
from anyio.streams.buffered import BufferedByteReceiveStream

from orbit_net.errors import NotLeader
from orbit_net.model import NodeId
from support.raftmembers import CONFIG, running
from support.releases import COMMITS, ROOT, check_out
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

LEADER = """
import sys
import anyio
from orbit_net.model import NodeId
from support.raftmembers import running

async def main():
    async with running("a") as cluster:
        leader = await cluster.leader()
        await leader.consensus.add_node(NodeId("b"), sys.argv[1])
        print(leader.address, flush=True)
        await anyio.to_thread.run_sync(sys.stdin.readline)
        await leader.kv.put("old", 1)
        await anyio.to_thread.run_sync(sys.stdin.read)

anyio.run(main)
"""


async def test_leader_of_0_8_0_gives_not_leader_with_the_reason_and_keeps_replicating(tmp_path):
    tree = check_out(COMMITS["0.8.0"], tmp_path)
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(tree), str(ROOT / "tests")])}
    async with running("") as cluster:
        node = await cluster.start("b", config=replace(CONFIG, forward=True))
        command = [sys.executable, "-c", LEADER, node.address]
        async with await anyio.open_process(command, cwd=tree, env=environment, stderr=None) as leader:
            address = await BufferedByteReceiveStream(leader.stdout).receive_until(b"\n", 100)
            node.transport.update_node_address(NodeId("a"), address.decode().strip())
            for call in (node.kv.put("new", 1), node.kv.get("new")):
                with pytest.raises(NotLeader, match="earlier release") as caught:
                    await call
                assert caught.value.leader_id == NodeId("a")
            await leader.stdin.send(b"\n")
            await until(lambda: node.store.values == {"old": 1})
