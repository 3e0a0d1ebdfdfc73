"""The calls of a run, and the check that the last states explain all of them."""

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from math import inf

from support.simulation.violation import InvariantViolation

__all__ = ["Call", "History"]


@dataclass(eq=False)
class Call:
    """One call, which appends ``token`` to ``keys``. ``seen`` has the tokens of each actor before that.

    Its ``outcome`` is ``done``, ``unchanged`` or ``unknown``. Calls with one idempotency key have the same token.
    """

    token: str
    keys: tuple
    start: float
    end: float = inf
    outcome: str = "unknown"
    seen: dict = field(default_factory=dict)


class History:
    """The calls, the keys that the reminder of each token changes, and what the waiting reminders have seen."""

    def __init__(self):
        self.calls = []
        self.planned = {}
        self.effects = []

    def check(self, final):
        """Check the history against the last tokens of each actor."""
        where = defaultdict(list)
        for key, tokens in final.items():
            for token in tokens:
                where[token].append(key)
        self._check_counts(where)
        for key, tokens in [*self.effects, *(each for call in self.calls for each in call.seen.items())]:
            if final.get(key, [])[: len(tokens)] != tokens:
                raise InvariantViolation(f"{key} was seen with {tokens[-5:]}, which has never committed")
        self._check_order(final)

    def _check_counts(self, where):
        by_token = defaultdict(list)
        for call in self.calls:
            by_token[call.token].append(call)
        for token, calls in by_token.items():
            outcomes, applied = {call.outcome for call in calls}, sorted(calls[0].keys)
            allowed = [applied] if "done" in outcomes else [[], applied] if "unknown" in outcomes else [[]]
            if sorted(where[token]) not in allowed:
                raise InvariantViolation(f"{calls} have changed {where[token]}")
        for token, keys in self.planned.items():
            if Counter(where[f"after-{token}"]) != Counter(keys if where[token] else ()):
                raise InvariantViolation(f"the reminder of {token} for {keys} has changed {where[f'after-{token}']}")

    def _check_order(self, final):
        """Look for a cycle in the order of the writes, of the reads between them, and of real time."""
        graph = TopologicalSorter()
        for tokens in final.values():
            for earlier, later in pairwise(tokens):
                graph.add(later, earlier)
        spans = {}
        for call in self.calls:
            start, end = spans.get(call.token, (inf, inf))
            spans[call.token] = min(start, call.start), min(end, call.end if call.seen else inf)
            for key, seen in call.seen.items():
                tokens = final.get(key, [])
                graph.add(call.token, *seen[-1:])
                if call.outcome == "done" and key in call.keys:
                    if tokens[len(seen) : len(seen) + 1] != [call.token]:
                        raise InvariantViolation(f"{call.token} does not follow what it has seen in {key}")
                elif len(seen) < len(tokens):
                    graph.add(tokens[len(seen)], call.token)
        for token, (start, _) in spans.items():
            graph.add(token, *(other for other, (_, end) in spans.items() if end < start))
        try:
            graph.prepare()
        except CycleError as error:
            raise InvariantViolation(f"the calls are not strictly serializable: {error.args[1]}") from None
