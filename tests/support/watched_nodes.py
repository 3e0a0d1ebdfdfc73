"""Three nodes of either kind in this process, with a clock each, and reminders that fail."""

import time
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import dataclass

import anyio

from orbit_net._actors.classes.records.reminders import Reminder
from orbit_net._operations import checks
from orbit_net.actors import Actor
from orbit_net.errors import InvocationFailed
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from support.embedded_nodes import peers_named
from support.metric_values import counted
from support.settle import until
from support.timeouts import HANG

_own_name = ContextVar("the node whose task is running", default="")


@dataclass
class Letter:
    text: str = ""


class Mailer(Actor[Letter]):
    async def write(self, text: str) -> None:
        self.state.text = text

    async def discard(self) -> None:
        self.delete_state()

    async def send(self, name: str, after: float = 0) -> None:
        self.set_reminder(name, self._send, after=after)

    async def cancel(self, name: str) -> None:
        self.cancel_reminder(name)

    async def _send(self) -> None:
        raise InvocationFailed("no such address")


class WatchedNodes:
    """The running nodes by name. ``ahead`` has the seconds by which a node's clock is wrong."""

    def __init__(self, kind, root):
        self.is_embedded = kind == "EmbeddedNode"
        self.peers = peers_named(*"abc")
        self.nodes = {}
        self.ahead = {}
        self._root = root
        self._stops = {name: anyio.Event() for name in self.peers}

    def _build(self, name):
        if self.is_embedded:
            return EmbeddedNode(name, self.peers, data=self._root / name, actors=[Mailer])
        settings = {"name": name, "data": str(self._root / name)}
        directory = {"kind": "raft", "lease": 3}
        node = OrbitNode(NodeConfig.load(node=settings, peers=self.peers, directory=directory, environment={}))
        node.register(Mailer)
        return node

    async def run(self, name, *, task_status):
        _own_name.set(name)
        async with self._build(name) as self.nodes[name]:
            task_status.started()
            await self._stops[name].wait()
        del self.nodes[name]

    async def stop(self, *names):
        for name in names:
            self._stops[name].set()
        await until(lambda: self.nodes.keys().isdisjoint(names))

    def mailer(self, key):
        node = self.nodes["a"]
        return (node if self.is_embedded else node.actors).actor(Mailer, key)

    def leader(self):
        return next(name for name, node in self.nodes.items() if node.raft.is_leader())

    def followers(self):
        return sorted(self.nodes.keys() - {self.leader()})


@asynccontextmanager
async def watched_nodes(kind, root, monkeypatch):
    """Yield ready :class:`WatchedNodes`. They check often, and retry a failed reminder once at once."""
    nodes, real_time = WatchedNodes(kind, root), time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real_time() + nodes.ahead.get(_own_name.get(), 0) * 10**9)
    monkeypatch.setattr(Reminder, "backoff", lambda reminder: 300.0 if reminder.failures else 0.0)
    monkeypatch.setattr(checks, "_INTERVAL", 0.05)
    monkeypatch.setattr(checks, "_SURVEY_INTERVAL", 0.05)
    monkeypatch.setattr(checks, "_REST", 0.0)
    monkeypatch.setattr(checks, "_WAIT", HANG)
    async with anyio.create_task_group() as tasks:
        for name in nodes.peers:
            await tasks.start(nodes.run, name)
        for node in nodes.nodes.values():
            await node.wait_ready()
        yield nodes
        await nodes.stop(*nodes.nodes)


def by_node(metrics, name):
    """Return a gauge's value for each node, by its short name."""
    return {labels[0].removeprefix("default:"): value for labels, value in counted(metrics, name).items()}
