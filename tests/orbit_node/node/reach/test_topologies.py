"""Segmented networks, in which only the peers that need a node may make it withdraw."""

import os
from random import Random

import anyio
import pytest

from orbit_net.directory import by_tags
from orbit_net.errors import AddressableNotFound, ConfigurationError
from orbit_net.model import AddressableReference, NoKey
from orbit_net.node import NodeConfig, OrbitNode
from support.firewalled_cluster import KEYS, LEASE, Stored, running, within

__all__ = ["running"]

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.slow,
    pytest.mark.once,
    pytest.mark.posix("loopback must deliver synchronously"),
]

SEEDS = int(os.environ.get("TEST_ORBIT_NET_TOPOLOGY_SEEDS", "2"))
WITHDRAWS = "hands over its actors"


async def served_by(cluster, hosts, caller):
    """Wait for at most a minute until all calls succeed on the given hosts."""
    with anyio.fail_after(60):
        while await cluster.call(caller, timeout=5) - set(hosts):
            await anyio.sleep(1)


def only_calling(names):
    return lambda cluster: cluster.callers.update(names)


@pytest.mark.release
@pytest.mark.parametrize("seed", range(SEEDS))
async def test_healthy_topology_stays_calm_and_survives_a_blocked_minority(running, caplog, seed):
    random = Random(seed)
    voters = "abcde" if seed % 2 else "abc"
    tier = "pq"[: random.randint(1, 2)]
    workers = "xyz"[: random.randint(1, 3)]
    gateway = random.choice(voters)
    behind_nat = random.sample(workers, random.randint(1, len(workers)))
    names = voters + tier + workers

    def prepare(cluster):
        cluster.outsiders = tier + workers
        cluster.callers = set(workers)
        cluster.types = dict.fromkeys(tier, "Payment")
        for name in tier:
            cluster.block(name, random.choice(["refuse", "drop"]), sources=set(names) - {gateway, *tier})
        for name in behind_nat:
            cluster.block(name, random.choice(["refuse", "drop"]))

    async with running(names, "raft", prepare=prepare) as cluster:
        leader = cluster.leader()
        term = cluster[leader].raft.get_current_term()
        for _ in range(2):
            assert await cluster.call(gateway, of="Payment") <= set(tier)
            assert await cluster.call(random.choice(workers)) <= set(voters)
            await anyio.sleep(1.25 * LEASE)
        assert {cluster[name].raft.get_current_term() for name in voters} == {term}
        assert cluster.activations == 2 * len(KEYS)
        assert not any(node._parts.reach.faults for node in cluster.values())
        assert WITHDRAWS not in caplog.text

        blocked = random.sample(voters, random.randint(1, len(voters) // 2))
        for name in blocked:
            cluster.block(name, random.choice(["refuse", "drop"]), sources=set(names) - set(blocked))
        await served_by(cluster, set(voters) - set(blocked), random.choice(workers))
        assert cluster.withdrawn() <= set(blocked)


@pytest.mark.release
async def test_voter_that_its_peers_reach_through_nat_does_not_withdraw(running):
    def prepare(cluster):
        cluster.callers = {"c"}
        cluster.private = {"c": cluster.address("s")}
        cluster.block("s", "refuse")

    async with running("abc", "raft", prepare=prepare) as cluster:
        await anyio.sleep(2 * LEASE)
        assert not cluster.withdrawn()


@pytest.mark.release
@pytest.mark.parametrize(("blocked", "withdrawn"), [("a", {"a"}), ("ab", set())])
async def test_callers_make_a_host_withdraw_only_if_they_reach_another_one(running, caplog, blocked, withdrawn):
    async with running("abxy", prepare=only_calling("xy")) as cluster:
        for name in "xy":
            assert await cluster.call(name) == {"a", "b"}
        for name in blocked:
            cluster.block(name, "refuse", sources="xy")
        await anyio.sleep(3.5 * LEASE)
        assert cluster.withdrawn() == withdrawn
        assert caplog.text.count(WITHDRAWS) == len(withdrawn)


@pytest.mark.release
@pytest.mark.parametrize("workers_listen", [False, True])
async def test_idle_or_unreachable_workers_do_not_keep_a_blocked_host_in(running, workers_listen):
    async with running("abcxy", prepare=only_calling("xy")) as cluster:
        assert await cluster.call("a") == set("abc")
        if not workers_listen:
            for name in "xy":
                await cluster.call(name)
                cluster.block(name, "refuse")
        cluster.block("c", "refuse", sources="ab")
        await served_by(cluster, "ab", "a")


@pytest.mark.release
@pytest.mark.parametrize(("sources", "withdrawn"), [("ab", set()), ("abxy", {"c"})])
async def test_host_that_its_fellows_never_reached_stays_if_idle_workers_reach_it(running, sources, withdrawn):
    def prepare(cluster):
        cluster.callers.update("xy")
        cluster.block("c", "refuse", sources=sources)

    async with running("abcxy", prepare=prepare) as cluster:
        await anyio.sleep(3 * LEASE)
        assert cluster.withdrawn() == withdrawn


@pytest.mark.release
async def test_minority_of_old_nodes_does_not_make_a_shielded_tier_withdraw(running):
    async with running("pquvxy", prepare=only_calling("uvxy")) as cluster:
        for name in "xy":  # nodes of 0.6 never abstain
            cluster[name]._reach._needs.report = lambda peer, verdict, usable: verdict
        for name in "pq":
            cluster.block(name, "refuse", sources="xy")
        await anyio.sleep(2 * LEASE)
        assert not cluster.withdrawn()


async def test_only_host_stays_ready_but_warns_before_any_call_if_no_peer_reaches_it(running, caplog):
    async with running("axy", prepare=only_calling("xy")) as cluster:
        cluster.block("a", "refuse")
        await within(5 * LEASE, lambda: "no peer can connect to default:a" in caplog.text)
        assert cluster.not_ready("a") == []


@pytest.mark.release
async def test_messages_name_the_wrong_advertised_address_and_not_the_one_in_peers(running, caplog):
    async with running("abc", "raft") as cluster:
        await cluster.stop("c")
        wrong = cluster.address("s")
        cluster.block("s", "refuse")
        await cluster.start("c", advertise=wrong)
        await within(6 * LEASE, cluster.withdrawn)
        assert f"cannot connect to it at {wrong}" in caplog.text
        assert f"cannot connect to this node at {wrong}" in str(cluster.not_ready("c"))


@pytest.mark.release
async def test_node_stays_withdrawn_while_its_fellow_hosts_restart(running, caplog):
    async with running("abc") as cluster:
        cluster.block("c", "refuse")
        await within(30, cluster.withdrawn)
        for name in "ab":
            await anyio.sleep(3)
            await cluster.stop(name)
            await cluster.start(name)
        await anyio.sleep(2 * LEASE)
        assert cluster.withdrawn() == {"c"}
        assert caplog.text.count(WITHDRAWS) == 1


@pytest.mark.release
async def test_withdrawal_can_be_turned_off(running):
    async with running("abc", prepare=lambda cluster: cluster.directory.update(withdraw=False)) as cluster:
        cluster.block("c", "refuse")
        await anyio.sleep(3 * LEASE)
        assert cluster.not_ready("c") == []
        assert await cluster.call("a") == {"a", "b"}


@pytest.mark.release
async def test_leadership_leaves_a_blocked_zone_and_no_follower_counts_as_crashed(running):
    async with running("abcde", "raft") as cluster:
        leader = cluster.leader()
        neighbour, *others = sorted(set(cluster) - {leader})
        term = cluster[leader].raft.get_current_term()
        for name in (leader, neighbour):
            cluster.block(name, "refuse", sources=others)
        await within(60, lambda: cluster.withdrawn() == {leader, neighbour})
        await served_by(cluster, others, others[0])
        assert cluster.leader() in others
        assert cluster[others[0]].raft.get_current_term() <= term + 2
        assert not any(cluster[name].node_id in cluster[leader]._reach._crashes._histories for name in others)


@pytest.mark.release
async def test_draining_leader_passes_over_a_withdrawn_voter(running, caplog):
    caplog.set_level("INFO", "orbit_net.node")
    async with running("abc", "raft") as cluster:
        leader = cluster.leader()
        blocked, other = sorted(set(cluster) - {leader})
        cluster.block(blocked, "drop new")
        await within(60, lambda: cluster[leader]._parts.reach.withdrawn_peers)
        cluster[leader].leave()
        await within(30, lambda: "leadership was transferred" in caplog.text)
        assert f"leadership was transferred to default:{other}" in caplog.text


# --- placement -----------------------------------------------------------------------------------

FAST = {"disk": "fast"}


@pytest.mark.release
async def test_placement_holds_for_new_actors_rebalancing_and_withdrawal(running):
    def prepare(cluster):
        cluster.tags = {"a": FAST}

    placement = by_tags({"Where": FAST, "Stored": FAST})
    async with running("ab", later="c", is_durable=True, prepare=prepare, placement=placement) as cluster:
        assert await cluster.call("b") == {"a"}
        for key in KEYS:
            await cluster["b"].actors.proxy(Stored, key).add()
        await cluster.start("c")
        cluster.block("a", "refuse")
        await anyio.sleep(3 * LEASE)
        assert not cluster.withdrawn()
        assert len(cluster["a"].actors.actors) == 2 * len(KEYS)


@pytest.mark.parametrize("kind", ["static", "etcd"])
async def test_placement_may_depend_on_the_key(running, kind):
    async with running("ab", kind, placement=lambda actor, node: actor.key.key.startswith(node.id.key)) as cluster:
        assert await cluster.call("a", [f"b{key}" for key in KEYS]) == {"b"}


@pytest.mark.parametrize(
    ("placement", "error"), [(by_tags({}), "static directory"), (FAST, "placement is"), (served_by, "async")]
)
def test_placement_that_cannot_work_is_rejected(placement, error):
    node = {"name": "a", "data": ":memory:", "tags": FAST}
    config = NodeConfig.load(environment={}, node=node, peers={"a": "127.0.0.1:1", "b": "127.0.0.1:2"})
    with pytest.raises(ConfigurationError, match=error):
        OrbitNode(config, placement=placement)


@pytest.mark.parametrize("kind", ["static", "etcd"])
async def test_error_names_the_placement_only_if_that_excludes_the_hosts(running, kind):
    async with running("a", kind, placement=by_tags({"Where": FAST})) as cluster:
        directory = cluster["a"]._parts.directory
        for name in ("Where", "Unknown"):
            with pytest.raises(AddressableNotFound, match="no active node hosts") as caught:
                await directory.resolve_addressable(AddressableReference(name, NoKey()))
            assert ("placement=" in str(caught.value)) == (name == "Where")


@pytest.mark.parametrize("kind", ["static", "etcd"])
async def test_misspelt_type_in_by_tags_warns_once_and_restricts_nothing(running, kind, caplog):
    async with running("a", kind, placement=by_tags({"Wehre": FAST})) as cluster:
        assert await cluster.call("a") == {"a"}
    assert caplog.text.count("'Wehre'") == 1
