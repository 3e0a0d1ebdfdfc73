"""The simulated program's participant and state machine. Each state lists the tokens of the changes that made it."""

from __future__ import annotations

import json

from orbit_net.errors import TransactionRefused
from orbit_net.raft import UserCommand
from orbit_net.transactions import REMOVE

__all__ = ["INITIAL", "JOURNAL", "REFUSAL", "Account", "Journal"]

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


class Journal:
    """A list of tokens. A command appends one, and returns its position."""

    def __init__(self):
        self.tokens = []

    def apply(self, index, command):
        if not isinstance(command, UserCommand):
            return None
        self.tokens.append(command.value)
        return len(self.tokens) - 1

    def snapshot(self):
        return json.dumps(self.tokens).encode()

    def restore(self, data):
        self.tokens = json.loads(data)
