"""Scheduling of the decisions that must run in a *gap* between one participant's transactions.

Rule 5 of :mod:`.branches` says which decisions those are, and what their obstacles are. Under load a periodic check
may never find a gap. So the next Prepare waits for the methods that are running, and executes the held decision first.
It does not wait for a vote to be decided, which can take any time.
"""

from __future__ import annotations

from contextlib import contextmanager
from math import inf
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.lru import BoundedDict
from orbit_net._transports.transactions.serving.branches import MAX_BRANCHES

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._transports.transactions.serving.branches import Branch, Branches, Decision, Name

_RECHECK: Final = 0.5
"""Seconds after which a waiting Prepare checks again. A branch can also end without a method, as by its removal."""


class Gaps:
    """The held decisions of one service, and those that are running in a gap."""

    def __init__(self, branches: Branches) -> None:
        self._branches = branches
        self.held: BoundedDict[Name, Branch] = BoundedDict(MAX_BRANCHES)
        """By participant: the last branch that was held. The others are due, and take their turn later."""
        self.running: dict[Name, anyio.Event] = {}
        """By participant: the end of the decision that is using its gap."""
        self._method_ended: anyio.Event | None = None

    async def find(self, branch: Branch, decision: Decision) -> bool:
        """Return whether a branch's decision can run now. If it has obstacles, hold it."""
        name, earlier = branch.name, branch.decision
        while (ended := self.running.get(name)) is not None:
            await ended.wait()
        if not self._branches.is_waiting(branch) or branch.decision is not earlier:
            return False  # a request has taken over
        if self._branches.obstacles(name, decision):
            self._branches.record_decision(branch, decision)
            branch.due = anyio.current_time()
            branch.held_since = min(branch.held_since, branch.due)
            self.held[name] = branch
            return False
        branch.held_since = inf
        if self.held.get(name) is branch:
            del self.held[name]
        return True

    @contextmanager
    def using(self, name: Name) -> Iterator[None]:
        """Keep a participant's Prepares out of the gap that :meth:`find` has just reported."""
        ended = self.running[name] = anyio.Event()
        try:
            yield
        finally:
            del self.running[name]
            ended.set()

    async def take_held(self, name: Name) -> Branch | None:
        """Wait on behalf of a Prepare, and return the branch whose decision it must execute first, if any."""
        while (held := self._held_branch(name)) is not None and held.decision is not None:
            obstacles = self._branches.obstacles(name, held.decision)
            if not obstacles:
                return self.held.pop(name)
            if any(map(self._branches.is_waiting, obstacles)):
                break
            ended = self._method_ended = self._method_ended or anyio.Event()
            with anyio.move_on_after(_RECHECK):
                await ended.wait()
        return None

    def on_method_end(self, name: Name) -> None:
        """Record that a ``prepare``, ``commit`` or ``abort`` has ended."""
        if self._method_ended is not None:
            self._method_ended.set()
            self._method_ended = None
        held = self._held_branch(name)
        if held is not None and held.decision is not None:
            self._branches.obstacles(name, held.decision)  # notices a second vote, which may be decided soon

    def _held_branch(self, name: Name) -> Branch | None:
        held = self.held.get(name)
        if held is not None and not self._branches.is_waiting(held):
            del self.held[name]
            return None
        return held
