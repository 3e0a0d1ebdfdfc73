"""The requests of a link: those that wait for capacity, those that are queued, and those in flight."""

from __future__ import annotations

from collections import OrderedDict, deque
from math import inf
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from orbit_net._transports.streams.link_streams import LinkStream
    from orbit_net._transports.streams.pending_invocation import PendingInvocation
    from orbit_net.errors import OrbitError

# The states of a request. It ends exactly once, and then nothing of it is retained.
#
#     add ──▶ queued ──take──▶ in flight ──answered──▶ done
#               ▲                  │ lost, idempotent: attempts + 1
#               └──────────────────┤
#                                  └ lost, not idempotent ──▶ failed


class InFlight:
    """The requests of one link: at most ``limit``, and ``queue_limit`` queued bytes unless a single one is larger.

    Invariants: a request is either queued or in flight, and ``queued_size`` is the sum of the queued sizes.
    """

    __slots__ = ("_flying", "_limit", "_queue", "_queue_limit", "_tries", "closed", "forsaken", "queued_size")

    def __init__(self, limit: int, queue_limit: int, tries: int) -> None:
        self._limit = limit
        self._queue_limit = queue_limit
        self._tries = tries
        self._queue: OrderedDict[int, PendingInvocation] = OrderedDict()
        self._flying: dict[int, PendingInvocation] = {}
        self.queued_size = 0
        self.closed = False
        """Whether the link accepts no further requests."""
        self.forsaken: deque[tuple[LinkStream, int]] = deque()
        """The streams and IDs of sent requests whose callers were cancelled. The peer must be notified."""

    def __len__(self) -> int:
        return len(self._queue) + len(self._flying)

    @property
    def queued(self) -> int:
        """The number of requests that wait to be sent."""
        return len(self._queue)

    def waiting(self) -> Iterable[PendingInvocation]:
        """Return a view of the requests that wait to be sent, in order."""
        return self._queue.values()

    def first(self) -> PendingInvocation | None:
        """Return the next request to send, if there is one."""
        for number in self._queue:
            return self._queue[number]
        return None

    def latest_deadline(self) -> float:
        """Return the latest deadline of the requests in flight."""
        return max((pending.until for pending in self._flying.values()), default=-inf)

    def has_room(self, size: int) -> bool:
        """Return whether a request of ``size`` bytes fits."""
        # A request above the byte limit is admitted to an empty queue, or it would wait for ever.
        queued = len(self._queue)
        if queued + len(self._flying) >= self._limit:
            return False
        return not queued or self.queued_size + size <= self._queue_limit

    def add(self, pending: PendingInvocation) -> None:
        """Queue a request under its message ID."""
        self._queue[pending.message.message_id] = pending
        self.queued_size += pending.size

    def take(self, pending: PendingInvocation, stream: LinkStream) -> None:
        """Mark a queued request as in flight on a stream."""
        number = pending.message.message_id
        self._flying[number] = self._queue.pop(number)
        self.queued_size -= pending.size
        pending.stream = stream
        stream.unanswered[number] = pending.actor

    def answered(self, number: int) -> PendingInvocation | None:
        """Remove and return the in-flight request with this ID, or return None."""
        pending = self._flying.pop(number, None)
        if pending is not None:
            del pending.stream.unanswered[number]
        return pending

    def withdraw(self, number: int) -> bool:
        """Remove an abandoned request, and return whether it was never sent."""
        if number in self._queue:
            self.queued_size -= self._queue.pop(number).size
            return True
        if number in self._flying:
            pending = self.answered(number)
            if pending is not None and not pending.over:
                self.forsaken.append((pending.stream, number))
        return False

    def lost(self, numbers: Collection[int] | None = None) -> list[PendingInvocation]:
        """Handle the loss of these requests, or of all in flight. Return those that fail with an unknown outcome.

        Idempotent ones with attempts left return to the front of the queue, in order.
        """
        failed = []
        again: list[PendingInvocation] = []
        for pending in self.unread(numbers):
            # The method may have run, so only an idempotent one is resent.
            if pending.idempotent and pending.message.attempts + 1 < self._tries:
                pending.again()
                again.append(pending)
            else:
                failed.append(pending)
        # They are older than every queued invocation of their actors.
        for pending in reversed(again):
            number = pending.message.message_id
            self._queue[number] = pending
            self._queue.move_to_end(number, last=False)
            self.queued_size += pending.size
        return failed

    def unsent(self) -> list[PendingInvocation]:
        """Remove and return all queued requests, marked as never sent."""
        found = list(self._queue.values())
        for pending in found:
            pending.submitted = False
        self._queue.clear()
        self.queued_size = 0
        return found

    def unread(self, numbers: Collection[int] | None = None) -> list[PendingInvocation]:
        """Remove and return these requests, or all in flight."""
        if numbers is None:
            self.forsaken.clear()
            numbers = list(self._flying)
        return [pending for number in numbers if (pending := self.answered(number)) is not None]


class AdmissionQueue:
    """A FIFO queue of requests that wait for capacity on a link. A large request at the front is not overtaken.

    It submits them itself. If it woke their tasks to do so, others could run first.
    """

    __slots__ = ("_has_room", "_submit", "waiting")

    def __init__(self, has_room: Callable[[int], bool], submit: Callable[[PendingInvocation], None]) -> None:
        self._has_room = has_room
        self._submit = submit
        self.waiting: OrderedDict[PendingInvocation, None] = OrderedDict()
        """Usually empty."""

    def advance(self) -> None:
        """Submit the first requests, as far as they fit."""
        while self.waiting:
            pending = next(iter(self.waiting))
            if not (pending.over or self._has_room(pending.size)):
                return
            del self.waiting[pending]
            if not pending.over:
                self._submit(pending)

    def reject(self, reason: OrbitError) -> None:
        """Fail all waiting requests as undelivered."""
        while self.waiting:
            pending, _ = self.waiting.popitem(last=False)
            pending.undelivered(reason)
