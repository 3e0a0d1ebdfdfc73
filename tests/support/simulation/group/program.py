"""The simulated program's participants and state machine. An account lists the tokens of the changes that made it."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from math import inf

from orbit_net.errors import TransactionRefused
from orbit_net.raft import UserCommand
from orbit_net.transactions import REMOVE

__all__ = ["INITIAL", "JOURNAL", "REFUSAL", "Account", "CommandFailed", "Journal", "Past", "Tally"]

INITIAL = [100, []]
REFUSAL = "not enough money"
JOURNAL = "the journal"
"""The name under which the history treats the state machine as one more account."""


class Account:
    """A balance that is never negative. ``on_apply`` is called for each operation."""

    def __init__(self, on_apply):
        self._on_apply = on_apply

    def initial(self, actor):
        return INITIAL

    def apply(self, state, operation):
        self._on_apply()
        if operation.operation_type == "close":
            return REMOVE
        (balance, tokens), (amount, token) = state, operation.operation_data
        if balance + amount < 0:
            raise TransactionRefused(REFUSAL)
        return [balance + amount, [*tokens, token]]


class Tally:
    """A count, with the ``edition`` of the program whose ``initial()`` it has started from."""

    def __init__(self, edition, on_apply):
        self._edition = edition
        self._on_apply = on_apply

    def initial(self, actor):
        return {"count": 0, "edition": self._edition}

    def apply(self, state, operation):
        self._on_apply()
        return state | {"count": state["count"] + 1}


class CommandFailed(Exception):
    """The result of a command that ``fails``."""


@dataclass
class Past:
    """What the state machines on one disk have done with the commands at some log indexes."""

    succeeded: set = field(default_factory=set)
    failed: set = field(default_factory=set)
    """The exceptions that the node has gone on from. Their cause has passed, so a replay would succeed."""
    unreadable: frozenset = frozenset()
    """The commands on which the current edition raises, although they have succeeded."""


class Journal:
    """A list of tokens. A text appends one, and returns its position. Another command counts on a tally.

    ``origin`` is the ``edition`` of the program whose constructor has made the initial state.
    """

    def __init__(self, edition, past, on_apply):
        self.origin, self.tokens, self.counts = edition, [], {}
        self._past = past
        self._on_apply = on_apply
        self._raised_at = inf

    def apply(self, index, command):
        if index > self._raised_at:
            self._past.failed.add(self._raised_at)
        if not isinstance(command, UserCommand):
            return None
        if index in self._past.unreadable:
            raise KeyError("a field that the old commands lack")
        if isinstance(command.value, dict):
            return self._count(index, command.value)
        self._past.succeeded.add(index)
        self.tokens.append(command.value)
        return len(self.tokens) - 1

    def _count(self, index, command):
        self._on_apply()
        if command.get("fails") and index not in self._past.failed:
            self._raised_at = index
            raise CommandFailed
        self.counts[command["count"]] = self.counts.get(command["count"], 0) + 1

    def snapshot(self):
        return json.dumps([self.origin, self.tokens, self.counts]).encode()

    def restore(self, data):
        self.origin, self.tokens, self.counts = json.loads(data)
