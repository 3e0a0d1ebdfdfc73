"""What is known of all activations and turns, in the order of true time, and what must hold of them."""

from __future__ import annotations

from contextlib import contextmanager

from orbit_net.messaging import current_invocation
from support.simulation.broken import Broken

__all__ = ["Ledger"]


_LATE = 0.1
"""Seconds after the end of a client's patience at which its method may still begin, on a network that works."""


class Ledger:
    """Each turn and each hook of an actor begins and ends here.

    A process that stands still is the one thing that may have a turn while the next activation begins: it cannot know,
    and does nothing until it looks at the clock.
    """

    def __init__(self, cluster):
        self._cluster = cluster
        self._world = cluster.world
        self._fences = {}
        self._numbers = {}  # of each activation, where the directory has no fences
        self._alive = {}  # the host of each activation and its life, likewise
        self._running = {}
        self._begun = set()
        self._denied = set()
        self._timely = {}  # whether a turn has ended before the next activation began
        self.kept = {}
        """The numbers of which somebody was told that they are written, by actor."""
        self.turns = self.activations = 0

    def _broken(self, text):
        self._world.broke(Broken(text))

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
        """An activation begins, or ends."""
        reference, fence = account.reference, self.fence_of(account)
        if begins:
            self.activations += 1
            before = self._fences.get(reference, 0)
            if fence <= before:
                self._broken(f"{reference} begins under {fence} on {member.host.name}, and was under {before} before")
            self._fences[reference] = fence
        name = "on_activate" if begins else "on_deactivate"
        with self._alone(reference, member.host, begins=begins), self._turn(reference, fence, member, name):
            yield

    @contextmanager
    def turn(self, account, member, number, *, again=False):
        """A method runs for a client's operation; ``again`` tells that it may do so twice."""
        self.turns += 1
        if number in self._begun and not again:
            self._broken(f"the operation {number} runs twice")
        if number in self._denied:
            self._broken(f"the operation {number} runs, and its client was told that it does not")
        self._begun.add(number)
        operation = self._cluster.clients.operations.get(number)
        if self._cluster.calm and operation is not None and self._world.now > operation.ends + _LATE:
            self._broken(f"{operation} begins at {self._world.now:.3f}, when its client has gone")
        with self._turn(account.reference, self.fence_of(account), member, number):
            yield

    @contextmanager
    def _turn(self, reference, fence, member, what):
        now, running = self._world.now, self._running.setdefault(reference, [])
        self._world.say(f"{member.host.name}: {reference} {what} under {fence}")
        if fence != self._fences.get(reference):
            self._broken(f"{what} of {reference} begins under {fence}, and {self._fences.get(reference)} lives")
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

    # --- what clients are told -------------------------------------------------------------------

    def deny(self, number):
        """Somebody is told that an operation was not carried out."""
        self._denied.add(number)
        if number in self._begun:
            self._broken(f"the client of the operation {number} is told that it was not carried out, and it was")

    def tell(self, number):
        """Somebody is told the value of an operation."""
        if not self._timely[number]:
            self._broken(f"the client of the operation {number} has a value from an activation that was replaced")

    def acknowledge(self, reference, number, place):
        """Somebody is told that a number is written, and where."""
        self.kept.setdefault(reference, set()).add(number)
        entries = self._cluster.database.rows.get(reference, (0, ()))[1]
        if entries[place - 1 : place] != (number,):
            self._broken(f"the operation {number} is written, says {reference}, and its place {place} is {entries}")

    def check_kept(self, reference, entries):
        """What was acknowledged is there."""
        lost = self.kept.get(reference, set()).difference(entries)
        if lost:
            self._broken(f"{reference} has lost {sorted(lost)}, of which clients were told that they are written")
