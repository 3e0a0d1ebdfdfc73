"""A node is ready only once it has caught up with Raft, and a drain that costs the quorum warns."""

from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from orbit_net._orbit_node.node.features.raft_probe import CatchUp, LeaderLog
from orbit_net._orbit_node.node.peer_probe import get_progress
from orbit_net._transports.raft.node import Position
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.health import ServingStatus
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.proto.orbit.node import DrainRequest, GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from orbit_net.raft import AppendEntriesRequest, InstallSnapshot
from orbit_net.security import ClusterSecret, ClusterSecurity
from support.etcd_server import free_ports
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


class Follower:
    """Follows, ``lag`` seconds late, a leader that commits 100 entries a second."""

    def __init__(self, lag, **fields):
        self.lag, self.fields, self.responds = lag, {"has_leader": True, "is_admitted": True, **fields}, True
        self.changes, self._start = [], anyio.current_time()
        self.catch_up = CatchUp(lambda: Position(self._index(self.lag), **self.fields), self._leader_log)

    def _index(self, ago):
        return 10_000 + round(100 * (anyio.current_time() - self._start - ago))

    async def _leader_log(self):
        return LeaderLog(self._index(0), self._index(0)) if self.responds else None


@asynccontextmanager
async def following(lag, **fields):
    follower = Follower(lag, **fields)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(follower.catch_up.run, lambda: follower.changes.append(follower.catch_up.is_done))
        yield follower
        tasks.cancel_scope.cancel()


@pytest.mark.slow(all_loops=True)
async def test_follower_that_only_reaches_old_indexes_of_the_leader_has_not_caught_up(virtual_time):
    async with following(lag=3) as follower:
        await anyio.sleep(1)
        assert "200 entries behind the leader (applied 9800 of 10000)" in follower.catch_up.reason()
        await anyio.sleep(6)
        assert follower.changes == []
        follower.lag = 1
        await anyio.sleep(2)
        assert (follower.changes, follower.catch_up.reason()) == ([True], None)


async def test_follower_stays_caught_up_under_load_and_without_a_leader_but_not_far_behind(virtual_time):
    async with following(lag=0) as follower:
        await anyio.sleep(1)
        follower.lag = 9
        await anyio.sleep(60)
        follower.lag, follower.responds = 90, False
        await anyio.sleep(60)
        assert follower.changes == [True]
        follower.responds = True
        await anyio.sleep(10)
        assert follower.changes == [True, False]
        follower.lag = 0
        await anyio.sleep(1)
        assert follower.changes == [True, False, True]


async def test_follower_with_the_whole_log_waits_until_its_vote_counts(virtual_time):
    async with following(lag=0, is_admitted=False) as follower:
        await anyio.sleep(3)
        assert "its vote does not count yet" in follower.catch_up.reason()
        follower.fields["is_admitted"] = True
        await anyio.sleep(0.1)
        assert follower.catch_up.is_done


async def test_reset_follower_is_behind_until_the_leader_responds(virtual_time):
    async with following(lag=0) as follower:
        await anyio.sleep(1)
        follower.responds = False
        follower.catch_up.reset()
        await anyio.sleep(1)
        assert "waiting for the leader" in follower.catch_up.reason()
        follower.responds = True
        await anyio.sleep(0.5)
        assert follower.catch_up.is_done


async def test_cluster_that_can_never_commit_has_nothing_to_catch_up_with(virtual_time):
    async with following(lag=90, is_admitted=False, can_commit=False) as follower:
        await anyio.sleep(0.1)
        assert follower.catch_up.is_done


class Nodes(dict):
    """Whole nodes. The ``starved`` one receives heartbeats, but entries and snapshots only after :meth:`feed`."""

    def __init__(self, stack, folder, raft, options):
        self.peers = {name: f"127.0.0.1:{port}" for name, port in zip("abcd", free_ports(4), strict=True)}
        self.starved, self._held = None, []
        self._stack, self._folder, self._options = stack, folder, options
        self._raft = {"election_timeout": ["300ms", "600ms"], "heartbeat_interval": "50ms", **raft}

    async def start(self, name, *, data=None):
        joins = name == "d"
        config = NodeConfig.load(
            environment={},
            node={"name": name, "data": str(self._folder / (data or name)), "joins": joins, "raft": True},
            peers={peer: address for peer, address in self.peers.items() if joins or peer != "d"},
            raft=self._raft,
        )
        node = self[name] = OrbitNode(replace(config, **self._options))
        self._stack.push_async_callback(node.aclose)
        await node.open()
        core = node.raft._node.driver.core
        step = core.step

        def filtered(message):
            is_data = isinstance(message, InstallSnapshot) or (
                isinstance(message, AppendEntriesRequest) and message.entries
            )
            (self._held.append if is_data and name == self.starved else step)(message)

        core.step = filtered
        return node

    def feed(self):
        node, self.starved = self[self.starved], None
        for message in self._held:
            node.raft.receive(message)

    def leader(self):
        return next(node for node in self.values() if node.raft.is_leader())

    def followers(self):
        return [name for name, node in self.items() if not node.raft.is_leader()]


@asynccontextmanager
async def running(folder, raft=(), **options):
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            nodes = Nodes(stack, folder, dict(raft), options)
            for name in "abc":
                await nodes.start(name)
            for node in nodes.values():
                await node.wait_ready()
            yield nodes


async def operate(node, method, request):
    async with Channel(node.address) as channel:
        return await getattr(OperatorServiceStub(channel), method)(request)


def is_ready(node, name="readiness"):
    return node.health.get(name) is ServingStatus.SERVING


@pytest.mark.release
@pytest.mark.once
@pytest.mark.parametrize("lacks", ["entries", "snapshot", "disk"])
async def test_restarted_node_is_not_ready_and_a_drain_warns_until_it_has_caught_up(tmp_path, caplog, lacks):
    async with running(tmp_path, {"snapshot_threshold": 4} if lacks == "snapshot" else {}) as nodes:
        leader, (late, other) = nodes.leader(), nodes.followers()
        await nodes[late].drain()
        await nodes[late].aclose()
        assert "no quorum" not in caplog.text
        async with Channel(leader.address) as channel:
            for number in range(12):
                await KvStub(channel).put(PutRequest(key=b"%d" % number, value=b"x" * 1_000))
        written = leader.raft.status().commit
        nodes.starved = late
        node = await nodes.start(late, data="empty" if lacks == "disk" else None)
        await until(lambda: "behind the leader" in "".join(node._readiness.reasons()))
        report = await operate(node, "get_report", GetReportRequest())
        assert report.raft.catching_up
        assert int(report.not_ready[0].split()[4]) >= 12
        assert ("its vote does not count" in report.not_ready[0]) == (lacks == "disk")
        assert (is_ready(node), is_ready(node, ""), is_ready(node, "liveness")) == (False, False, True)

        if lacks == "entries":
            [warning] = (await operate(nodes[other], "drain", DrainRequest())).warnings
            assert f"no quorum without this node (1 of 3 voters remain; {late} lacks " in warning
            await until(lambda: f"{other} is shutting down: Raft has no quorum" in caplog.text)
        nodes.feed()
        await node.wait_ready()
        assert node.raft.status().applied >= written
        assert not node.raft.catching_up


@pytest.mark.slow
@pytest.mark.once
async def test_learner_serves_but_is_ready_only_after_its_promotion(tmp_path):
    async with running(tmp_path) as nodes:
        node = await nodes.start("d")
        await nodes.leader().raft.add_node(node.node_id, node.address, learner=True)
        await node.wait_ready()
        await until(lambda: is_ready(node, ""))
        assert not is_ready(node)
        assert "is a Raft learner" in (await operate(node, "get_report", GetReportRequest())).not_ready[0]
        await nodes.leader().raft.add_node(node.node_id, node.address)
        await until(lambda: is_ready(node))


@pytest.mark.release
async def test_new_member_is_not_reported_as_removed_before_it_is_added_or_while_it_replays_the_log(
    tmp_path, caplog, monkeypatch
):
    monkeypatch.setattr("orbit_net._orbit_node.node.features.raft._INTERVAL", 0.05)
    async with running(tmp_path) as nodes:
        before = nodes.leader().raft.status().membership
        node = await nodes.start("d")
        await until(lambda: "waits to be added" in caplog.text)
        await nodes.leader().raft.add_node(node.node_id, node.address, learner=True)
        await node.wait_ready()
        feature, status = node._parts.features[0], node.raft._node.status
        assert (await operate(node, "get_report", GetReportRequest())).serves
        with monkeypatch.context() as patch:  # its log ends before the entry that adds it
            patch.setattr(feature.raft, "status", lambda: replace(status(), membership=before))
            assert await feature._is_member() is not False
        assert "removed" not in caplog.text


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("is_leader_old", [False, True])
async def test_followers_become_ready_if_authorize_denies_reports(tmp_path, caplog, monkeypatch, is_leader_old):
    if is_leader_old:
        monkeypatch.setattr("orbit_net._orbit_node.node.operator_service.PROGRESS_ONLY", "never-sent")

    def authorize(call):
        return "operators only" if call.method.endswith("GetReport") else None

    security = ClusterSecurity(secret=ClusterSecret("a secret of a cluster"), authorize=authorize)
    async with running(tmp_path, security=security) as nodes:
        assert ("may be ready before it has caught up" in caplog.text) is is_leader_old
        async with Channel(nodes["a"].address) as client:
            with pytest.raises(RpcError, match="operators only"):
                await get_progress(client)
        await nodes["a"].drain()
        assert "no quorum" not in caplog.text
