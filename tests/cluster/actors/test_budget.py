"""How the memory for unanswered questions is shared. No event loop here."""

import gc
import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._cluster.actors.memory_quota import MOST_UNANSWERED, Budget, footprint
from orbit_net.model import AddressableReference, Invocation, StringKey

MIB = 1_048_576
REFERENCE = AddressableReference("Ledger", StringKey("a"))


def fill(allowance, size=10_000, held=0):
    """Take as much as there is, in questions of one size, and return how much that was."""
    before = allowance.held
    while allowance.take(size, held):
        pass
    return allowance.held - before


def test_what_each_may_have():
    """A client some 20 MiB when it is alone, a node a quarter of everything, and one stream not all of it."""
    budget = Budget(MOST_UNANSWERED)
    for client, least, most in ((True, 21 * MIB, 22 * MIB), (False, 127 * MIB, 128 * MIB)):
        allowance = Budget(MOST_UNANSWERED).allowance("one", client=client)
        assert least < fill(allowance) <= allowance.most <= most
    allowance, held = budget.allowance("10.0.0.1", client=True), 0
    while allowance.take(10_000, held):
        held += 10_000
    assert 16 * MIB < held < 19 * MIB
    assert allowance.take(10_000, 0), "another stream of the same peer"


@pytest.mark.parametrize("greedy", [1, 10, 100, 900])
def test_nobody_is_left_out(greedy):
    """However many clients take what they can get, whoever comes after them has room, and nodes have plenty."""
    budget = Budget(MOST_UNANSWERED)
    clients = [budget.allowance(f"10.0.0.{number}", client=True) for number in range(greedy)]
    for allowance in clients:
        fill(allowance)
    assert fill(budget.allowance("late", client=True)) >= (3 * MIB if greedy <= 10 else 60_000)
    nodes = [budget.allowance(f"default:n{number}", client=False) for number in range(5)]
    assert min(map(fill, nodes)) > 20 * MIB
    assert budget.held < budget.limit


def test_how_much_room_there_is():
    """It shrinks with what is taken, and is never less than a little for who has nothing."""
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


SIZES = st.lists(st.tuples(st.integers(0, 5), st.booleans(), st.integers(1, 4_000_000), st.booleans()), max_size=60)


@pytest.mark.slow
@given(SIZES)
def test_what_was_taken_is_given_back(steps):
    """The sums are those of the questions and answers that are there, never more than the limit, and 0 in the end."""
    budget, taken = Budget(10_000_000), []
    for peer, client, size, answer in steps:
        allowance = budget.allowance(str(peer), client=client)
        if allowance.keep(size) if answer else allowance.take(size, 0):
            taken.append((allowance, size))
        assert budget.held == sum(size for _, size in taken) <= budget.limit
        assert allowance.held == sum(size for one, size in taken if one is allowance)
    for allowance, size in taken:
        allowance.give(size)
    assert budget.held == 0


@pytest.mark.slow
def test_nobody_is_remembered():
    """Once a peer has neither a stream nor a question."""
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
def test_no_arguments_take_more_than_they_are_charged(arguments, ascii_only, precise):
    """Of whatever shape, in ASCII or not, looked at twice or once."""
    text = json.dumps(arguments, separators=(",", ":"), ensure_ascii=ascii_only)
    charged = footprint(Invocation(REFERENCE, "m", text), len(text), precise=precise)
    assert memory(json.loads(text), set()) + text.__sizeof__() <= charged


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
def test_what_everyday_arguments_are_charged(arguments, most):
    """So many times their text at the most, at a closer look."""
    text = json.dumps(arguments, ensure_ascii=False)
    assert footprint(Invocation(REFERENCE, "m", text), len(text), precise=True) < most * len(text)
