"""Whole nodes on virtual time, with the default lease and timeouts, behind a firewall that the test controls."""

from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial

import anyio
import pytest
from anyio import to_thread

from orbit_net._orbit_node.node.configuration.sections import MEMORY
from orbit_net.actors import Actor
from orbit_net.errors import OrbitError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.testing import virtual_time
from support.etcd_server import free_ports
from support.firewall import Firewall, source

__all__ = ["KEYS", "LEASE", "Stored", "Where", "running", "within"]

LEASE = 10
KEYS = range(12)
COARSE_RAFT = {"tick": 0.25, "heartbeat_interval": 0.5, "election_timeout": [1.0, 2.0]}
"""Each tick costs real time."""


class Where:
    """Returns its node, and records a second activation."""

    def __init__(self, cluster, name, reference):
        self._cluster, self._name, self._reference = cluster, name, reference

    async def on_activate(self):
        if self._cluster.hosts(self._reference) != [self._name]:
            self._cluster.doubled.append(self._reference)
        self._cluster.activations += 1

    async def get(self):
        return self._name


@dataclass
class Count:
    calls: int = 0


class Stored(Actor[Count]):
    async def add(self) -> int:
        self.state.calls += 1
        return self.state.calls


class Crash(Exception):
    pass


class Cluster(dict):
    """The running nodes by name. With the kind "etcd", the key space of the node "s" plays etcd."""

    def __init__(self, names, kind, tasks, firewall):
        self.firewall, self.tasks = firewall, tasks
        self.doubled, self.activations = [], 0
        self.is_durable, self.security = False, {}
        self.crashing, self.callers = set(), set()
        self.types, self.tags = {}, {}
        """By node: the name under which it registers ``Where``, and its tags."""
        self.directory, self.arguments = {}, {}
        """Further keys of ``[directory]``, and arguments of ``OrbitNode``."""
        self.outsiders = ""
        """With the kind "raft", the nodes that use the others' key space as their etcd."""
        self.private = {}
        """The addresses that voters behind NAT have for themselves."""
        self.ports = dict(zip(names + "s", free_ports(len(names) + 1), strict=True))
        self._names, self._kind, self._stops = names, kind, {}

    def address(self, name):
        return f"127.0.0.1:{self.ports[name]}"

    def _config(self, name, keys):
        node = {"name": name, "listen": self.address(name), "data": MEMORY, "tags": self.tags.get(name, {}), **keys}
        voters = [one for one in self._names if one not in self.outsiders]
        if self._kind == "static":
            return NodeConfig.load(environment={}, node=node, peers={one: self.address(one) for one in self._names})
        if name in self.outsiders:
            directory = {"kind": "etcd", "endpoints": [self.address(one) for one in voters]}
            return NodeConfig.load(environment={}, node=node, directory=directory)
        if name != "s" and self._kind == "etcd":
            directory = {"kind": "etcd", "endpoints": [self.address("s")], "prefix": "/application", **self.directory}
            return NodeConfig.load(environment={}, node=node, directory=directory, security=self.security)
        members = name if name == "s" else "".join(voters).replace("j", "") + "j" * (name == "j")  # "j" is never added
        peers = {one: self.address(one) for one in members}
        peers[name] = self.private.get(name, peers[name])
        return NodeConfig.load(environment={}, node=node, peers=peers, directory={"kind": "raft"}, raft=COARSE_RAFT)

    async def start(self, name, **keys):
        await self.tasks.start(self._run, name, keys)

    async def _run(self, name, keys, task_status):
        source.set(name)
        stop, stopped = self._stops[name] = anyio.Event(), anyio.Event()
        node = self[name] = OrbitNode(self._config(name, keys), **self.arguments)
        if name != "s" and name not in self.callers:
            node.register(Where, name=self.types.get(name), factory=partial(Where, self, name))
        if name != "s" and self.is_durable:
            node.register(Stored)
        with suppress(Crash):
            async with node:
                task_status.started()
                await stop.wait()
                if name in self.crashing:
                    raise Crash
        stopped.set()

    async def stop(self, name):
        """Stop a node without a drain."""
        stop, stopped = self._stops.pop(name)
        stop.set()
        await stopped.wait()
        del self[name]

    def block(self, name, how, sources=None):
        self.firewall.block(sources or self._names, self.ports[name], how)

    def hosts(self, reference):
        """Return the nodes that may run an actor's methods now."""
        found = {name: node._parts.actor_parts.local.activations.get(reference) for name, node in self.items()}
        return [name for name, activation in found.items() if activation is not None and not activation.is_lost()]

    def leader(self):
        return next(name for name, node in self.items() if node.raft is not None and node.raft.is_leader())

    def withdrawn(self):
        return {name for name, node in self.items() if node._parts.reach.withdrawn}

    def not_ready(self, name):
        return self[name]._readiness.reasons()

    async def call(self, name, keys=KEYS, timeout=None, of="Where"):
        """Call actors concurrently through a node, and return the set of their hosts, with None for a failure."""
        found = {}

        async def call(key):
            source.set(name)
            found[key] = None
            with suppress(OrbitError):
                found[key] = await self[name].actors.ref(of, key, timeout=timeout).invoke("get")

        async with anyio.create_task_group() as tasks:
            for key in keys:
                tasks.start_soon(call, key)
        return set(found.values())


async def within(seconds, condition):
    with anyio.fail_after(seconds):
        while not condition():
            await anyio.sleep(0.5)


@pytest.fixture
def running(monkeypatch):
    async def inline(function, *args, **_):
        """Virtual time does not wait for a thread."""
        await anyio.lowlevel.checkpoint()
        return function(*args)

    monkeypatch.setattr(to_thread, "run_sync", inline)

    @asynccontextmanager
    async def running(names, kind="etcd", *, later="", is_durable=False, security=None, prepare=None, **arguments):
        async with virtual_time(), anyio.create_task_group() as tasks:
            cluster = Cluster(names + later, kind, tasks, Firewall(monkeypatch))
            cluster.is_durable, cluster.security = is_durable, security or {}
            cluster.arguments = arguments
            if prepare is not None:
                prepare(cluster)
            for name in "s" * (kind == "etcd") + names:
                await cluster.start(name)
            await within(60, lambda: not any(map(cluster.not_ready, names)))
            await anyio.sleep(2)
            yield cluster
            assert cluster.doubled == []
            tasks.cancel_scope.cancel()

    return running
