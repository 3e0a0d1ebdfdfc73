"""Nodes that cannot be reached or keep crashing, and healthy ones that may look so."""

import logging
import time
from functools import partial
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._orbit_node.node.reach.evidence import Steadiness
from orbit_net._tools.cli.cluster import status
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net.actors import connect
from orbit_net.client import Channel
from orbit_net.proto.orbit.node import GetReportRequest
from orbit_net.proto.orbit.node.services import OperatorServiceStub
from support.certificates import Authority
from support.firewall import source
from support.firewalled_cluster import KEYS, LEASE, Stored, Where, running, within

__all__ = ["running"]

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.posix("loopback must deliver synchronously")]

# --- what an operator sees -----------------------------------------------------------------------


@pytest.fixture
def status_of(monkeypatch):
    """Return the result of ``orbit-net status``, from a machine that can reach all nodes."""
    clocks = SimpleNamespace(monotonic=anyio.current_time, time=time.time)
    monkeypatch.setattr("orbit_net._operations.service.time", clocks)
    return lambda cluster, name: status._ask([cluster.address(name)], ConnectionOptions(plaintext=True), 0, 3.0)


def gauges(cluster, name):
    """Return the nodes whose gauge is not zero."""
    families = {instrument.name: readings for instrument, readings in cluster["a"].metrics.families()}
    return {node.removeprefix("default:") for (node,), value in families[f"orbit.node.{name}"] if value} - {"s"}


@pytest.mark.release
async def test_status_and_metrics_show_a_cut_link_an_unreachable_node_and_a_total_outage(running, status_of):
    async with running("abc") as cluster:
        assert not (await status_of(cluster, "a")).is_failing(strict=True)
        assert gauges(cluster, "serving") == {"a", "b", "c"}

        cluster.block("c", "drop", sources="a")
        await within(30, lambda: gauges(cluster, "failing_peers") == {"a"})
        found = await status_of(cluster, "b")
        assert found.is_failing()
        assert [(link.node, link.peer) for link in found.broken_links] == [("a", "c")]
        assert [link.failing for link in found.links if (link.node, link.target) == ("a", cluster.address("c"))] == [
            True
        ]

        cluster.block("c", "drop")
        await within(60, lambda: gauges(cluster, "unreachable") == {"c"})
        assert [node.name for node in (await status_of(cluster, "a")).nodes if node.unreachable] == ["c"]

        cluster.firewall.heal()
        await within(60, lambda: gauges(cluster, "serving") == {"a", "b", "c"})
        assert not (await status_of(cluster, "a")).is_failing(strict=True)

        cluster.block("s", "refuse")
        await within(30, lambda: not gauges(cluster, "serving"))
        assert not (await status_of(cluster, "a")).can_serve


@pytest.mark.release
async def test_status_passes_during_a_restart_and_tells_a_stopped_voter_from_a_partitioned_one(running, status_of):
    async with running("abc", "raft") as cluster:
        source.set("operator")
        leader = cluster.leader()
        other, lost = sorted(set("abc") - {leader})
        cluster.block(lost, "drop", sources=[leader, other, None])  # Raft's connections have no source
        for name in (leader, other):
            cluster.block(name, "drop", sources=lost)
        await within(60, lambda: gauges(cluster, "missing_voters") >= {leader, other})
        await anyio.sleep(LEASE)
        found = await status_of(cluster, leader)
        assert (found.is_failing(), found.absent_voters) == (True, [])
        assert [node.name for node in found.nodes if node.cut_off] == [lost]
        cluster.firewall.heal()
        await within(120, lambda: gauges(cluster, "serving") == {"a", "b", "c"})

        await cluster["c"].drain()
        await cluster.stop("c")
        await anyio.sleep(LEASE)
        found = await status_of(cluster, "a")
        assert (found.is_failing(), found.is_failing(strict=True), found.absent_voters) == (False, True, ["c"])
        assert gauges(cluster, "missing_voters") >= {"a", "b"}
        assert not gauges(cluster, "failing_peers") & {"a", "b"}

        await cluster.start("c")
        for name in "ca" * 6:
            assert not (await status_of(cluster, name)).is_failing()
            await anyio.sleep(1)


# --- an unreachable node -------------------------------------------------------------------------


@pytest.mark.release
@pytest.mark.parametrize(
    ("role", "how"),
    [
        *(("etcd", how) for how in ("refuse", "drop", "drop new", "swallow")),
        ("leader", "refuse"),
        ("leader", "drop"),
        ("follower", "drop"),
    ],
)
async def test_blocked_node_hands_over_its_work_within_a_minute_and_returns_by_itself(running, caplog, role, how):
    async with running("abc", "etcd" if role == "etcd" else "raft") as cluster:
        order = "abc" if role == "etcd" else sorted("abc", key=lambda name: name == cluster.leader())
        blocked, *others = reversed(order) if role == "leader" else order
        assert await cluster.call(others[0]) == set("abc")
        cluster.block(blocked, how)
        with anyio.fail_after(60):
            while await cluster.call(others[0], timeout=5) - set(others) or not cluster.withdrawn():
                await anyio.sleep(1)
        await anyio.sleep(1.5 * LEASE)
        assert cluster.withdrawn() == {blocked}
        assert await cluster.call(others[1], range(24)) == set(others)
        assert cluster[blocked]._parts.reach.reporters == tuple(cluster[name].node_id for name in sorted(others))
        assert any("other nodes cannot connect to this node" in reason for reason in cluster.not_ready(blocked))
        assert role == "etcd" or cluster.leader() != blocked

        cluster.firewall.heal()
        await within(3 * LEASE, lambda: not cluster.not_ready(blocked))
        await anyio.sleep(2)
        assert blocked in await cluster.call(others[0], range(100, 124))
    [error] = [record.getMessage() for record in caplog.records if "hands over its actors" in record.msg]
    assert "node.advertise" in error


@pytest.mark.release
async def test_calls_that_never_pause_leave_a_silent_link_once_its_node_has_withdrawn(running):
    async with running("abc") as cluster:
        await cluster.call("a")
        reference = cluster["c"].actors.actors.active[0]
        cluster.block("c", "drop")
        with anyio.fail_after(45):
            while cluster.hosts(reference) not in (["a"], ["b"]):
                cluster.tasks.start_soon(cluster.call, "a", [reference.key])
                await anyio.sleep(1)


@pytest.mark.parametrize("how", ["refuse", "drop"])
async def test_new_actors_avoid_an_unreachable_peer_even_if_they_are_called_before_that_is_known(running, how):
    async with running("a", later="b") as cluster:
        cluster.block("b", how)
        await cluster.start("b")
        await within(5, lambda: len(cluster["a"].directory.nodes) == 2)
        assert await cluster.call("a") == {"a"}
        assert list(cluster["a"]._parts.reach.failing) == [cluster["b"].node_id]
        await anyio.sleep(3 * LEASE)
        assert not cluster.withdrawn()  # one report is not enough


async def test_node_that_advertises_the_address_of_a_peer_withdraws(running, caplog):
    async with running("ab", later="c") as cluster:
        await cluster.start("c", advertise=cluster.address("a"))
        await within(30, cluster.withdrawn)
        assert cluster.withdrawn() == {"c"}
        assert await cluster.call("b") == {"a", "b"}
    assert "is the address of" in next(one.getMessage() for one in caplog.records if one.levelno == logging.ERROR)


async def test_withdrawn_node_keeps_the_types_that_no_peer_hosts(running):
    async with running("abc") as cluster:
        cluster["c"].register(Where, name="Own", factory=partial(Where, cluster, "c"))
        cluster.block("c", "refuse")
        await within(30, cluster.withdrawn)
        await anyio.sleep(2)
        assert await cluster["c"].actors.ref("Own", 1).invoke("get") == "c"
        assert await cluster.call("c") == {"a", "b"}


# --- healthy nodes -------------------------------------------------------------------------------


def cut_link(cluster):
    cluster.block("b", "drop", sources="a")
    cluster.block("a", "drop", sources="b")


def blind_node(cluster):
    for name in "bc":
        cluster.block(name, "refuse", sources="a")


def all_blocked(cluster):
    for name in "abc":
        cluster.block(name, "drop new")


def packet_loss(cluster):
    cluster.firewall.loss = 0.05


def no_descriptors(cluster):
    cluster.block("c", "exhaust")


@pytest.mark.release
@pytest.mark.parametrize("fault", [cut_link, blind_node, all_blocked, packet_loss, no_descriptors])
async def test_fault_that_is_not_of_one_node_makes_none_give_up_its_actors(running, fault):
    async with running("abc") as cluster:
        assert await cluster.call("c") == set("abc")
        fault(cluster)
        await anyio.sleep(4 * LEASE)
        assert not cluster.withdrawn()
        assert await cluster.call("c") == set("abc")
        assert cluster.activations == len(KEYS)


async def test_partition_that_heals_makes_no_node_withdraw(running, caplog):
    async with running("abc") as cluster:
        cluster.block("c", "refuse", sources="ab")
        for name in "ab":
            cluster.block(name, "refuse", sources="c")
        await anyio.sleep(2 * LEASE)
        cluster.firewall.heal()
        cluster.block("c", "refuse", sources="ab")  # c is the first to notice
        await anyio.sleep(3)
        cluster.firewall.heal()
        await anyio.sleep(3)
        assert await cluster.call("a") == set("abc")
    assert not any("hands over" in message for message in caplog.messages)


@pytest.mark.release
async def test_node_that_stalls_is_neither_avoided_nor_withdrawn_when_its_handshakes_time_out(running, monkeypatch):
    duration = Steadiness.duration
    monkeypatch.setattr(Steadiness, "duration", lambda *args: 0.0 if source.get() == "c" else duration(*args))
    async with running("abc") as cluster:
        cluster.block("c", "swallow")
        await anyio.sleep(4 * LEASE)
        assert not cluster.withdrawn()
        assert not any(node._parts.reach.failing for node in cluster.values())


@pytest.mark.release
async def test_healthy_cluster_logs_nothing_and_opens_few_connections(running, caplog, tmp_path):
    authority = Authority()
    files = {key: str(path) for key, path in authority.issue().write(tmp_path).items()}
    (tmp_path / "ca.pem").write_bytes(authority.pem)
    files["ca"] = str(tmp_path / "ca.pem")
    async with running("abc", security={**files, "secrets": ["s" * 16]}) as cluster:
        await anyio.sleep(LEASE)
        caplog.set_level(logging.INFO)
        caplog.clear()
        cluster.firewall.attempts.clear()
        await anyio.sleep(40)
        assert max(cluster.firewall.attempts.values()) <= 2 * 3
        assert [message for message in caplog.messages if "wall clock" not in message] == []


@pytest.mark.release
async def test_nodes_that_send_no_reports_are_avoided_but_evict_no_node(running):
    async with running("abc") as cluster:
        cluster["a"]._parts.actor_parts.service.report_reach = None  # as in 0.5.0
        cluster.block("c", "refuse")
        await anyio.sleep(3 * LEASE)
        assert not cluster.withdrawn()
        assert await cluster.call("b") == {"a", "b"}


async def test_unreachable_node_that_only_calls_actors_stays_ready(running):
    async with running("ab", later="c") as cluster:
        cluster.callers = {"c"}
        cluster.block("c", "refuse")
        await cluster.start("c")
        await anyio.sleep(3 * LEASE)
        assert cluster["a"]._parts.reach.failing
        assert (cluster.withdrawn(), cluster.not_ready("c")) == (set(), [])
        assert await cluster.call("c") == {"a", "b"}


async def test_node_with_another_secret_gets_no_new_actors(running):
    async with running("ab", later="c", security={"secrets": ["s" * 16]}) as cluster:
        cluster.security = {"secrets": ["w" * 16]}
        await cluster.start("c")
        await within(2 * LEASE, lambda: cluster["a"]._parts.reach.failing)
        assert await cluster.call("a") == {"a", "b"}


@pytest.mark.release
async def test_client_leaves_a_node_that_was_never_added_unless_it_has_no_other(running):
    async with running("a", "raft", later="j") as cluster:
        await cluster.start("j", joins=True)
        await within(60, lambda: "waits to be added" in "".join(cluster.not_ready("j")))
        await within(60, lambda: cluster["j"].directory.trouble is None)
        async with connect([cluster.address("j"), cluster.address("a")]) as client:
            for key in range(30):
                assert await client.actor(Where, key, timeout=2).get() == "a"
                await anyio.sleep(2.5)
        async with connect(cluster.address("j")) as client:
            assert await client.actor(Where, "new").get() == "a"


# --- a node that keeps crashing ------------------------------------------------------------------


async def share_after(cluster, seconds):
    """Call the durable actors through "a" for a while, and return how many are then on "b"."""
    for _ in range(2):
        await anyio.sleep(seconds / 2)
        for key in KEYS:
            await cluster["a"].actors.proxy(Stored, key).add()
    return len(cluster["b"].actors.actors) if "b" in cluster else 0


async def restart(cluster, how):
    cluster.crashing = {"b"} if how == "crash" else set()
    if how == "drain":
        await cluster["b"].drain()
    await cluster.stop("b")
    await share_after(cluster, 1)
    await cluster.start("b")
    await cluster["b"].wait_ready()


@pytest.mark.release
async def test_node_that_has_crashed_twice_gets_actors_only_after_it_has_stayed_up(running, caplog):
    async with running("ab", is_durable=True) as cluster:
        share = await share_after(cluster, 1)
        await restart(cluster, "crash")
        assert await share_after(cluster, 12) == share > 0
        await restart(cluster, "crash")
        assert await share_after(cluster, 50) == 0
        async with Channel(cluster.address("a")) as channel:
            [warning] = (await OperatorServiceStub(channel).get_report(GetReportRequest())).warnings
        assert warning.startswith("b keeps crashing")
        assert await cluster.call("a") == {"a"}
        assert await share_after(cluster, 30) == share
    assert sum("keeps crashing" in message for message in caplog.messages) == 1


@pytest.mark.release
@pytest.mark.parametrize("how", ["drain", "close"])
async def test_clean_restarts_delay_nothing(running, how):
    async with running("ab", is_durable=True) as cluster:
        share = await share_after(cluster, 1)
        for _ in range(3):
            await restart(cluster, how)
            assert await share_after(cluster, 12) == share > 0
