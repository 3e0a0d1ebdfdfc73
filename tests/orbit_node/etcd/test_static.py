"""StaticNodeResolver: placement, status changes and leases."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from orbit_net.directory import StaticNodeResolver, by_tags, choose
from orbit_net.errors import AddressableNotFound, ConfigurationError, NodeNotFound
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeLease, NodeStatus, StringKey

pytestmark = pytest.mark.anyio

NODES = [NodeInfo(NodeId(name), name, 1, NodeCapabilities(("Account",))) for name in ("a", "b", "c")]
KEYS = [AddressableReference("Account", StringKey(str(number))) for number in range(300)]


def owners(directory):
    """Return who owns each actor."""
    return {key: directory.cached_owner(key) for key in KEYS}


async def test_static_placement_is_balanced_and_independent_of_node_order():
    first, second = StaticNodeResolver(NODES), StaticNodeResolver(NODES[::-1])
    assert owners(first) == owners(second)
    shares = [list(owners(first).values()).count(info.id) for info in NODES]
    assert min(shares) > 60
    assert await first.resolve_addressable(KEYS[0]) == first.cached_owner(KEYS[0])
    assert await first.resolve_node(NodeId("b")) == "b:1"


async def test_draining_a_node_reassigns_only_its_own_actors():
    directory, seen = StaticNodeResolver(NODES, local=NodeId("a")), []
    stop = directory.subscribe(lambda node, status: seen.append((node.key, status)))
    before = owners(directory)
    await directory.set_status(NodeStatus.DRAINING)
    after = owners(directory)
    assert {key for key in KEYS if before[key] != after[key]} == {key for key in KEYS if before[key] == NodeId("a")}
    directory.node_status(NodeId("a"), NodeStatus.ACTIVE)
    assert owners(directory) == before
    assert seen == [("a", NodeStatus.DRAINING), ("a", NodeStatus.ACTIVE)]
    stop()
    directory.node_status(NodeId("stranger"), NodeStatus.STOPPED)
    directory.remove(NodeId("c"))
    assert len(seen) == 2
    assert directory.others() == (NodeId("b"),)


async def test_actor_placement_failure_is_retryable_only_if_an_eligible_node_may_return():
    here = NodeInfo(NodeId("d"), "d", 1, NodeCapabilities(("Ghost",)))
    nodes = [NODES[0], here]
    directory = StaticNodeResolver(nodes, local=here.id, placement=lambda reference, _: str(reference.key) != "lost")

    async def is_retryable(kind, key):
        with pytest.raises(AddressableNotFound) as caught:
            await directory.resolve_addressable(AddressableReference(kind, StringKey(key)))
        return caught.value.retryable

    directory.node_status(NodeId("a"), NodeStatus.DRAINING)
    assert await is_retryable("Account", "1")
    assert not await is_retryable("Account", "lost")
    assert not await is_retryable("Book", "1")
    await directory.set_status(NodeStatus.DRAINING)
    assert not await is_retryable("Account", "1")


async def test_adding_or_removing_a_node_updates_cached_placements_immediately():
    long = AddressableReference("Account", StringKey("x" * 1_000))
    directory = StaticNodeResolver(NODES[:2])
    before = owners(directory) | {long: directory.cached_owner(long)}
    directory.add(NODES[2])
    assert owners(directory) == owners(StaticNodeResolver(NODES)) != before
    directory.remove(NodeId("c"))
    assert owners(directory) | {long: directory.cached_owner(long)} == before


async def test_actor_rejected_by_its_node_is_placed_elsewhere_until_that_node_is_active_again():
    directory, key = StaticNodeResolver(NODES), KEYS[0]
    first = directory.cached_owner(key)
    directory.disowned(key, first)
    second = directory.cached_owner(key)
    assert second != first
    directory.disowned(key, second, found=first)
    assert directory.cached_owner(key) == first
    for info in NODES:
        directory.disowned(key, info.id)
    assert directory.cached_owner(key) == first, "all of them cannot be right"
    directory.node_status(second, NodeStatus.DRAINING)
    directory.node_status(second, NodeStatus.ACTIVE)
    assert directory.cached_owner(key) == second


async def test_static_resolver_rejects_unknown_nodes_unknown_types_and_duplicates():
    directory = StaticNodeResolver(NODES)
    with pytest.raises(NodeNotFound):
        await directory.resolve_node(NodeId("d"))
    with pytest.raises(AddressableNotFound, match="NodeCapabilities"):
        await directory.resolve_addressable(AddressableReference("Ghost", StringKey("")))
    with pytest.raises(ConfigurationError, match="twice"):
        StaticNodeResolver([*NODES, NODES[0]])
    directory.add(NodeInfo(NodeId("d"), "d", 2))
    assert await directory.resolve_node(NodeId("d")) == "d:2"
    assert choose(KEYS[0], []) is None


async def test_node_with_zero_capacity_is_assigned_no_actors():
    directory = StaticNodeResolver([*NODES, NodeInfo(NodeId("d"), "d", 1, NodeCapabilities(("Account",), 0))])
    assert owners(directory) == owners(StaticNodeResolver(NODES))
    here = NodeId("a")
    limited = StaticNodeResolver([NodeInfo(here, "a", 1, NodeCapabilities(("Account",), 2))], local=here)
    assert [limited.has_room(active) for active in (0, 1, 2, 3)] == [True, True, False, False]
    for local in (None, here):
        assert StaticNodeResolver(NODES, local=local).has_room(10**9)


async def test_static_placement_honours_tags_and_custom_predicates():
    tagged = [replace(info, capabilities=replace(info.capabilities, tags={"zone": info.id.key})) for info in NODES]
    zoned = StaticNodeResolver(tagged, placement=by_tags({"Account": {"zone": "b"}, "Ghost": {"zone": "nowhere"}}))
    assert set(owners(zoned).values()) == {NodeId("b")}
    assert owners(StaticNodeResolver(tagged, placement=by_tags({}))) == owners(StaticNodeResolver(NODES))

    def own(reference, info):
        return (int(str(reference.key)) % 2 == 0) == (info.capabilities.tags["zone"] == "a")

    found = owners(StaticNodeResolver(tagged, placement=own))
    assert {key for key in KEYS if found[key] == NodeId("a")} == {key for key in KEYS if int(str(key.key)) % 2 == 0}


async def test_node_with_an_expired_lease_counts_as_stopped_until_renewed():
    now = datetime(2026, 1, 1, tzinfo=UTC)
    time, minute = [now], timedelta(minutes=1)

    def leased(until):
        return replace(NODES[0], lease=NodeLease(NodeId("a"), until, until))

    directory, seen = StaticNodeResolver([leased(now + minute), *NODES[1:]], clock=lambda: time[0]), []
    directory.subscribe(lambda node, status: seen.append((node.key, status)))
    before = owners(directory)
    assert before == owners(StaticNodeResolver(NODES))
    time[0] += minute
    assert owners(directory) == owners(StaticNodeResolver(NODES[1:]))
    assert directory.others() == (NodeId("b"), NodeId("c"))
    directory.node_status(NodeId("a"), NodeStatus.ACTIVE)  # it may say what it likes
    assert directory.others() == (NodeId("b"), NodeId("c"))
    assert seen == [("a", NodeStatus.STOPPED)]
    directory.add(leased(now + 3 * minute))
    assert owners(directory) == before
    assert seen[1:] == [("a", NodeStatus.ACTIVE)]


@pytest.mark.parametrize(
    ("required", "cause"), [({int: {"zone": "b"}}, "name of an actor type"), ({"Account": ["fast"]}, "a mapping")]
)
def test_by_tags_refuses_a_rule_that_it_cannot_apply(required, cause):
    with pytest.raises(ConfigurationError, match=cause):
        by_tags(required)


def test_by_tags_warns_only_of_the_types_that_no_node_hosts(caplog):
    reports = NodeInfo(NodeId("reports"), "127.0.0.1", 1, NodeCapabilities(("Report",)))
    placement = by_tags({"Report": {"disk": "fast"}, "Acount": {"zone": "b"}})
    assert owners(StaticNodeResolver([*NODES, reports], placement=placement)) == owners(StaticNodeResolver(NODES))
    [warning] = caplog.messages
    assert "'Acount'" in warning
