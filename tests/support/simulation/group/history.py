"""The clients' history, and its check for strict serializability and for exactly-once keys.

The order of each account's versions is known: from the group's applied entries, or from the tokens in a final state.
The history is strictly serializable if the graph of those orders, of the reads and of real time has no cycle (Adya,
1999). A refusal counts as a read of any version that has too little money.
"""

from __future__ import annotations

import json
from collections import defaultdict
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from math import inf
from typing import Any

from orbit_net._transports.transactions.replicated.rows import state_row
from support.simulation.group.program import INITIAL, JOURNAL
from support.simulation.violation import InvariantViolation

__all__ = ["Call", "Change", "History", "Request"]

_ACCOUNT_ROWS = state_row("Account", "")


@dataclass(eq=False)
class Call:
    """One call of a request. ``outcome`` is done, refused, reused, aborted or unknown."""

    name: str
    start: float
    end: float = inf
    outcome: str = "unknown"
    result: Any = None
    withdrawal: tuple | None = None
    """The account and the amount of its last attempt."""
    reads: dict = field(default_factory=dict)

    def __repr__(self):
        return f"<{self.name} {self.outcome}, {self.start:.3f} to {self.end:.3f}>"


@dataclass(eq=False)
class Request:
    """What must take effect at most once. With a key it may have several calls."""

    name: str
    key: str | None
    calls: list = field(default_factory=list)
    rival: Request | None = None
    """Another request with the same key."""

    @property
    def start(self):
        return self.calls[0].start

    @property
    def end(self):
        return min((call.end for call in self.calls if call.outcome == "done"), default=inf)

    def __repr__(self):
        return f"<{self.name}: {self.calls}>"


@dataclass(eq=False)
class Change:
    """What an attempt has read and wants to write. An amount of None removes its account."""

    request: Request
    amounts: dict
    reads: dict = field(default_factory=dict)
    result: Any = None
    """What its function has returned."""


class History:
    """The requests, and their attempts by token."""

    def __init__(self):
        self.requests = []
        self.changes = {}
        self.committed = {}
        """After :meth:`check`, the token of each request that has taken effect."""
        self._entries = {}
        self._parts = {}

    def applied(self, index, writes):
        """Record the rows that a member has written for an entry."""
        if self._entries.setdefault(index, writes) != writes:
            raise InvariantViolation(f"the members have applied different entries {index}")

    def shared(self, writes, parts):
        """Record the rows that each request has written, in an entry with ``writes``."""
        self._parts[json.dumps(writes)] = parts

    def check(self, final):
        """Check the history, given the last state of each account and of the journal."""
        orders = {name: state[1] for name, state in final.items() if not _is_replicated(name)}
        orders |= self._replicated_orders(final)
        self._check_atomic(orders)
        for request in self.requests:
            self._check_outcomes(request, orders[JOURNAL])
        versions = {name: self._replay(name, tokens) for name, tokens in orders.items()}
        for name, state in final.items():
            if versions[name][-1] != state:
                raise InvariantViolation(f"{name} ends as {state}, but its commits give {versions[name][-1]}")
        writers = {name: [self.changes[token].request for token in tokens] for name, tokens in orders.items()}
        _check_order(writers, list(self._observations(versions)))

    def _replicated_orders(self, final):
        orders = {name: [] for name in final if _is_replicated(name)}
        entries = [writes for _, writes in sorted(self._entries.items())]
        for writes in [part for each in entries for part in self._parts.get(json.dumps(each), [each])]:
            states = {row.split("/", 2)[2]: text for row, text in writes.items() if row.startswith(_ACCOUNT_ROWS)}
            for name in states:  # a removal always comes with a deposit, which has the token
                orders[name].append(json.loads(next(filter(None, states.values())))[1][-1])
        return orders

    def _check_atomic(self, orders):
        written = defaultdict(list)
        for name, tokens in orders.items():
            for token in tokens:
                written[token].append(name)
        for token, names in written.items():
            change = self.changes[token]
            if sorted(names) != sorted(change.amounts):
                raise InvariantViolation(f"{token} has changed {names}, and not each of {list(change.amounts)} once")
            if self.committed.setdefault(change.request, token) != token:
                raise InvariantViolation(f"{change.request} has committed twice")

    def _check_outcomes(self, request, journal):
        token = self.committed.get(request)
        if request.rival in self.committed:
            if token is not None:
                raise InvariantViolation(f"{request} and {request.rival} have both committed, with one key")
        elif any(call.outcome == "reused" for call in request.calls):
            raise InvariantViolation(f"{request} was refused for its key, which no other request has used")
        done = [call for call in request.calls if call.outcome == "done" and not call.reads]
        if token is None:
            if done:
                raise InvariantViolation(f"{request} was acknowledged, but is lost")
            return
        if all(call.outcome in ("aborted", "refused") for call in request.calls):
            raise InvariantViolation(f"{request} was reported as aborted, but has committed")
        change = self.changes[token]
        expected = journal.index(token) if JOURNAL in change.amounts else change.result
        for call in done:
            if call.result != expected:
                raise InvariantViolation(f"{call} has returned {call.result}, and not {expected}")

    def _replay(self, name, tokens):
        """Return the versions that an account has by the model."""
        versions = [INITIAL]
        for token in tokens:
            (balance, earlier), amount = versions[-1], self.changes[token].amounts[name]
            if amount is not None and balance + amount < 0:
                raise InvariantViolation(f"{token} has overdrawn {name}")
            versions.append(INITIAL if amount is None else [balance + amount, [*earlier, token]])
        return versions

    def _observations(self, versions):
        """Yield each reader with an account, the numbers of the versions that it may have seen, and what follows it."""

        def matching(name, state):
            return [number for number, version in enumerate(versions[name]) if version == state]

        for request in self.requests:
            is_committed = request in self.committed
            for name, state in self.changes[self.committed[request]].reads.items() if is_committed else ():
                yield request, name, matching(name, state), None
            for call in request.calls:
                for name, state in call.reads.items():
                    yield call, name, matching(name, state), None
                if call.outcome == "refused":  # once its key has committed, a call must return that result
                    name, amount = call.withdrawal
                    poor = [number for number, (balance, _) in enumerate(versions[name]) if balance < amount]
                    yield call, name, poor, request if is_committed else None


def _is_replicated(name):
    return name.startswith("Account/")


def _check_order(writers, observations):
    """Raise unless one serial order explains all. The version ``n`` of an account is that of its ``n``-th writer."""
    events = [*(each for order in writers.values() for each in order), *(each[0] for each in observations)]
    earlier = {event: {} for event in events}  # dicts, whose order does not depend on addresses
    for event, before in earlier.items():
        before.update((other, None) for other in earlier if other.end < event.start)

    def add(first, second):
        if first is not None and second is not None and first is not second:
            earlier[second][first] = None

    def neighbours(name, number):
        return [None, *writers[name], None][number : number + 2]

    for order in writers.values():
        for pair in pairwise(order):
            add(*pair)
    for reader, name, numbers, successor in observations:
        if not numbers:
            raise InvariantViolation(f"no committed state of {name} explains {reader}")
        add(neighbours(name, numbers[0])[0], reader)
        add(reader, neighbours(name, numbers[-1])[1])
        add(reader, successor)
    ancestors = {}
    try:
        for event in TopologicalSorter(earlier).static_order():
            ancestors[event] = set(earlier[event]).union(*(ancestors[each] for each in earlier[event]))
    except CycleError as error:
        raise InvariantViolation(f"the history is not strictly serializable: {error.args[1]}") from None

    def fits(reader, writer, successor):
        return reader not in ancestors.get(writer, ()) and successor not in ancestors[reader]

    for reader, name, numbers, _ in observations:
        if not any(fits(reader, *neighbours(name, number)) for number in numbers):
            raise InvariantViolation(f"no state of {name} at the time explains {reader}")
