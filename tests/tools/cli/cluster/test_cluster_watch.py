"""The data behind ``orbit-net top``: node discovery, rates and polling."""

import math

import anyio
import pytest

from orbit_net._tools.cli.cluster import NodeList
from orbit_net._tools.cli.cluster.node_screen import node_screen
from orbit_net._tools.cli.cluster.picture import table_lines
from orbit_net._tools.cli.cluster.totals import Totals, Traffic
from orbit_net._tools.cli.cluster.watch import ClusterWatch
from orbit_net.client import Channel
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.proto.orbit.node import LatencyReport, MemberReport, NodePhase, TransactionReport
from orbit_net.server import Server
from support.fake_nodes import FakeNode, fake_cluster, report
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

FIRST, SECOND, THIRD = (f"10.0.0.{number}:7001" for number in (1, 2, 3))


@pytest.fixture
def census():
    """A census that was told of one node, which has answered and named two others."""
    found = NodeList([FIRST], 0.0)
    found.hear(FIRST, report("node-1"), 1.0)
    return found


def names(census):
    return [sighting.name for sighting in census]


def test_cluster_monitor_discovers_members_from_one_nodes_report(census):
    assert census.targets == [FIRST, SECOND, THIRD]
    assert names(census) == ["node-1", "node-2", "node-3"]
    assert [sighting.answers for sighting in census] == [True, False, False]


def test_cluster_monitor_skips_stopped_members_and_non_tcp_addresses():
    census = NodeList([FIRST], 0.0)
    addresses = {"a": "unix:/run/docker.sock", "b": "", "c": "evil\x1b[2J", "d": "https://10.0.0.4:443", "e": SECOND}
    members = [MemberReport(node_id=name, address=address, status="ACTIVE") for name, address in addresses.items()]
    members.append(MemberReport(node_id="f", address=THIRD, status="STOPPED"))
    census.hear(FIRST, report("node-1", members=members), 1.0)
    assert census.targets == [FIRST, "10.0.0.4:443", SECOND]


def test_cluster_monitor_holds_at_most_500_nodes():
    """A report can name any number of addresses."""
    census = NodeList([FIRST], 0.0)
    members = [MemberReport(node_id=f"n{one}", address=f"10.1.{one >> 8}.{one & 255}:1") for one in range(5_000)]
    census.hear(FIRST, report("node-1", members=members), 1.0)
    assert len(census) == 500


def test_cluster_monitor_lists_a_node_reached_at_two_addresses_once(census):
    both = NodeList(["localhost:7001", SECOND], 0.0)
    both.hear(SECOND, report("node-2"), 1.0)
    assert FIRST in both.targets
    both.hear("localhost:7001", report("node-1"), 1.0)
    both.hear(FIRST, report("node-1"), 1.0)
    assert names(both) == ["node-1", "node-2", "node-3"]


def test_two_nodes_with_the_same_name_are_both_listed():
    census = NodeList([FIRST, SECOND], 0.0)
    census.hear(FIRST, report("node-1"), 1.0)
    census.hear(SECOND, report("node-1", address=SECOND), 1.0)
    assert names(census)[:2] == ["node-1", "node-1"]


def test_cluster_monitor_drops_the_old_address_of_a_node_that_moved(census):
    census.hear(SECOND, report("node-2"), 1.0)
    census.miss(SECOND, "refused", 2.0)
    moved = MemberReport(node_id="node-2", address="10.0.0.9:7001", status="ACTIVE")
    census.hear(FIRST, report("node-1", members=[moved]), 3.0)
    assert "10.0.0.9:7001" in census
    census.hear("10.0.0.9:7001", report("node-2", address="10.0.0.9:7001"), 3.0)
    assert SECOND not in census


def test_unresponsive_node_stays_listed_while_it_is_a_member(census):
    census.hear(SECOND, report("node-2"), 1.0)
    census.miss(SECOND, "refused", 5_000.0)
    found = census.find(SECOND)
    assert (found.answers, found.failure, found.since) == (False, "refused", 1.0)


def test_former_member_is_dropped_after_draining_or_ten_minutes_of_silence(census):
    for name, target, phase in [("node-2", SECOND, NodePhase.SERVING), ("node-3", THIRD, NodePhase.DRAINING)]:
        census.hear(target, report(name, phase=phase), 1.0)
    census.hear(FIRST, report("node-1", members=[], raft=None), 2.0)
    for target in (SECOND, THIRD):
        census.miss(target, "refused", 3.0)
    assert census.targets == [FIRST, SECOND]
    census.miss(SECOND, "refused", 602.0)
    assert census.targets == [FIRST]
    census.miss(FIRST, "refused", 9_999.0)
    assert census.targets == [FIRST]


def test_node_restart_resets_the_baseline_for_its_rates(census):
    census.hear(FIRST, report("node-1", uptime=12.0), 3.0)
    sighting = census.find(FIRST)
    assert sighting.interval == 2.0
    census.hear(FIRST, report("node-1", uptime=0.5), 4.0)
    assert (sighting.before, sighting.interval) == (None, None)
    census.hear(FIRST, report("node-1", uptime=1.5), 5.0)
    assert sighting.interval == 1.0


BOUNDS = (0.01, 0.1, 1.0)


def totals(calls, errors=0, counts=()):
    return Totals(calls, errors, BOUNDS if counts else (), counts)


def test_cluster_monitor_computes_call_rates_from_the_difference_of_two_samples():
    """By the seconds that the node itself counts between them."""
    found = totals(250, 20).traffic(totals(50, 10), 2.0)
    assert (found.calls, found.errors, found.median) == (100.0, 5.0, None)


def test_cluster_monitor_shows_no_call_rate_from_a_single_sample():
    """Nor do two of the same moment."""
    assert totals(250).traffic(totals(50), None) == Traffic()
    assert totals(250).traffic(totals(50), 0.0) == Traffic()


def test_cluster_monitor_computes_the_rate_of_a_new_or_reset_counter_from_zero():
    assert totals(30).traffic(None, 2.0).calls == 15.0
    assert totals(30, 2).traffic(totals(1_000, 1), 2.0) == Traffic(15.0, 1.0)


def test_latency_quantiles_cover_only_the_interval_between_reports():
    before = totals(100, 0, (0, 0, 100, 0))
    found = totals(300, 0, (200, 0, 100, 0)).traffic(before, 1.0)
    assert found.median == pytest.approx(0.005)
    assert found.slow == pytest.approx(0.0099)


def test_cluster_monitor_latency_is_unknown_without_calls_and_capped_at_the_last_bucket():
    before = totals(100, 0, (0, 0, 100, 0))
    assert before.traffic(before, 1.0) == Traffic(0.0, 0.0, None, None)
    assert totals(10, 0, (0, 0, 0, 10)).traffic(None, 1.0).median == 1.0


def test_cluster_monitor_resets_its_latency_baseline_when_histogram_buckets_change():
    """A node of another version has other bounds; its calls are still counted."""
    before = Totals(100, 0, (0.5,), (100, 0))
    assert totals(200, 0, (10, 0, 0, 0)).traffic(before, 1.0).median == pytest.approx(0.005)
    assert (before + totals(5, 0, (5, 0, 0, 0))) == Totals(105, 0)


@pytest.mark.parametrize(
    ("bounds", "counts"),
    [
        ([0.1, 0.01], [1, 1, 1]),
        ([0.1], [1]),
        ([], []),
        ([], [3]),
        ([math.nan], [1, 1]),
        ([0.1, math.inf], [1, 1, 1]),
        ([-1e308, 1e308], [1, 1, 1]),
    ],
)
def test_malformed_histogram_is_ignored_but_its_calls_are_counted(bounds, counts):
    assert Totals.with_latency(7, 1, LatencyReport(bounds=bounds, counts=counts)) == Totals(7, 1)


class Watching:
    """Runs a watch for as long as it is entered."""

    def __init__(self, *targets, patience=HANG):
        self.census = NodeList(targets, anyio.current_time())
        self._watch = ClusterWatch(self.census, Channel, interval=0.01, patience=patience)

    async def __aenter__(self):
        self._tasks = await anyio.create_task_group().__aenter__()
        self._tasks.start_soon(self._watch.run)
        return self.census

    async def __aexit__(self, *error):
        self._tasks.cancel_scope.cancel()
        return await self._tasks.__aexit__(*error)


@pytest.mark.slow
async def test_cluster_monitor_keeps_polling_other_nodes_while_one_does_not_respond():
    """The others are asked on and on while it is waited for."""
    async with fake_cluster("node-1", "node-2", "node-3") as (servers, nodes):
        nodes["node-2"].silence = anyio.Event()
        async with Watching(servers["node-1"].address) as census:
            await until(lambda: min(nodes["node-1"].asked, nodes["node-3"].asked) > 5)
            found = {sighting.name: sighting.answers for sighting in census}
            assert found == {"node-1": True, "node-2": False, "node-3": True}
            assert nodes["node-2"].asked == 1
            nodes["node-2"].silence.set()
            await until(lambda: all(sighting.answers for sighting in census))


async def test_cluster_monitor_lists_transactions_only_for_nodes_with_in_doubt_ones():
    async with fake_cluster("node-1", "node-2") as (servers, nodes):
        nodes["node-2"].fields["transactions"] = TransactionReport(in_doubt=1, oldest_in_doubt=75.0)
        async with Watching(servers["node-1"].address) as census:
            await until(lambda: len(census) == 2 and all(sighting.answers for sighting in census))
            [idle, doubtful] = census
            assert (idle.doubts, nodes["node-1"].listed) == ((), None)
            assert nodes["node-2"].listed.in_doubt
            text = [line.plain for table in node_screen(doubtful, 0.0).tables for line in table_lines(table)]
            row = text[text.index("IN DOUBT") + 2]
            assert " ".join(row.split()) == "tx-17 node-9 prepared 1 min 15 s Account/7, Account/9"


async def test_unresponsive_node_is_reported_as_timed_out():
    async with fake_cluster("node-1") as (servers, nodes):
        nodes["node-1"].silence = anyio.Event()
        async with Watching(servers["node-1"].address, patience=0.05) as census:
            await until(lambda: ["timed out" in sighting.failure for sighting in census] == [True])


@pytest.mark.slow
async def test_watch_sees_a_restarted_node_without_waiting_for_backoff():
    server = await Server([FakeNode("node-1")]).open()
    [target] = await server.listen("127.0.0.1:0")
    async with Watching(target) as census:
        sighting = census.find(target)
        await until(lambda: sighting.answers)
        await server.aclose()
        await until(lambda: sighting.failure)
        asked = sighting.asked
        await until(lambda: sighting.asked > asked + 5)
        async with Server([FakeNode("node-1")]) as again:
            await again.listen(target)
            await until(lambda: sighting.answers)


async def test_cluster_monitor_reports_a_server_without_the_operator_service():
    async with Server([GrpcHealthService(HealthRegistry())]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Watching(target) as census:
            await until(lambda: "OperatorService" in next(iter(census)).failure)
