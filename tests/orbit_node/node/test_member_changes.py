"""The runbook's procedures on whole nodes under load, on virtual time and with the default lease.

A wrong address may do harm only once its member leads for longer than a lease, which is too slow for the processes of
``tests/docs/test_runbook.py``.
"""

import shutil
from collections import Counter
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count

import anyio
import pytest
from anyio import to_thread

from orbit_net._operations.etcd.member_list import number_of
from orbit_net._orbit_node.node.peer_probe import peer_statuses
from orbit_net.actors import Actor
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto import etcdserverpb as pb
from orbit_net.proto.etcdserverpb.services import ClusterStub, MaintenanceStub
from orbit_net.raft import DurableStorage
from orbit_net.testing import virtual_time
from support.etcd_server import free_ports
from support.firewall import Firewall, source

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.once,
    pytest.mark.slow,
    pytest.mark.posix("loopback must deliver synchronously"),
]

LEASE = 10
ACTORS = 7
COARSE_RAFT = {"tick": 0.25, "heartbeat_interval": 0.5, "election_timeout": [1.0, 2.0]}
"""Each tick costs real time."""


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
    """The running nodes by name. A node keeps the ``[peers]`` with which it was configured, also across restarts."""

    def __init__(self, folder, tasks, firewall):
        self.firewall = firewall
        self.ports = {}
        self.calling = anyio.Lock()
        """Held during each call, and during a documented pause."""
        self._folder = folder
        self._tasks = tasks
        self._unused = list(free_ports(8))
        self._configs = {}
        self._stops = {}
        self._callers = set()
        self._acknowledged = Counter()

    def address(self, name):
        return f"127.0.0.1:{self.ports[name]}"

    def configure(self, names, *, joins=False, alone=False):
        """Give nodes new addresses. Their old ones fall silent, as if the machines were switched off."""
        for name in names:
            if name in self.ports:
                self.firewall.block("abcdef", self.ports[name], "drop")
            self.ports[name] = self._unused.pop()
        peers = {name: self.address(name) for name in (names if alone else [*self, *names])}
        for name in names:
            node = {"name": name, "data": str(self._folder / name), "joins": joins}
            self._configs[name] = NodeConfig.load(
                environment={}, node=node, peers=peers, directory={"kind": "raft"}, raft=COARSE_RAFT
            )

    async def start(self, names):
        for name in names:
            await self._tasks.start(self._run, name)

    async def _run(self, name, task_status):
        source.set(name)
        stop, stopped = self._stops[name] = anyio.Event(), anyio.Event()
        node = self[name] = OrbitNode(self._configs[name])
        node.register(Stored)
        with suppress(Crash):
            async with node:
                task_status.started()
                await stop.wait()
                raise Crash
        stopped.set()

    async def kill(self, name):
        self._callers.discard(name)
        stop, stopped = self._stops.pop(name)
        stop.set()
        await stopped.wait()
        del self[name]

    async def stop(self, name):
        async with self.calling:
            self._callers.discard(name)
        await self[name].drain()
        await self.kill(name)

    def wipe(self, name):
        shutil.rmtree(self._folder / name)

    async def wait_ready(self):
        await eventually(lambda: not any(node._readiness.reasons() for node in self.values()))
        self._callers = set(self)

    # --- the operator's commands -----------------------------------------------------------------

    def _channel(self, without):
        return Channel(self.address(min(self._callers - {without})))

    async def add(self, name):
        async with self._channel(name) as channel:
            await ClusterStub(channel).member_add(pb.MemberAddRequest(peer_ur_ls=[f"http://{self.address(name)}"]))
        await self.wait_ready()

    async def join(self, name):
        self.configure(name, joins=True)
        await self.start(name)
        await self.add(name)

    async def update(self, name):
        request = pb.MemberUpdateRequest(id=number_of(NodeId(name)), peer_ur_ls=[f"http://{self.address(name)}"])
        async with self._channel(name) as channel:
            await ClusterStub(channel).member_update(request)

    async def remove(self, name):
        async with self.calling:
            self._callers.discard(name)
        async with self._channel(name) as channel:
            await ClusterStub(channel).member_remove(pb.MemberRemoveRequest(id=number_of(NodeId(name))))

    async def lead(self, name):
        async with self._channel(name) as channel:
            await MaintenanceStub(channel).move_leader(pb.MoveLeaderRequest(target_id=number_of(NodeId(name))))

    # --- load and checks -------------------------------------------------------------------------

    async def call(self, name, key):
        """Call an actor through a node. The result shows a write that was lost or doubled."""
        source.set(name)
        assert await self[name].actors.actor(Stored, key).add() == self._acknowledged[key] + 1
        self._acknowledged[key] += 1

    async def call_forever(self):
        for number in count():
            async with self.calling:
                callers = sorted(self._callers)
                await self.call(callers[number % len(callers)], number % ACTORS)
            await anyio.sleep(1)

    def leases(self):
        return {name: node._parts.directory.lease for name, node in self.items()}

    async def check_addresses(self):
        for name, node in self.items():
            async with Channel(self.address(name)) as channel:
                members = (await ClusterStub(channel).member_list(pb.MemberListRequest())).members
            assert {member.name for member in members} == set(self)
            for member in members:
                assert member.peer_ur_ls == member.client_ur_ls == [f"http://{self.address(member.name)}"]
                assert node._parts.members.addresses()[NodeId(member.name)] == self.address(member.name)


async def eventually(condition):
    with anyio.fail_after(300):
        while not condition():
            await anyio.sleep(0.5)


@pytest.fixture
def running(monkeypatch, tmp_path):
    async def inline(function, *args, **_):
        """Virtual time does not wait for a thread."""
        await anyio.lowlevel.checkpoint()
        return function(*args)

    monkeypatch.setattr(to_thread, "run_sync", inline)
    monkeypatch.setattr(DurableStorage, "blocking", False)

    @asynccontextmanager
    async def running():
        async with virtual_time(), anyio.create_task_group() as tasks:
            cluster = Cluster(tmp_path, tasks, Firewall(monkeypatch))
            cluster.configure("abc")
            await cluster.start("abc")
            await cluster.wait_ready()
            await cluster.lead("a")
            tasks.start_soon(cluster.call_forever)
            await anyio.sleep(ACTORS)
            yield cluster
            await cluster.calling.acquire()
            for key in range(ACTORS):
                await cluster.call(max(cluster), key)
            tasks.cancel_scope.cancel()

    return running


async def replace_a_dead_node_under_its_name(cluster):
    async with cluster.calling:  # its actors wait for its lease
        await cluster.kill("c")
        await anyio.sleep(LEASE)
    await cluster.remove("c")
    cluster.wipe("c")
    await cluster.join("c")


async def move_a_node_with_its_data(cluster):
    await cluster.stop("c")
    cluster.configure("c")
    await cluster.update("c")
    await cluster.start("c")


async def add_a_removed_leader_again(cluster):
    await cluster.remove("a")
    await eventually(lambda: "members add" in str(cluster["a"]._readiness.reasons()))
    await cluster.add("a")


async def add_a_removed_node_again_at_a_new_address(cluster):
    await cluster.remove("c")
    await cluster.stop("c")
    await cluster.join("c")


async def repair_an_unreachable_node(cluster):
    async with cluster.calling:  # calls to its actors fail until it has handed them over
        cluster.firewall.block("ab", cluster.ports["c"], "refuse")
        await eventually(lambda: cluster["c"]._parts.reach.withdrawn)
        cluster.firewall.heal()
        await cluster.wait_ready()


async def start_the_missing_voters(cluster):
    async with cluster.calling:  # no node can serve
        for name in "bc":
            await cluster.kill(name)
        await anyio.sleep(2 * LEASE)
        await cluster.start("bc")
        await cluster.wait_ready()


@pytest.mark.release
@pytest.mark.parametrize(
    ("anyio_backend", "procedure"),
    [
        ("asyncio", replace_a_dead_node_under_its_name),
        ("trio", replace_a_dead_node_under_its_name),
        ("asyncio", move_a_node_with_its_data),
        ("asyncio", add_a_removed_leader_again),
        ("asyncio", add_a_removed_node_again_at_a_new_address),
        ("asyncio", repair_an_unreachable_node),
        ("asyncio", start_the_missing_voters),
    ],
)
async def test_no_call_fails_while_each_voter_leads_and_each_node_restarts_after_a_procedure(running, procedure):
    async with running() as cluster:
        await procedure(cluster)
        await cluster.wait_ready()
        leases = cluster.leases()
        for name in sorted(cluster):
            await cluster.lead(name)
            await anyio.sleep(LEASE + 1)
            assert cluster.leases() == leases
        await cluster.check_addresses()
        for name in sorted(cluster):
            await cluster.stop(name)
            await cluster.start(name)
            await cluster.wait_ready()
        await cluster.check_addresses()


@pytest.mark.release
async def test_removed_node_is_added_again_by_a_leader_that_no_longer_has_its_address(running):
    async with running() as cluster:
        await cluster.join("d")
        await cluster.remove("d")
        await cluster.stop("a")
        await cluster.start("a")
        await eventually(lambda: not cluster["a"]._readiness.reasons())
        await cluster.lead("a")
        await cluster.add("d")
        assert NodeId("d") in cluster["a"].raft.get_cluster_nodes()


@pytest.mark.release
async def test_removed_node_keeps_its_lease_through_peers_that_have_all_moved(running):
    async with running() as cluster:
        for name in "bc":
            await cluster.stop(name)
            cluster.configure(name)
            await cluster.update(name)
            await cluster.start(name)
            await cluster.wait_ready()
        await cluster.lead("b")
        leases = cluster.leases()
        await cluster.remove("a")
        await anyio.sleep(2 * LEASE)
        assert cluster.leases() == leases


@pytest.mark.release
async def test_node_of_another_cluster_is_rejected_and_does_not_become_a_learner(running):
    async with running() as cluster:
        cluster.configure("d", alone=True)
        await cluster.start("d")
        await cluster["d"].wait_ready()
        with pytest.raises(RpcError, match=r"another cluster.*empty data folder"):
            await cluster.add("d")
        assert len(cluster["a"].raft.status().membership.members) == 3
        await cluster.kill("d")


@pytest.mark.release
async def test_address_of_another_member_is_accepted_with_a_warning(running, caplog):
    async with running() as cluster:
        await cluster.stop("c")
        await cluster.update("c")
        assert "same address" not in caplog.text
        cluster.ports["c"] = cluster.ports["b"]
        await cluster.update("c")
        assert f"the members b, c have the same address {cluster.address('b')}" in caplog.text


@pytest.mark.release
async def test_peer_keeps_its_own_address_of_a_member_until_the_agreed_one_works(running):
    async with running() as cluster:
        cluster.ports["c"] = cluster._unused.pop()
        await cluster["c"].server.listen(cluster.address("c"))
        cluster.firewall.block("b", cluster.ports["c"], "drop")
        await cluster.update("c")
        await anyio.sleep(LEASE)
        source.set("b")
        parts = cluster["b"]._parts
        assert (await peer_statuses(parts))[NodeId("c")].name == "ACTIVE"
        cluster.firewall.heal()
        await eventually(lambda: parts.members.addresses()[NodeId("c")] == cluster.address("c"))
