"""The global history of activations and turns, and its safety invariants."""

from __future__ import annotations

from contextlib import contextmanager

from orbit_net.actors import current_invocation
from support.simulation.violation import InvariantViolation

__all__ = ["Ledger"]


_LATE = 0.1
"""Seconds after the end of a client's patience at which its method may still begin, on a network that works."""


class Ledger:
    """Records the start and end of each actor turn and lifecycle hook.

    Only a paused process may have a turn open when the next activation starts: it cannot detect the expiry of its lease
    until it resumes and reads the clock.
    """

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self._fences = {}
        self._numbers = {}  # of each activation, where the directory has no fences
        self._alive = {}  # the host and incarnation of each activation, likewise
        self._running = {}
        self._begun = set()
        self.denied = set()
        self._timely = {}  # whether a turn has ended before the next activation began
        self.kept = {}
        """The acknowledged writes, by actor."""
        self.turns = self.activations = 0

    def _broken(self, text):
        self._world.broke(InvariantViolation(text))

    # --- turns -----------------------------------------------------------------------------------

    def fence_of(self, account):
        """Return the fence of an activation. A static directory has none, so activations are numbered here."""
        if self._cluster.variant.static:
            return self._numbers.setdefault(account, len(self._numbers) + 1)
        return current_invocation().fence

    @contextmanager
    def _alone(self, reference, host, *, begins):
        """Under a static directory, an activation starts only after the previous one was deactivated or killed."""
        if begins and self._cluster.variant.static:
            other, life = self._alive.get(reference, (host, None))
            if other.up and other.lives == life:
                self._broken(f"{reference} is activated on {host.name} while it is active on {other.name}")
            self._alive[reference] = host, host.lives
        try:
            yield
        finally:
            if not begins:
                self._alive.pop(reference, None)

    @contextmanager
    def hook(self, account, member, *, begins):
        """Record an activation or deactivation hook."""
        reference, fence = account.reference, self.fence_of(account)
        if begins:
            self.activations += 1
            before = self._fences.get(reference, 0)
            if fence <= before:
                self._broken(f"{reference} is activated with fence {fence} on {member.host.name}, after fence {before}")
            self._fences[reference] = fence
        name = "on_activate" if begins else "on_deactivate"
        with self._alone(reference, member.host, begins=begins), self._turn(reference, fence, member, name):
            yield

    @contextmanager
    def turn(self, account, member, number, *, again=False):
        """Record a turn for a client operation. ``again`` allows it to run twice."""
        self.turns += 1
        if number in self._begun and not again:
            self._broken(f"the operation {number} runs twice")
        if number in self.denied:
            self._broken(f"operation {number} ran, but was reported as not executed")
        self._begun.add(number)
        operation = self._cluster.clients.operations.get(number)
        if self._cluster.calm and operation is not None and self._world.now > operation.ends + _LATE:
            self._broken(f"{operation} starts at {self._world.now:.3f}, after its client stopped waiting")
        with self._turn(account.reference, self.fence_of(account), member, number):
            yield

    @contextmanager
    def _turn(self, reference, fence, member, what):
        now, running = self._world.now, self._running.setdefault(reference, [])
        self._world.say(f"{member.host.name}: {reference} {what} under {fence}")
        if fence != self._fences.get(reference):
            self._broken(
                f"{what} of {reference} starts with fence {fence}, superseded by {self._fences.get(reference)}"
            )
        for other, host, its in running:
            if host.now <= now and (its == fence or self._cluster.variant.actors.cancel_lost):
                self._broken(f"{what} of {reference} on {member.host.name} begins during {other} on {host.name}")
        entry = what, member.host, fence
        running.append(entry)
        try:
            yield
        finally:
            running.remove(entry)
            self._timely[what] = self._timely.get(what, False) or fence == self._fences[reference]

    # --- client results --------------------------------------------------------------------------

    def deny(self, number):
        """Record that an operation was reported as not executed."""
        self.denied.add(number)
        if number in self._begun:
            self._broken(f"operation {number} ran, but was reported as not executed")

    def tell(self, number):
        """Check a result returned to a client."""
        if not self._timely[number]:
            self._broken(f"operation {number} returned a value from a stale activation")

    def acknowledge(self, reference, number, place):
        """Record an acknowledged write and its position."""
        self.kept.setdefault(reference, set()).add(number)
        entries = self._cluster.database.rows.get(reference, (0, ()))[1]
        if entries[place - 1 : place] != (number,):
            self._broken(f"{reference} acknowledged operation {number} at index {place}, but has {entries}")

    def check_kept(self, reference, entries):
        """Check that no acknowledged write is lost."""
        lost = self.kept.get(reference, set()).difference(entries)
        if lost:
            self._broken(f"{reference} lost the acknowledged writes {sorted(lost)}")
