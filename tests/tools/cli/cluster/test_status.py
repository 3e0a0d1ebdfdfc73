"""The verdict of ``orbit-net status``: whether nodes serve and reach each other."""

import json
from contextlib import nullcontext
from dataclasses import asdict

import anyio
import pytest

from orbit_net._tools.cli.cluster import status
from orbit_net._tools.cli.cluster.cluster_screen import cluster_screen
from orbit_net._tools.cli.cluster.connectivity import BrokenLink
from orbit_net._tools.cli.cluster.node_list import NodeList
from orbit_net._tools.cli.cluster.node_screen import node_screen
from orbit_net._tools.cli.cluster.overview import overview
from orbit_net._tools.cli.cluster.picture import heading_line, table_lines
from orbit_net.proto.orbit.node import FailingPeerReport, NodePhase, ReachReport
from support.fake_nodes import report

NAMES = ONE, TWO, THREE = "node-1", "node-2", "node-3"
NO_LEASE = ["the node has no lease in the directory"]


def address(name):
    return f"10.0.0.{name[-1]}:7001"


def current(name, *, failing=(), withdrawn=False, listed=NAMES, **fields):
    """Return a report of this release, whose directory has the nodes ``listed``."""
    peers = [FailingPeerReport(node_id=peer, address=address(peer), seconds=30.0) for peer in failing]
    usual = {"uptime": 100.0, "reach": ReachReport(failing=peers, withdrawn=withdrawn)}
    found = report(name, **usual | {"serves": not fields.get("not_ready")} | fields)
    found.members = [member for member in found.members if member.node_id in listed]
    for member in found.raft.members:
        member.address = address(member.node_id)
    return found


def polled(*reports):
    """Return the nodes that are discovered from the first report. Those without a report do not respond."""
    census, by_address = NodeList([reports[0].address], 0.0), {one.address: one for one in reports}
    for _ in range(2):
        for target in census.targets:
            if target in by_address:
                census.hear(target, by_address[target], 1.0)
            else:
                census.miss(target, "refused", 1.0)
    return census


def text_of(screen):
    lines = [heading_line(screen.heading), *(line for table in screen.tables for line in table_lines(table, None))]
    return "\n".join(" ".join(line.plain.split()) for line in lines)


def judged(*reports):
    found = overview(polled(*reports), 2.0)
    json.dumps(asdict(found), allow_nan=False)
    return found, text_of(cluster_screen(found))


def test_healthy_cluster_passes_also_with_strict():
    found, text = judged(*map(current, NAMES))
    assert not found.is_failing(strict=True)
    assert [(node.unreachable, node.cannot_reach) for node in found.nodes] == [(False, [])] * 3
    assert "TROUBLE" not in text
    assert "NOT CHECKED" not in text


@pytest.mark.parametrize("release", [current, report])
def test_status_fails_only_if_no_node_can_serve(release):
    down = [release(name, not_ready=NO_LEASE) for name in NAMES]
    found, text = judged(*down)
    assert found.is_failing()
    assert "no node can serve" in text
    assert not judged(*down[:2], release(THREE))[0].is_failing()


def test_learner_serves_although_it_is_not_ready():
    others = [current(name, not_ready=NO_LEASE) for name in (ONE, TWO)]
    assert judged(*others, current(THREE, not_ready=["a learner"], serves=True))[0].can_serve


def test_older_nodes_are_shown_as_not_checked_and_never_as_connected():
    found, text = judged(current(ONE), report(TWO), report(THREE))
    assert not found.is_failing(strict=True)
    assert [(node.unreachable, node.cannot_reach) for node in found.nodes[1:]] == [(None, None)] * 2
    assert {link.failing for link in found.links if link.node != ONE} == {None}
    assert "NOT CHECKED\nNODE WHAT\nnode-2 does not check" in text


def test_one_broken_link_between_running_nodes_fails_and_is_shown_as_silent():
    reports = current(ONE, failing=[TWO]), report(TWO, uptime=20.0), current(THREE)
    found, text = judged(*reports)
    assert found.is_failing()
    assert found.broken_links == [BrokenLink(ONE, TWO, 20.0)]
    assert "node-1 has failed to connect to node-2 for 20 s" in text
    assert [link.state for link in found.links[:2]] == ["ready", "ready"]
    assert "node-1 10.0.0.2:7001 silent" in text
    assert "node-1 10.0.0.3:7001 ready" in text
    detail = text_of(node_screen(polled(*reports).find(address(ONE)), 2.0))
    assert "cannot reach node-2 for 30 s" in detail
    assert "10.0.0.2:7001 silent" in detail


def test_withdrawn_node_is_shown_as_unreachable():
    found, text = judged(current(ONE), current(TWO, withdrawn=True, not_ready=["other nodes cannot"]), current(THREE))
    assert found.is_failing()
    assert "1 unreachable" in text
    assert "node-2 unreachable" in text


def without_leader(name, **fields):
    found = current(name, not_ready=["Raft has no known leader"], **fields)
    found.raft.leader = ""
    return found


def test_running_voter_that_the_directory_has_dropped_is_cut_off_and_not_missing():
    found, text = judged(current(ONE, listed=NAMES[:2]), current(TWO, listed=NAMES[:2]), without_leader(THREE))
    assert (found.is_failing(), found.absent_voters) == (True, [])
    assert "node-3 is running, but has no contact with the Raft leader node-1" in text


def test_missing_voter_fails_only_with_strict_also_if_another_node_has_its_address():
    others = [current(name, listed=NAMES[:2], failing=[THREE]) for name in (ONE, TWO)]
    for strangers in ([], [current("other-3", not_ready=NO_LEASE, degraded=["its store"])]):
        found, text = judged(*others, *strangers)
        assert (found.is_failing(), found.is_failing(strict=True), found.absent_voters) == (False, True, [THREE])
        assert "node-3 is a Raft voter, but is not running" in text


@pytest.mark.parametrize(
    "restarting",
    [
        current(THREE, phase=NodePhase.DRAINING, not_ready=["the node is shutting down"], failing=[ONE]),
        without_leader(THREE, phase=NodePhase.STARTING, uptime=1.0, listed=()),
        current(THREE, uptime=3.0),
    ],
    ids=["draining", "starting", "back"],
)
def test_no_step_of_a_rolling_restart_fails_whichever_node_is_named(restarting):
    others = [current(name, failing=[THREE]) for name in (ONE, TWO)]
    assert not judged(*others, restarting)[0].is_failing()
    assert not judged(restarting, *others)[0].is_failing()


def test_node_that_finishes_its_drain_between_two_polls_is_a_missing_voter():
    census = polled(current(ONE), current(TWO), current(THREE, phase=NodePhase.DRAINING))
    census.miss(address(THREE), "refused", 2.0)
    found = overview(census, 2.0)
    assert (found.is_failing(), found.absent_voters) == (False, [THREE])
    census.hear(address(THREE), current(THREE, uptime=2.0), 3.0)
    census.miss(address(THREE), "refused", 4.0)
    assert overview(census, 4.0).is_failing()  # a crash


@pytest.fixture
def asking(monkeypatch):
    """Return a function that runs the command's polls. ``respond(target, polls)`` returns a report, or None."""

    async def ask(respond):
        async def poll(watch, target, stub):
            found = respond(target, watch.census.find(target).asked)
            if found is None:
                watch.census.miss(target, "refused", anyio.current_time())
            else:
                watch.census.hear(target, found, anyio.current_time())

        monkeypatch.setattr(status.ClusterWatch, "_ask_once", poll)
        return await status._ask([address(ONE)], status.ConnectionOptions(), 0, 3.0)

    monkeypatch.setattr(status, "open_channel", lambda target, **_: Unconnected())
    monkeypatch.setattr("orbit_net._tools.cli.cluster.watch.OperatorServiceStub", lambda channel, metadata: None)
    return ask


@pytest.mark.anyio
@pytest.mark.parametrize("has_crashed", [False, True])
async def test_node_that_stops_after_it_was_listed_fails_status_only_if_it_crashed(virtual_time, asking, has_crashed):
    def respond(target, polls):
        listed = NAMES if has_crashed or not polls else NAMES[:2]
        return None if target == address(THREE) else current(f"node-{target[7]}", listed=listed)

    found = await asking(respond)
    assert (found.is_failing(), found.absent_voters) == (has_crashed, [] if has_crashed else [THREE])


@pytest.mark.anyio
@pytest.mark.parametrize(("joins_after", "fails"), [(3, False), (1_000, True)])
async def test_status_waits_for_a_node_that_has_just_started_to_name_others(virtual_time, asking, joins_after, fails):
    def respond(target, polls):
        if target == address(TWO):
            return report(TWO, raft=None, nodes=NAMES[:2])
        nodes = NAMES[:2] if polls >= joins_after else ()
        return report(ONE, raft=None, nodes=nodes, not_ready=["starting"], uptime=1.0 + polls / 2)

    assert (await asking(respond)).is_failing() == fails


class Unconnected(nullcontext):
    """Stands for a channel."""

    def connect_now(self):
        pass


@pytest.mark.parametrize(("embedded", "shown"), [(False, "0"), (True, "\N{EN DASH}")])
def test_only_a_node_that_activates_actors_shows_their_number(embedded, shown):
    nodes = cluster_screen(overview(polled(current(ONE, embedded=embedded, actors=[])), 2.0)).tables[0]
    column = [one.title for one in nodes.columns].index("ACTORS")
    assert nodes.rows[0].cells[column].text == shown
