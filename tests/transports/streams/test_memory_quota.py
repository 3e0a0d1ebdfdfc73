"""Per-peer quotas on the memory of pending invocations and on activations."""

import gc
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._orbit_node.hosting.actor_server import ActivationQuota
from orbit_net._transports.streams.memory_quota import MOST_UNANSWERED, Budget, footprint
from orbit_net.model import AddressableReference, Invocation, StringKey

MIB = 1_048_576
REFERENCE = AddressableReference("Ledger", StringKey("a"))


def fill(allowance, size=10_000, held=0):
    """Take as much as there is, in questions of one size, and return how much that was."""
    before = allowance.held
    while allowance.take(size, held):
        pass
    return allowance.held - before


def test_memory_quota_caps_each_client_node_and_stream():
    budget = Budget(MOST_UNANSWERED)
    for client, least, most in ((True, 21 * MIB, 22 * MIB), (False, 127 * MIB, 128 * MIB)):
        allowance = Budget(MOST_UNANSWERED).allowance("one", client=client)
        assert least < fill(allowance) <= allowance.most <= most
    allowance, held = budget.allowance("10.0.0.1", client=True), 0
    while allowance.take(10_000, held):
        held += 10_000
    assert 16 * MIB < held < 19 * MIB
    assert allowance.take(10_000, 0), "another stream of the same peer"


@pytest.mark.slow
@pytest.mark.parametrize("greedy", [1, 10, 100, 900])
def test_greedy_clients_leave_memory_quota_for_later_clients_and_nodes(greedy):
    budget = Budget(MOST_UNANSWERED)
    clients = [budget.allowance(f"10.0.0.{number}", client=True) for number in range(greedy)]
    for allowance in clients:
        fill(allowance)
    assert fill(budget.allowance("late", client=True)) >= (3 * MIB if greedy <= 10 else 60_000)
    nodes = [budget.allowance(f"default:n{number}", client=False) for number in range(5)]
    assert min(map(fill, nodes)) > 20 * MIB
    assert budget.held < budget.limit


def test_free_memory_quota_shrinks_with_use_but_never_reaches_zero():
    budget = Budget(MOST_UNANSWERED)
    allowance = budget.allowance("10.0.0.1", client=True)
    rooms = [allowance.room]
    for _ in range(5):
        assert allowance.take(10_000, 0)
        rooms.append(allowance.room)
    assert rooms == sorted(rooms, reverse=True)
    assert rooms[-1] > 20 * MIB
    for number in range(200):
        fill(budget.allowance(f"10.0.1.{number}", client=True))
    assert 0 < allowance.room <= 65_536


SIZES = st.lists(st.tuples(st.integers(0, 5), st.booleans(), st.integers(1, 4_000_000)), max_size=60)


@pytest.mark.slow
@given(SIZES)
def test_memory_quota_stays_within_its_limit_and_returns_to_zero(steps):
    budget, taken = Budget(10_000_000), []
    for peer, client, size in steps:
        allowance = budget.allowance(str(peer), client=client)
        if allowance.take(size, 0):
            taken.append((allowance, size))
        assert budget.held == sum(size for _, size in taken) <= budget.limit
        assert allowance.held == sum(size for one, size in taken if one is allowance)
    for allowance, size in taken:
        allowance.give(size)
    assert budget.held == 0


@pytest.mark.slow
def test_memory_quota_retains_no_entry_for_departed_peers():
    budget = Budget(1_000)
    for number in range(100):
        assert budget.allowance(str(number), client=True).take(10, 0)
    gc.collect()
    assert len(budget._allowances) == 0


VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False, allow_infinity=False) | st.text(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text(max_size=3), inner),
    max_leaves=300,
)


def memory(value, seen):
    """Return how many bytes a JSON value takes."""
    if id(value) in seen:
        return 0
    seen.add(id(value))
    size = value.__sizeof__() + 16 * isinstance(value, (list, dict))
    if isinstance(value, dict):
        return size + sum(memory(key, seen) + memory(inner, seen) for key, inner in value.items())
    return size + sum(memory(inner, seen) for inner in value) if isinstance(value, list) else size


@pytest.mark.slow
@pytest.mark.cpython
@given(st.lists(VALUES), st.booleans(), st.booleans())
def test_decoded_arguments_never_use_more_memory_than_the_quota_charges(arguments, ascii_only, precise):
    text = json.dumps(arguments, separators=(",", ":"), ensure_ascii=ascii_only)
    charged = footprint(Invocation(REFERENCE, "m", text), len(text), precise=precise)
    assert memory(json.loads(text), set()) + text.__sizeof__() <= charged


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "most"),
    [
        ([list(range(1_000_000, 1_100_000))], 10),
        ([[number / 7 for number in range(50_000)]], 5),
        (["1,2,3,4,5,6,7,8,9\n" * 50_000], 5),
        (["so, as it were, a long text, with commas. " * 20_000], 4),
        (["\N{LATIN SMALL LETTER U WITH DIAERESIS}" * 500_000], 5),
    ],
    ids=["integers", "floats", "table in a text", "text", "umlauts"],
)
def test_memory_quota_charges_typical_actor_arguments_a_small_multiple_of_their_size(arguments, most):
    text = json.dumps(arguments, ensure_ascii=False)
    assert footprint(Invocation(REFERENCE, "m", text), len(text), precise=True) < most * len(text)


class Actor:
    """As far as its place is concerned."""

    def __init__(self, node, client, quiet_since=None):
        self.node, self.client, self.quiet_since = node, client, quiet_since

    @property
    def is_quiet(self):
        return self.quiet_since is not None

    def close(self):
        """Go at once."""
        self.node.leave(self)


class Node:
    """Has ``most`` places, and calls that end at once or never."""

    def __init__(self, most):
        self.most, self.actors, self.now = most, [], 0
        self.guests = ActivationQuota(lambda active: active < most)

    def call(self, client, *, quiet=True):
        """Call a new actor; return it, or None where it found no place."""
        self.now += 1
        if not self.guests.admit(client, len(self.actors)) or len(self.actors) >= self.most:
            return None
        actor = Actor(self, client, self.now if quiet else None)
        self.actors.append(actor)
        if client is not None:
            self.guests.enter(client, actor)
        return actor

    def leave(self, actor):
        """Let go of one."""
        self.actors.remove(actor)
        if actor.client is not None:
            self.guests.leave(actor.client, actor)


@pytest.mark.slow
@pytest.mark.parametrize(("quiet", "most"), [(True, 500), (False, 667)])
def test_one_client_cannot_take_all_activation_slots(quiet, most):
    """It gets half of them while its actors are idle, and two thirds otherwise."""
    node = Node(1_000)
    called = [node.call("a", quiet=quiet) for _ in range(3_000)]
    assert node.guests.count("a") == len(node.actors) == most
    assert (None in called) is not quiet
    assert node.call("b")
    assert node.call(None)


def test_activation_quota_evicts_the_longest_idle_actor_first():
    node = Node(100)
    first = [node.call("a") for _ in range(50)]
    for actor in first[:5]:
        actor.quiet_since = 1_000
    busy = first[5]
    busy.quiet_since = None
    for _ in range(10):
        node.call("a")
    assert [actor in node.actors for actor in first[:7]] == [True] * 6 + [False]


def test_nearly_full_node_evicts_idle_actors_of_its_largest_client():
    node = Node(100)
    for client in "aab":
        for _ in range(30):
            node.call(client)
    own = [node.call(None) for _ in range(80)]
    assert None not in own
    assert node.guests.count("a") < 15


def test_activation_quota_retains_no_entry_for_clients_without_actors():
    node = Node(10)
    for client in map(str, range(100)):
        node.call(client).close()
    assert " 0 actors of 0 clients" in repr(node.guests)
