"""The voters, clocks, stored actors and failing reminders that an operator sees of both kinds of node."""

import json
from math import inf

import anyio
import pytest

from orbit_net._actors.state_service import StateService
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._node.checks import EmbeddedChecks
from orbit_net._operations import voter_check
from orbit_net._operations.checks import Condition, NodeChecks, StoredCounts
from orbit_net._operations.clock_check import offset_from_majority
from orbit_net._orbit_node.node.checks import OrbitNodeChecks
from orbit_net.errors import ConnectError, StorageError
from orbit_net.model import NodeId
from orbit_net.observe import NodeChecked, observe
from orbit_net.proto.orbit.node import GetReportResponse, ListActorsResponse, ListedActor
from orbit_net.telemetry import Metrics
from support.command_line import CommandLine
from support.deployment import KINDS
from support.metric_values import counted
from support.settle import until
from support.watched_nodes import by_node, watched_nodes

pytestmark = pytest.mark.anyio


@pytest.fixture
def cli(capsys):
    return CommandLine(capsys)


@pytest.mark.parametrize(
    ("offsets", "expected"),
    [([], None), ([60], 60), ([7_200, 7_201], 7_200), ([-7_200, 1], 1), ([0, 60, 60], 60), ([0, 1, -60, -60], 1)],
)
def test_clock_has_an_offset_only_if_no_majority_agrees_with_it(offsets, expected):
    assert offset_from_majority(offsets) == expected


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["EmbeddedNode", pytest.param("OrbitNode", marks=pytest.mark.release)])
async def test_status_and_metrics_follow_a_clock_a_failing_reminder_and_a_voter(kind, cli, tmp_path, monkeypatch):
    async def wrong_clocks():
        found = await cli.nodes(nodes.peers["a"])
        return {name for name, node in found.items() if "ahead of the other Raft voters" in "".join(node["warnings"])}

    def far_clocks():
        return {name for name, offset in by_node(metrics, "orbit.node.clock_offset").items() if abs(offset) > 10}

    with Metrics() as metrics:
        async with watched_nodes(kind, tmp_path, monkeypatch) as nodes:
            leader = nodes.leader()
            nodes.ahead[leader] = 15
            await until(lambda: far_clocks() == {leader})
            assert await wrong_clocks() == {leader}
            nodes.ahead.clear()
            await until(lambda: not far_clocks())
            assert await wrong_clocks() == set()

            await nodes.mailer("ann").send("invoice")
            await nodes.mailer("bob").send("greeting", after=60)
            await until(lambda: by_node(metrics, "orbit.reminders.failing") == dict.fromkeys("abc", 1))
            _, line = (await cli("state list --failing", nodes.peers["b"])).splitlines()
            assert line.split(maxsplit=2) == ["2", "Mailer/ann", "'invoice': no such address"]
            listed = json.loads(await cli("state list --failing --json", nodes.peers["b"], "Mailer"))
            assert listed["failing"] == {"invoice": {"failures": 2, "last_failure": "no such address"}}
            assert "Mailer has failing reminders" in await cli("status --interval 0", nodes.peers["b"])
            await nodes.mailer("ann").cancel("invoice")
            await until(lambda: by_node(metrics, "orbit.reminders.failing") == dict.fromkeys("abc", 0))

            stopped = nodes.followers()[0]
            await nodes.stop(stopped)
            expected = dict.fromkeys(nodes.nodes, 1) | {stopped: 0}
            await until(lambda: by_node(metrics, "orbit.node.missing_voters") == expected)
            assert by_node(metrics, "orbit.node.serving") == expected
            assert by_node(metrics, "orbit.reminders.failing").keys() == nodes.nodes.keys()


@pytest.mark.release
@pytest.mark.parametrize("kind", KINDS)
async def test_nodes_count_only_once_an_operator_polls(kind, cli, tmp_path, monkeypatch):
    counts, events = [], []
    for checked in (EmbeddedChecks, OrbitNodeChecks):
        count = checked.count_stored
        monkeypatch.setattr(checked, "count_stored", lambda self, count=count: counts.append(self) or count(self))
    async with watched_nodes(kind, tmp_path, monkeypatch) as nodes:
        await nodes.mailer("ann").write("żółw")
        await nodes.mailer("bob").write("")
        await nodes.mailer("eve").write("to be deleted")
        await nodes.mailer("eve").discard()
        assert counts == []
        sizes = [json.loads(line)["size"] for line in (await cli("state list --json", nodes.peers["a"])).splitlines()]
        [stored] = json.loads(await cli("status --interval 0 --json", nodes.peers["a"]))["stored"]
        of_group = {"actors": len(sizes), "bytes": sum(sizes)} if nodes.is_embedded else {"actors": None, "bytes": None}
        assert stored == {"type": "Mailer", "failing_reminders": 0, **of_group}
        with observe(events.append, NodeChecked):
            await until(lambda: events)
        assert events[0].failing_reminders == {"Mailer": 0}


@pytest.mark.release
async def test_follower_that_cannot_call_its_leader_has_a_failing_peer(tmp_path, monkeypatch):
    async def refuse(channel):
        raise ConnectError("a firewall")

    monkeypatch.setattr(voter_check, "_clock_offset", refuse)
    with Metrics() as metrics:
        async with watched_nodes("EmbeddedNode", tmp_path, monkeypatch) as nodes:
            expected = {nodes.leader(): 0} | dict.fromkeys(nodes.followers(), 1)
            await until(lambda: by_node(metrics, "orbit.node.failing_peers") == expected)
            assert counted(metrics, "orbit.node.clock_offset") == {}


@pytest.mark.release
async def test_list_of_failing_reminders_refuses_a_node_that_ignores_the_filter(cli, tmp_path, monkeypatch):
    async def as_in_0_14(self, request):
        return ListActorsResponse(actors=[ListedActor(id="Mailer/ann", version=1, size=1)])

    monkeypatch.setattr(StateService, "list_actors", as_in_0_14)
    async with watched_nodes("EmbeddedNode", tmp_path, monkeypatch) as nodes:
        status, output = await cli.attempt("state list --failing", nodes.peers["a"])
    assert (status, "0.15 or later" in output, "Mailer/ann" in output) == (1, True, False)


class SlowStore:
    """A node without Raft, whose count takes ten seconds."""

    node_id = NodeId("a")

    def __init__(self):
        self.starts = []
        self.is_down = False

    def condition(self, voters):
        return Condition(serves=True)

    def other_voters(self):
        return {}

    def stored_types(self):
        return ["Mailer"]

    async def count_stored(self):
        self.starts.append(anyio.current_time())
        await anyio.sleep(10)
        if self.is_down:
            raise StorageError("the store is down")
        return StoredCounts({}, {}, {"Mailer": 3})


@pytest.mark.usefixtures("virtual_time")
async def test_slow_count_delays_no_report_rests_and_is_missing_when_unknown():
    async def reported():
        with anyio.fail_after(0.6):
            await node_checks.add_to(report := GetReportResponse(), inf)
        [stored] = report.stored
        return stored.failing_reminders

    node, tasks = SlowStore(), TaskOwner("a node")
    node_checks = NodeChecks(node)
    await tasks.open()
    try:
        node_checks.start(tasks)
        assert await reported() is None
        await anyio.sleep(100)
        assert (await reported(), len(node.starts)) == (3, 1)
        await anyio.sleep(3_600)
        assert await reported() is None
        with Metrics() as metrics:
            await anyio.sleep(20)
            assert by_node(metrics, "orbit.reminders.failing") == {"a": 3}
            node.is_down = True
            await anyio.sleep(220)
            assert by_node(metrics, "orbit.reminders.failing") == {}
        assert node.starts[2] - node.starts[1] >= 210
    finally:
        await tasks.aclose()
