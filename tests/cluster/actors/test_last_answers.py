"""A node that leaves owes answers, and none of them waits for what lies unread in its streams."""

import anyio
import pytest

from orbit_net.model import NodeStatus
from orbit_net.server import ServerStream
from orbit_net.testing import virtual_time
from support.cluster import Ledger, cluster, owned_by
from support.settle import turns, until

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize("delay", [0, 10, 40])
async def test_an_invocation_that_comes_round_again(delay):
    """n3 has not heard that n2 is back, and does not tell it that it leaves: it sends to n1, that to n2, that to n3."""
    async with virtual_time(), cluster("n1", "n2", "n3") as ((n1, n2, n3), _):
        keys = owned_by(n3, count=8)
        await n2.ref("Ledger", keys[0]).invoke("read")
        n3.directory.node_status(n2.node_id, NodeStatus.STOPPED)
        n1.directory.node_status(n3.node_id, NodeStatus.DRAINING)
        began = anyio.current_time()
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(n3.drain)
            await turns(delay)
            for key in keys:
                tasks.start_soon(n2.ref("Ledger", key).invoke, "add", 1)
        assert anyio.current_time() - began < 1
        assert [len(runs) for runs in Ledger.log.values()] == [1] * len(keys)


@pytest.mark.slow
async def test_a_caller_who_gives_up_is_not_waited_for():
    """That he does is said in the stream, after the node has begun to leave."""
    async with virtual_time(), cluster("n1", "n2", "c1") as ((n1, n2, c1), _):
        Ledger.gates["slow"] = anyio.Event()
        async with anyio.create_task_group() as leaving:
            async with anyio.create_task_group() as callers:
                callers.start_soon(c1.ref("Ledger", *owned_by(n2), via=[n1.node_id]).invoke, "wait", "slow")
                await until(lambda: Ledger.log)
                leaving.start_soon(n1.drain)
                await anyio.sleep(1)
                assert n1.status is NodeStatus.DRAINING
                callers.cancel_scope.cancel()
            await anyio.sleep(1)
            Ledger.gates["slow"].set()
            assert n1.status is NodeStatus.STOPPED


async def test_a_stream_that_ends_before_its_headers(monkeypatch):
    """It has never been served, and is not waited for."""
    send = ServerStream.send_initial_metadata

    async def cut_first(stream, **options):
        monkeypatch.undo()
        await wires.cut()
        await anyio.sleep(1)
        await send(stream, **options)

    async with virtual_time(), cluster("n1", "c1") as ((n1, c1), wires):
        monkeypatch.setattr(ServerStream, "send_initial_metadata", cut_first)
        assert await c1.ref("Ledger", 1).invoke("add", 1) == 1
        with anyio.fail_after(5):
            await n1.drain()
