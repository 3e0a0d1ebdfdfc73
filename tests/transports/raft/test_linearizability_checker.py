"""The linearizability checker that other tests rely on."""

import itertools
from random import Random

import pytest

from support.simulation.linearizability import Operation, is_linearizable

pytestmark = pytest.mark.once


def op(kind, argument, result, called, returned):
    return Operation(kind, argument, result, called, returned)


@pytest.mark.parametrize(
    ("expected", "operations"),
    [
        (True, []),
        (True, [op("write", 1, None, 0, 1), op("read", None, 1, 2, 3)]),
        (False, [op("write", 1, None, 0, 1), op("read", None, None, 2, 3)]),  # a stale read
        (True, [op("write", 1, None, 0, 5), op("read", None, None, 1, 2)]),  # concurrent: before the write
        (True, [op("write", 1, None, 0, 5), op("read", None, 1, 1, 2)]),  # concurrent: after it
        (False, [op("write", 1, None, 0, 9), op("read", None, 1, 1, 2), op("read", None, None, 3, 4)]),  # back in time
        (True, [op("write", 1, None, 0, None), op("read", None, None, 5, 6)]),  # lost, or late
        (True, [op("write", 1, None, 0, None), op("read", None, 1, 5, 6)]),
        (False, [op("read", None, 1, 0, 1), op("write", 1, None, 2, 3)]),  # from the future
        (True, [op("cas", (None, 1), True, 0, 1), op("cas", (None, 2), False, 2, 3)]),
        (False, [op("cas", (None, 1), True, 0, 1), op("cas", (None, 2), True, 2, 3)]),  # both cannot have won
        (True, [op("cas", (None, 1), None, 0, None), op("read", None, 1, 5, 6)]),
        (True, [op("write", 1, None, 0, None), op("cas", (None, 2), False, 5, 6)]),  # seen only by a swap that fails
        # A write of the value that is there has to come after the other one.
        (True, [op("write", None, None, 0, 1), op("write", 1, None, 0, 1), op("read", None, None, 2, 3)]),
    ],
)
def test_linearizability_checker_classifies_known_histories_correctly(expected, operations):
    assert is_linearizable(operations) is expected


@pytest.mark.slow
@pytest.mark.parametrize(("last", "expected"), [("first", True), ("second", True), ("never written", False)])
def test_linearizability_checker_scales_to_100_writes_of_unknown_outcome(last, expected):
    operations = [op("write", "first", None, 0, 1), op("write", "second", None, 0, 2)]
    operations += [op("write", number, None, 3, None) for number in range(100)]
    for number in range(40):  # forty are read in the end, or the checker would take them all for one value
        operations.append(op("read", None, number, 10 + 2 * number, 11 + 2 * number))
    operations.append(op("read", None, last, 4, 5))
    assert is_linearizable(operations) is expected


def test_linearizability_checker_scales_to_many_ambiguous_failed_swaps():
    operations = [op("write", number, None, 0, None) for number in range(60)]
    for at in range(0, 80, 4):
        operations += [op("write", "x", None, at, at + 1), op("cas", ("x", "y"), False, at + 2, at + 3)]
    assert is_linearizable(operations)
    assert not is_linearizable([*operations, op("read", None, "never written", 90, 91)])


def by_trying_all(operations):
    """Try every order; the second, dumb implementation."""
    for count in range(len(operations) + 1):
        for order in itertools.permutations(operations, count):
            if any(o.returned is not None and o not in order for o in operations):
                continue
            if any(b.returned is not None and b.returned < a.called for a, b in itertools.combinations(order, 2)):
                continue
            state, good = None, True
            for o in order:
                if o.kind == "read":
                    good = good and (o.returned is None or o.result == state)
                elif o.kind == "write":
                    state = o.argument
                else:
                    won = state == o.argument[0]
                    good = good and (o.returned is None or o.result == won)
                    state = o.argument[1] if won else state
            if good:
                return True
    return False


@pytest.mark.parametrize(("values", "unknown"), [(2, 0.2), (2, 0.5), (4, 0.5)])
def test_linearizability_checker_agrees_with_brute_force(values, unknown):
    random = Random(3)
    answers = []
    for _ in range(400):
        operations = []
        for _ in range(random.randrange(1, 6)):
            called = random.randrange(8)
            returned = None if random.random() < unknown else called + random.randrange(1, 5)
            kind = random.choice(["read", "write", "cas"])
            old, new = random.choice([None, *range(values)]), random.randrange(values)
            argument = {"read": None, "write": new, "cas": (old, new)}[kind]
            result = {"read": old, "write": None, "cas": random.random() < 0.5}[kind]
            operations.append(op(kind, argument, result, called, returned))
        expected = by_trying_all(operations)
        answers.append(expected)
        assert is_linearizable(operations) is expected, operations
    assert 40 < sum(answers) < 360
