"""Nodes that drain: their last responses, and how clients find them again."""

from contextlib import asynccontextmanager
from itertools import count

import anyio
import pytest

from orbit_net.actors import ActorNode, LinkSettings
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import AddressableNotFound
from orbit_net.model import Invocation, NodeCapabilities, NodeId, NodeInfo, NodeStatus
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.server import Server, ServerStream
from orbit_net.testing import MemoryNetwork, virtual_time
from support.cluster import FAST, Ledger, cluster, owned_by
from support.settle import turns, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

INFOS = [NodeInfo(NodeId(name), name, 1, NodeCapabilities(("Ledger",))) for name in ("n1", "n2", "n3")]


class Members:
    """The nodes of a list, each of which can leave and begin anew; their client is not on it."""

    def __init__(self, tasks, wires):
        self._tasks = tasks
        self._wires = wires
        self._leaving = {}

    async def start(self, info):
        """Begin a life of a node, with a directory that knows nothing of earlier ones."""
        await self._tasks.start(self._live, info)

    async def _live(self, info, *, task_status):
        leave, left = self._leaving[info.id] = anyio.Event(), anyio.Event()
        node = ActorNode(
            info.id, StaticNodeResolver(INFOS, local=info.id), settings=FAST, connector=self._wires.connect
        )
        node.register(Ledger)
        async with Server([node.service]) as server, node:
            self._wires.serve(info.target, server.serve_stream)
            task_status.started()
            await leave.wait()
            await node.drain()
            await server.drain(HANG)  # it ends with its calls, however busy the machine is
        left.set()

    async def end(self, info):
        """Have a node leave, with nothing lost."""
        leave, left = self._leaving[info.id]
        leave.set()
        await left.wait()


@asynccontextmanager
async def members():
    """Give the nodes, and the way to them."""
    Ledger.log, Ledger.gates = {}, {}
    with anyio.fail_after(HANG):
        async with anyio.create_task_group() as tasks:
            wires = MemoryNetwork(tasks)
            nodes = Members(tasks, wires)
            for info in INFOS:
                await nodes.start(info)
            yield nodes, wires
            for info in INFOS:
                await nodes.end(info)
            await wires.close()


def active(directory):
    """Return who is taken to be there."""
    return [info.id.key for info in directory.nodes if info.status is NodeStatus.ACTIVE]


@pytest.mark.slow
async def test_rolling_restart_loses_no_actor_call():
    done, over = [0] * 8, anyio.Event()
    async with members() as (nodes, wires):
        directory = StaticNodeResolver(INFOS)

        async def call(client, number):
            for turn in count():
                if over.is_set():
                    return
                await client.ref("Ledger", f"{number}-{turn % 5}").invoke("add", 1)
                done[number] += 1

        async with ActorNode(NodeId("c1"), directory, settings=FAST, connector=wires.connect) as client:
            async with anyio.create_task_group() as callers:
                for number in range(len(done)):
                    callers.start_soon(call, client, number)
                for info in INFOS:
                    before = list(done)
                    await until(lambda before=before: all(now > then for now, then in zip(done, before, strict=True)))
                    await nodes.end(info)
                    await nodes.start(info)
                over.set()
            await until(lambda: active(directory) == ["n1", "n2", "n3"])
    assert sum(map(len, Ledger.log.values())) == sum(done)


@pytest.mark.slow
async def test_call_made_while_all_nodes_are_down_waits_for_one_to_return():
    async with members() as (nodes, wires):
        directory, sums = StaticNodeResolver(INFOS), []
        async with ActorNode(NodeId("c1"), directory, settings=FAST, connector=wires.connect) as client:
            for info in INFOS:
                directory.node_status(info.id, NodeStatus.DRAINING)
                await nodes.end(info)

            async def call():
                sums.append(await client.ref("Ledger", 1).invoke("add", 1))

            async with anyio.create_task_group() as tasks:
                tasks.start_soon(call)
                with pytest.raises(AddressableNotFound):
                    await client.ref("Ghost", 1).invoke("boo")
                assert (sums, active(directory)) == ([], [])
                for info in INFOS:
                    await nodes.start(info)
            assert sums == [1]


@pytest.mark.slow
async def test_reopened_node_clears_stale_node_statuses_from_a_reused_actor_directory():
    async with members() as (_, wires):
        directory = StaticNodeResolver([*INFOS, NodeInfo(NodeId("c1"), "c1", 1)], local=NodeId("c1"))
        async with ActorNode(NodeId("c1"), directory, settings=FAST, connector=wires.connect) as client:
            await client.drain()
        directory.node_status(INFOS[0].id, NodeStatus.STOPPED)
        assert active(directory) == ["n2", "n3"]
        async with ActorNode(NodeId("c1"), directory, settings=FAST, connector=wires.connect):
            await until(lambda: active(directory) == ["n1", "n2", "n3", "c1"])


async def test_node_that_denies_the_status_probe_still_counts_as_active():
    def authorize(what):
        return None if isinstance(what, Invocation) else "that is nobody's business"

    security = ClusterSecurity(secret=ClusterSecret("a secret of sixteen bytes"), authorize=authorize)
    async with cluster("n1", "c1", security=security) as ([first, client], _):
        client.directory.node_status(first.node_id, NodeStatus.STOPPED)
        assert active(client.directory) == ["c1"]
        assert await client.ref("Ledger", 1).invoke("add", 1) == 1
        assert active(client.directory) == ["n1", "c1"]


@pytest.mark.slow
async def test_departed_node_is_probed_at_maximum_backoff_until_removed():
    settings, seconds = LinkSettings(), 300
    async with virtual_time(), cluster("n1", "c1", settings=settings, hang=10_000) as ([first, client], wires):
        await first.drain()
        wires.down.add("n1:1")
        asked = wires.connects.count("n1:1")
        await anyio.sleep(seconds)
        most = seconds / settings.backoff.maximum
        assert most / 2 < wires.connects.count("n1:1") - asked < 2 * most
        client.directory.remove(first.node_id)
        asked = wires.connects.count("n1:1")
        await anyio.sleep(seconds)
        assert wires.connects.count("n1:1") - asked <= 1


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("delay", [0, 10, 40])
async def test_invocation_forwarded_back_to_a_draining_node_runs_once_without_delay(delay):
    """n3 believes that n2 is down, so it forwards to n1, n1 to n2, and n2 to n3."""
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
async def test_drain_does_not_wait_for_a_cancelled_forwarded_call():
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


@pytest.mark.slow(all_loops=True)
async def test_drain_does_not_wait_for_a_stream_that_closed_before_its_headers(monkeypatch):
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
