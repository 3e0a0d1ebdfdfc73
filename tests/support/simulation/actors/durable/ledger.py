"""The ledger outside the cluster, which checks each commit and each response."""

from __future__ import annotations

import json

from orbit_net._actors.state.ids import reference_of
from support.simulation.violation import InvariantViolation

__all__ = ["Ledger"]


class Ledger:
    """``entries`` has the stored operation numbers of each wallet, by key."""

    def __init__(self, world):
        self.entries = {}
        self.commits = self.transactions = 0
        self._world = world
        self._balances = {}
        self._fences = {}
        self._denied = set()
        self._planned = set()

    def _require(self, holds, text):
        if not holds:
            self._world.broke(InvariantViolation(text))

    def committed(self, writes):
        """Check a commit: entries are only appended, once each, and the total stays zero."""
        if writes[0].actor.startswith("#schema/"):
            return
        self.commits += 1
        self.transactions += len(writes) > 1
        for write in writes:
            if write.data is None:
                continue
            key, document = reference_of(write.actor).key.key, json.loads(write.data)
            pairs = (document["state"] or {"entries": []})["entries"]
            numbers, before = [number for number, _ in pairs], self.entries.get(key, [])
            self._world.say(f"store: {key} has {numbers[-5:]} under {write.fence}")
            self._require(numbers[: len(before)] == before, f"{key} had {before}, and is overwritten with {numbers}")
            self._require(len(set(numbers)) == len(numbers), f"{key} has an operation twice: {numbers}")
            self._require(write.fence >= self._fences.get(key, 0), f"{key} is saved by a superseded activation")
            self.entries[key], self._fences[key] = numbers, write.fence
            self._balances[key] = sum(amount for _, amount in pairs)
            self._check_denied(key)
            self._planned.update((key, int(name)) for name in document.get("reminders", ()))
        self._require(sum(self._balances.values()) == 0, f"the total has changed: {self._balances}")

    def acknowledged(self, number, key, position, others):
        """Check that an operation is stored where its result says, and in the ``others``."""
        self._require(self.entries.get(key, [])[position - 1 : position] == [number], f"{key} has lost {number}")
        for other in others:
            self._require(number in self.entries.get(other, ()), f"{other} lacks its part of {number}")

    def denied(self, number, key):
        """Check, now and later, that an operation which was reported as failed has no effect."""
        self._denied.add((key, number))
        self._check_denied(key)

    def _check_denied(self, key):
        applied = [number for number in self.entries.get(key, ()) if (key, number) in self._denied]
        self._require(not applied, f"{key} has {applied}, which were reported as failed")

    def read(self, key, before, seen):
        """Check that a read shows all that was stored ``before`` it started, and nothing that is not stored."""
        self._require(seen[: len(before)] == before, f"a read of {key} gives {seen}, after {before} was stored")
        self._require(self.entries.get(key, [])[: len(seen)] == seen, f"a read of {key} gives unsaved {seen}")

    @property
    def reminders(self):
        """The number of reminders that were saved."""
        return len(self._planned)

    def unfired(self):
        """Return the saved reminders whose turn has not been saved."""
        return sorted((key, number) for key, number in self._planned if -number not in self.entries[key])
