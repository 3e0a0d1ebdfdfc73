"""Joins the parts that wait at the same time into one request, and splits the outcome of its entry among them."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING, Any

from orbit_net._transports.group.entries import may_share, request_of
from orbit_net._transports.group.shared_entry import outcomes_in
from orbit_net._transports.raft.applying.waiters import PendingRequest

if TYPE_CHECKING:
    from collections.abc import Iterable

Queued = tuple[PendingRequest, bytes]


class SharedCall(PendingRequest):
    """Stands for the calls that have the ``parts`` of one request. The entry is traced for the first that is."""

    __slots__ = ("parts", "waiting")

    def __init__(self, parts: list[Queued]) -> None:
        super().__init__()
        self.parts = parts
        self.waiting = len(parts)
        """The number of parts whose callers have not left."""
        for call, _ in parts:
            call.shared = self
            self.context = self.context or call.context

    def cut(self, taken: int) -> list[Queued]:
        """Remove all but the first parts, and return those whose callers still wait."""
        left = [(call, part) for call, part in self.parts[taken:] if call.shared is self]
        for call, _ in left:
            call.shared = None
        self.waiting -= len(left)
        del self.parts[taken:]
        return left

    def succeed(self, result: Any) -> None:
        """Give each call its part of the entry's outcome."""
        for (call, _), outcome in zip(self.parts, outcomes_in(result), strict=True):
            call.shared = None
            if isinstance(outcome, Exception):
                call.fail(outcome)
            else:
                call.succeed(outcome)

    def fail(self, error: BaseException) -> None:
        """Fail all calls."""
        for call, _ in self.parts:
            call.shared = None
            call.fail(error)


def joined(queued: Iterable[Queued], *, shares_keys: bool) -> list[Queued]:
    """Return the commands, with one request for each run of parts that the leader lets share an entry."""
    requests: list[Queued] = []
    for is_shared, group in groupby(queued, lambda each: may_share(each[1], shares_keys=shares_keys)):
        run = list(group)
        if is_shared is None:
            requests += run
        elif is_shared and len(run) > 1:
            requests.append((SharedCall(run), request_of([part for _, part in run])))
        else:
            requests += [(call, request_of([part])) for call, part in run]
    return requests


def unjoined(requests: Iterable[Queued]) -> list[Queued]:
    """Return requests that were sent in vain, with the parts of each shared one. Another leader may accept less."""
    queued: list[Queued] = []
    for call, command in requests:
        queued += call.cut(0) if isinstance(call, SharedCall) else [(call, command)]
    return queued
