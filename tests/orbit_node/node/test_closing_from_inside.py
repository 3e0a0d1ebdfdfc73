"""A node is drained or closed by one of its own actors, handlers or Raft event handlers."""

from contextlib import suppress

import anyio
import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._base.aio.backend import current_backend
from orbit_net._orbit_node.node.readiness import Stage
from orbit_net.actors import Actor, reentrant
from orbit_net.client import Channel, Stub
from orbit_net.errors import OrbitError
from orbit_net.model import NodeStatus
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest as Request
from orbit_net.raft import RaftEventHandler
from support.cluster import cluster, owned_by
from support.echo import Echo
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

PATH = "/test.Admin/Shutdown"


class Plan:
    action = None


class Admin:
    def __init__(self, reference):
        pass

    async def stop(self):
        with anyio.CancelScope(shield=True):
            await Plan.action()
        return "stopping"

    @reentrant
    async def stop_reentrant(self):
        return await self.stop()


class TypedAdmin(Actor):
    async def stop(self) -> str:
        await Plan.action()
        return "stopping"


def new_node(folder, services=(), **sections):
    own = {"name": "a", "listen": "127.0.0.1:0", "data": str(folder)}
    limits = {"actors": 10 * HANG, "calls": 10 * HANG}
    return OrbitNode(NodeConfig.load(environment={}, node=own, drain=limits, **sections), services)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("method", ["stop", "stop_reentrant"])
@pytest.mark.parametrize("caller", [0, 1], ids=["local", "remote"])
async def test_actor_that_drains_its_actor_node_responds(method, caller):
    async with cluster("a", "b", actor=Admin) as (nodes, _):
        Plan.action = nodes[0].drain
        [key] = owned_by(nodes[0], actor="Admin")
        assert await nodes[caller].ref(Admin, key).invoke(method) == "stopping"
        await until(lambda: nodes[0].status is NodeStatus.STOPPED)


@pytest.mark.parametrize("method", ["stop", "stop_reentrant"])
async def test_actor_can_close_its_actor_node(method):
    async with cluster("a", actor=Admin) as ([node], _):
        Plan.action = node.aclose
        with suppress(OrbitError):
            await node.ref(Admin, "k").invoke(method)
        await until(lambda: node.status is NodeStatus.STOPPED and not node.actors.active and not node._tasks._tasks)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("seconds", [0, 3])
async def test_task_that_outlives_its_turn_waits_for_the_whole_drain(seconds):
    seen, spawned = [], []

    async def drain():
        await node.drain()
        seen.append(node.status)

    async def spawn():
        spawned.append(current_backend().spawn(drain))
        await anyio.sleep(seconds)

    async with cluster("a", actor=Admin) as ([node], _):
        Plan.action = spawn
        await node.proxy(Admin, "k").stop()
        await until(lambda: seen)
    assert seen == [NodeStatus.STOPPED]


@pytest.mark.slow
@pytest.mark.parametrize("method", ["drain", "aclose"])
@pytest.mark.parametrize("actor", [Admin, TypedAdmin])
async def test_actor_can_end_the_run_of_its_node(method, actor, tmp_path):
    with anyio.fail_after(HANG):
        async with new_node(tmp_path) as node:
            node.register(actor)
            Plan.action = getattr(node, method)
            with suppress(*([OrbitError] if method == "aclose" else [])):
                assert await node.actors.proxy(actor, "k").stop() == "stopping"
            await node.run(signals=())
            assert node.stage is Stage.GONE


@pytest.mark.slow
@pytest.mark.parametrize("method", ["drain", "aclose"])
async def test_handler_can_end_the_run_of_its_node(method, tmp_path):
    class Shutdown(Echo):
        async def unary(self, request):
            await getattr(node, method)()
            return request

        def __mapping__(self):
            return {PATH: Handler(self._unary_unary(self.unary), Cardinality.UNARY_UNARY, Request, Request)}

    with anyio.fail_after(HANG):
        async with new_node(tmp_path, [Shutdown()]) as node, Channel(node.address) as channel:
            with suppress(*([OrbitError] if method == "aclose" else [])):
                assert await Stub(channel)._unary_unary(PATH, Request(service="a"), Request) == Request(service="a")
            await node.run(signals=())
            assert node.stage is Stage.GONE


@pytest.mark.slow
@pytest.mark.parametrize("method", ["drain", "aclose"])
async def test_raft_event_handler_can_end_the_run_of_its_node(method, tmp_path):
    opened = anyio.Event()

    class Closing(RaftEventHandler):
        async def on_leader_elected(self, leader, term):
            await opened.wait()
            await getattr(node, method)()

    with anyio.fail_after(HANG):
        node = new_node(
            tmp_path,
            directory={"kind": "raft"},
            raft={"election_timeout": ["50ms", "100ms"], "heartbeat_interval": "10ms"},
        )
        node.raft.events.add(Closing())
        async with node:
            opened.set()
            await node.run(signals=())
            assert node.stage is Stage.GONE
