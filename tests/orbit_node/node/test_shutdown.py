"""Whole nodes in one process: shutdown, slow actors, and removal from the cluster."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial

import anyio
import pytest

from orbit_net._orbit_node.keyspace.forwarding import KeyspaceRoute
from orbit_net._orbit_node.node import rebalancer
from orbit_net._tools.cli.cluster.node_screen import _facts
from orbit_net.actors import Actor, stored_as
from orbit_net.client import Channel
from orbit_net.errors import ConnectionLost
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest, RangeRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from support.etcd_server import free_ports
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


class Counter:
    """Saves only in on_deactivate: to the key space if the node has one."""

    def __init__(self, nodes, node, reference):
        self._nodes, self._node, self._key = nodes, node, f"/count/{reference.key}".encode()

    async def on_activate(self):
        self._count = self._nodes.saved.get(self._key, 0)
        if self._node.raft is not None:
            async with Channel(self._node.address) as channel:
                found = (await KvStub(channel).range(RangeRequest(key=self._key))).kvs
            self._count = int(found[0].value) if found else 0

    async def on_deactivate(self):
        if self._node.raft is not None:
            async with Channel(self._node.address) as channel:
                await KvStub(channel).put(PutRequest(key=self._key, value=b"%d" % self._count))
        self._nodes.saved[self._key] = self._count

    async def add(self, wait=False):
        if wait:
            self._nodes.waiting.set()
            await self._nodes.gate.wait()
        self._count += 1
        return f"{self._node.node_id.key}{self._count}"


class Nodes(dict):
    durable = ()

    def __init__(self, names, stack, folder, sections):
        self.saved, self.waiting, self.gate = {}, anyio.Event(), anyio.Event()
        self._peers = {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}
        self._stack, self._folder, self._sections = stack, folder, sections

    async def start(self, name):
        own = {"name": name, "data": str(self._folder / name)}
        node = self[name] = OrbitNode(NodeConfig.load(environment={}, node=own, peers=self._peers, **self._sections))
        node.register(Counter, factory=partial(Counter, self, node))
        for actor in self.durable:
            node.register(actor)
        self._stack.push_async_callback(node.aclose)
        await node.open()

    async def stop(self, name):
        await self[name].drain()
        await self[name].aclose()

    async def add(self, key, *, wait=False):
        return await self["a"].actors.proxy(Counter, key).add(wait)

    async def keys_on(self, name):
        """Add 1 to twelve counters; return the keys of those on a node."""
        return [key for key in range(12) if await self.add(key) == f"{name}1"]

    async def report(self, name):
        async with Channel(self[name].address) as channel:
            return await OperatorServiceStub(channel).get_report(GetReportRequest())


RAFT = {
    "directory": {"kind": "raft", "lease": 30},
    "raft": {"election_timeout": ["500ms", "1s"], "heartbeat_interval": "100ms"},
}


@asynccontextmanager
async def running(names, folder, **sections):
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            nodes = Nodes(names, stack, folder, sections)
            for name in names:
                await nodes.start(name)
            for node in nodes.values():
                await node.wait_ready()
            yield nodes


async def eventually(condition):
    while not condition():
        await anyio.sleep(0.02)


@pytest.mark.release
async def test_nodes_stopping_together_keep_quorum_until_all_actors_have_saved(tmp_path):
    async with running("abc", tmp_path, **RAFT) as nodes:
        slow, *_ = await nodes.keys_on("a")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(partial(nodes.add, slow, wait=True))
            await nodes.waiting.wait()
            for name in nodes:
                tasks.start_soon(nodes.stop, name)
            await eventually(lambda: all(nodes[name].actors.status.name == "STOPPED" for name in "bc"))
            with anyio.move_on_after(2):  # they would be gone by then if they did not wait
                await eventually(lambda: nodes["b"].stage.name == nodes["c"].stage.name == "GONE")
            nodes.gate.set()
        assert sorted(nodes.saved.values()) == [1] * 11 + [2]


@pytest.mark.parametrize("finishes", [True, False])
async def test_slow_method_during_a_drain_delays_only_its_own_actor(tmp_path, caplog, finishes):
    async with running("ab", tmp_path, drain={"actors": 0.1, "calls": HANG if finishes else 4}) as nodes:
        slow, other, *_ = await nodes.keys_on("b")

        async def call():
            if finishes:
                assert await nodes.add(slow, wait=True) == "b2"
            else:
                with pytest.raises(ConnectionLost, match="its node is shutting down"):
                    await nodes.add(slow, wait=True)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(call)
            await nodes.waiting.wait()
            tasks.start_soon(nodes.stop, "b")
            await eventually(lambda: "step 'actors' timed out" in caplog.text)
            assert await nodes.add(other) == "a2"
            if finishes:
                nodes.gate.set()
        assert await nodes.add(other) == "a3"
        assert await nodes.add(slow) == ("a3" if finishes else "a2")


async def test_node_status_lists_a_long_running_actor_method(tmp_path):
    async with running("a", tmp_path, actors={"slow_turn": 0.01}) as nodes, anyio.create_task_group() as tasks:
        tasks.start_soon(partial(nodes.add, "stuck", wait=True))
        await eventually(nodes["a"].actors.actors.slow_turns)
        assert dict(_facts(await nodes.report("a")))["slow turn"].text.startswith("Counter/stuck.add has been running")
        nodes.gate.set()


@pytest.mark.release
@pytest.mark.parametrize("while_down", [False, True])
async def test_removed_member_takes_no_actors_until_it_is_added_again(tmp_path, caplog, while_down):
    async with running("abc", tmp_path, **RAFT) as nodes:
        removed, address = nodes["c"].node_id, nodes["c"].address
        if nodes["a"].raft.get_leader() != nodes["a"].node_id:
            await nodes[nodes["a"].raft.get_leader().key].raft.transfer_leadership(nodes["a"].node_id)
            await eventually(nodes["a"].raft.is_leader)
        if while_down:
            await nodes.stop("c")
        await nodes["a"].raft.remove_node(removed)
        if while_down:
            await eventually(lambda: str(removed) not in nodes["a"].raft.status().matches)
            await nodes.start("c")

        def active():
            return {info.id.key for info in nodes["a"].directory.nodes if info.status.name == "ACTIVE"}

        await eventually(
            lambda: (
                "c is not a member of the Raft cluster: the node was removed" in caplog.text and active() == {"a", "b"}
            )
        )
        assert "the node was removed from the cluster" in (await nodes.report("c")).not_ready[0]
        assert await nodes.keys_on("c") == []
        await nodes["a"].raft.add_node(removed, address)
        await nodes["c"].wait_ready()
        await eventually(lambda: "c" in active())
        assert "c1" in [await nodes.add(key) for key in range(12, 30)]


@pytest.mark.release
async def test_draining_follower_applies_and_answers_a_write_that_it_forwards(tmp_path, monkeypatch):
    async def propose_late(route, request, there, propose=KeyspaceRoute.propose):
        if getattr(request, "key", None) == b"late":
            nodes.waiting.set()
            await eventually(lambda: follower.server._draining)
        return await propose(route, request, there)

    monkeypatch.setattr(KeyspaceRoute, "propose", propose_late)
    async with running("abc", tmp_path, **RAFT) as nodes:
        follower = next(node for node in nodes.values() if not node.raft.is_leader())

        async def drain():
            await nodes.waiting.wait()
            await follower.server.drain(10 * HANG)

        async with Channel(follower.address) as channel, anyio.create_task_group() as tasks:
            tasks.start_soon(drain)
            assert (await KvStub(channel).put(PutRequest(key=b"late"))).header.revision


@dataclass
class Count:
    calls: int = 0


class Stored(Actor[Count]):
    async def add(self, keeps: str = "") -> int:
        if keeps == "memory":
            self.cache = {}
        elif keeps == "timer":
            self.set_timer("tick", self.add, after=10 * HANG)
        self.state.calls += 1
        return self.state.calls


@pytest.mark.release
async def test_returning_node_gets_back_the_busy_actors_that_lose_nothing_by_moving(tmp_path, monkeypatch):
    monkeypatch.setattr(Nodes, "durable", [Stored])
    monkeypatch.setattr(rebalancer, "_INTERVAL", 0.1)
    rounds = 0

    async def add_to_all(**keeps):
        nonlocal rounds
        rounds += 1
        for key in map(str, range(24)):
            assert await nodes["a"].actors.proxy(Stored, key).add(keeps.get(key, "")) == rounds
        return {one.key.key for one in nodes["c"].actors.actors.active}

    async with running("abc", tmp_path, **RAFT) as nodes:
        await eventually(lambda: all(len(node.directory.nodes) == 3 for node in nodes.values()))
        first, second, *movable = sorted(await add_to_all(), key=int)
        await nodes.stop("c")
        await add_to_all(**{first: "memory", second: "timer"})
        await nodes.start("c")
        while not await add_to_all() >= set(movable):
            pass
        assert await add_to_all() == set(movable) != set()


class Versioned(Stored):
    pass


@stored_as("Versioned")
class Upgraded(Stored):
    schema_version = 2
    upgrade_steps = {1: dict}  # noqa: RUF012 - a ClassVar of Actor


@pytest.mark.release
async def test_returning_node_gets_no_actors_of_a_class_whose_schema_differs(tmp_path, monkeypatch):
    monkeypatch.setattr(Nodes, "durable", [Versioned, Stored])
    monkeypatch.setattr(rebalancer, "_INTERVAL", 0.1)

    async def add_to_all(kind):
        for key in range(12):
            await nodes["a"].actors.proxy(kind, key).add()
        return {one for one in nodes["c"].actors.actors.active if one.addressable_type == kind.__name__}

    async with running("abc", tmp_path, **RAFT) as nodes:
        await eventually(lambda: all(len(node.directory.nodes) == 3 for node in nodes.values()))
        assert await add_to_all(Versioned)
        share = await add_to_all(Stored)
        await nodes.stop("c")
        for kind in Nodes.durable:  # actors move in the order of their activation
            await add_to_all(kind)
        nodes.durable = [Upgraded, Stored]
        await nodes.start("c")
        while await add_to_all(Stored) != share:
            pass
        assert not await add_to_all(Versioned)
