"""The Raft messages that a durable call costs, with each kind of cluster security."""

from contextlib import AsyncExitStack
from dataclasses import dataclass

import anyio
import pytest

from orbit_net._transports.raft.core.raft import RaftCore
from orbit_net._transports.raft.running.driver import Driver
from orbit_net.actors import Actor
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from support.certificates import HOSTS, Site
from support.etcd_server import free_ports
from support.raftmembers import stand
from support.settle import until
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.release]


@dataclass
class Count:
    value: int = 0


class Counter(Actor[Count]):
    async def add(self) -> int:
        self.state.value += 1
        return self.state.value


def security_sections(kind, folder):
    """Return the ``security`` argument of each node's configuration."""
    if kind == "none":
        return {name: {} for name in "abc"}
    if kind == "secret":
        return {name: {"security": {"secrets": ["only for this example"]}} for name in "abc"}
    site, sections = Site(folder), {}
    for name in "abc":
        files = site.authority.issue(name, hosts=[*HOSTS, name]).write(folder, name)
        paths = {key: str(path) for key, path in {**files, "ca": site.ca}.items()}
        sections[name] = {"security": {"client_verification": "required", **paths}}
    return sections


@pytest.mark.parametrize("security", ["none", "secret", "certificates"])
async def test_durable_call_from_a_follower_costs_four_raft_messages(monkeypatch, tmp_path, security):
    peers = {name: f"127.0.0.1:{port}" for name, port in zip("abc", free_ports(3), strict=True)}
    with anyio.fail_after(HANG) as running:
        async with AsyncExitStack() as stack:
            nodes = {}
            for name, section in security_sections(security, tmp_path).items():
                config = NodeConfig.load(
                    environment={},
                    node={"name": name, "data": ":memory:"},
                    peers=peers,
                    directory={"kind": "raft", "lease": 60},
                    raft={"election_timeout": [100, 200]},
                    **section,
                )
                nodes[name] = await stack.enter_async_context(OrbitNode(config))
            leader, follower = nodes["a"].raft, nodes["b"]
            follower.register(Counter)
            stand(leader)
            await until(lambda: follower.raft.get_leader() == NodeId("a"))
            counter = follower.actors.actor(Counter, "x")
            await counter.add()
            await until(lambda: len(follower.directory.nodes) == 3)

            messages, receive = [], Driver.receive
            monkeypatch.setattr(RaftCore, "tick", lambda *_: None)  # no heartbeats, and no late commit index
            monkeypatch.setattr(Driver, "receive", lambda self, one: (messages.append(one), receive(self, one)))
            counts = []
            for _ in range(9):
                messages.clear()
                await counter.add()
                await until(lambda: set(leader.status().matches.values()) == {leader.status().last_index})
                counts.append(len(messages))
            assert sorted(counts)[len(counts) // 2] == 4  # the median, because the nodes also poll for reminders
            running.cancel()  # a drain would wait for the majority that it ends
