"""A linearizability checker for one register (Wing and Gong's search with Lowe's memoization)."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

__all__ = ["Operation", "is_linearizable"]

_UNSEEN = object()
"""Replaces every value that no operation reads or expects: they are indistinguishable."""


@dataclass(eq=False)
class Operation:
    """A read, write or cas. A cas takes ``(expected, new)`` and returns whether it wrote.

    ``returned`` is None if the outcome is unknown: it may take effect at any time after ``called``, or never.
    """

    kind: str
    argument: Any
    result: Any
    called: float
    returned: float | None


def _after(state, operation):
    """Return (possible, the register afterwards)."""
    known = operation.returned is not None
    if operation.kind == "write":
        return True, operation.argument
    if operation.kind == "read":
        return operation.result == state, state
    expected, new = operation.argument
    succeeds = state == expected
    return not known or operation.result == succeeds, new if succeeds else state


def _writes(operation):
    """Whether an operation of known outcome has written."""
    return operation.kind == "write" or (operation.kind == "cas" and operation.result)


def _simplified(operations):
    """Return the relevant operations in call order, with all unobserved values merged into one."""
    operations = [o for o in operations if o.kind != "read" or o.returned is not None]
    seen = {o.result if o.kind == "read" else o.argument[0] for o in operations if o.kind != "write"}

    def simple(operation):
        if operation.kind == "cas":
            expected, new = operation.argument
            return replace(operation, argument=(expected, new if new in seen else _UNSEEN))
        return operation if operation.argument in seen else replace(operation, argument=_UNSEEN)

    return sorted(map(simple, operations), key=lambda o: o.called)


def _steps(operations, done, state):
    """Return (index, the register afterwards) of each operation that is worth trying next, the most likely last."""
    pending = [(i, o) for i, o in enumerate(operations) if not done >> i & 1]
    # An operation called after another has returned must be ordered after it.
    horizon = min(o.returned for _, o in pending if o.returned is not None)
    known, unknown = [], {}
    for i, operation in pending:
        if operation.called > horizon:
            break
        possible, after = _after(state, operation)
        if operation.returned is None:  # it stays ready for ever: of those that do the same, one is as good as another
            unknown.setdefault((operation.kind, operation.argument), (i, after))
        elif possible and not _writes(operation):
            return [(i, after)]  # a read-only operation can always be ordered first
        elif possible:
            known.append((i, after))
    return [*unknown.values(), *sorted(known, key=lambda step: -operations[step[0]].returned)]


def is_linearizable(operations, initial=None):
    """Return whether a sequential order explains all results and respects real-time order.

    Operations with unknown outcome are optional, so a search state that used fewer of them dominates one that used
    more. Without this pruning, each of them doubles the cost of backtracking.
    """
    operations = _simplified(operations)
    known = sum(1 << i for i, o in enumerate(operations) if o.returned is not None)
    reached = {}
    stack = [(0, initial)]
    while stack:
        before, state = stack.pop()
        if before & known == known:
            return True
        for i, after in _steps(operations, before, state):
            done = before | 1 << i
            ways = reached.setdefault((done & known, after), [])
            if not any(way & done == way for way in ways):
                ways.append(done)
                stack.append((done, after))
    return False
