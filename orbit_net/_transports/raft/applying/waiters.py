"""Futures for Raft callers that wait until a proposal is applied, a read is confirmed, or a condition holds."""

from __future__ import annotations

import heapq
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.public import set_module
from orbit_net._transports.raft.applying.unknown_outcome import after_sending
from orbit_net._transports.raft.core.messages import not_leader
from orbit_net.errors import OutcomeUnknown, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._rpc.transport.timers import Timer
    from orbit_net._transports.raft.core.messages import Context, Entry, ReadState
    from orbit_net._transports.raft.forwarding.core import ForwardingCore


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Applied:
    """The outcome of an applied proposal: its log index and the state machine's return value."""

    index: int
    result: Any


class PendingRequest:
    """A future for one task. ``done`` is true once it has a result or an error.

    ``context`` is the proposer's trace context. Without a leader, it is not sent after ``send_by``. ``shared`` is the
    call that stands for it in a shared request. With ``wake``, no task waits, and that function is called instead: from
    inside a turn, and perhaps more than once.
    """

    __slots__ = (
        "_error",
        "_event",
        "_wake",
        "context",
        "done",
        "index",
        "resends",
        "result",
        "send_by",
        "shared",
        "term",
        "timer",
    )

    def __init__(self, wake: Callable[[], None] | None = None) -> None:
        self.context: Context = ()
        self.done = False
        self.index = 0
        self.term = 0
        self.result: Any = None
        self.send_by = self.resends = inf
        self.shared: Any = None
        self._error: BaseException | None = None
        self.timer: Timer | None = None
        if wake is None:
            self._event = current_backend().new_wakeup()
            wake = self._event.set
        self._wake = wake

    def succeed(self, result: Any) -> None:
        """Set the result."""
        self.result = result
        self.done = True
        self._wake()

    def fail(self, error: BaseException) -> None:
        """Set an error."""
        self._error = error
        self.done = True
        self._wake()

    def expire(self) -> None:
        """Wake the task without a result, because its deadline has passed."""
        self._wake()

    async def wait(self) -> Any:
        """Wait, then return the result or raise the error."""
        await self.settle()
        return self.take()

    def settle(self) -> Awaitable[object]:
        """Wait for a result, an error or the deadline."""
        return self._event.wait()

    def note_end(self) -> None:
        """Record that its caller waits no longer."""

    def take(self) -> Any:
        """Return the result or raise the error. The error is released, to avoid a reference cycle with its
        traceback.
        """
        error, self._error = self._error, None
        if error is None:
            return self.result
        try:
            raise error
        finally:
            del error


class Waiters:
    """The waiters of one node, by log index or read token."""

    def __init__(self) -> None:
        self.entries: dict[int, PendingRequest] = {}
        """The waiters of proposals, by log index."""
        self.forwarded: ForwardingCore | None = None
        """If set, it must get the outcome of every entry and snapshot, in order."""
        self._displaced: list[PendingRequest] = []
        self._reads: dict[int, PendingRequest] = {}
        self._confirmed: list[tuple[int, int, PendingRequest]] = []
        self._tokens = 0
        self._forwarded_reads: set[int] = set()
        """The tokens of the reads that another node's state machine serves."""
        self.term = 0
        """The term of the last applied entry."""

    def __len__(self) -> int:
        return len(self.entries) + len(self._displaced) + len(self._reads) + len(self._confirmed)

    def expect(self, waiter: PendingRequest, index: int, term: int) -> None:
        """Register ``waiter`` for the entry at ``index`` and ``term``.

        An existing waiter for that index is from an earlier term. Its entry has been overwritten here, but another
        node may still commit it (figure 8 of the paper). So it waits until :meth:`reached` decides.
        """
        waiter.index, waiter.term = index, term
        former = self.entries.pop(index, None)
        if former is not None:
            self._displaced.append(former)
        self.entries[index] = waiter

    def forget(self, waiter: PendingRequest) -> None:
        """Unregister a waiter."""
        if self.entries.get(waiter.index) is waiter:
            del self.entries[waiter.index]
        elif waiter in self._displaced:
            self._displaced.remove(waiter)

    def expect_read(self, waiter: PendingRequest, *, is_local: bool = True) -> int:
        """Register ``waiter`` for a read, and return its token. Only a local one waits until its index is applied."""
        self._tokens += 1
        if not is_local:
            self._forwarded_reads.add(self._tokens)
        self._reads[self._tokens] = waiter
        return self._tokens

    def forget_read(self, token: int) -> None:
        """Unregister a rejected read."""
        self._reads.pop(token, None)
        self._forwarded_reads.discard(token)

    def reached(self, index: int, term: int) -> None:
        """Fail the proposals of earlier terms beyond ``index``, now that an entry of ``term`` is committed there.

        Terms never decrease along a log and every future leader has that entry (§5.4.3), so those proposals can never
        commit. Otherwise they would wait until their timeout.
        """
        if term <= self.term:
            return
        self.term = term
        for place, waiter in list(self.entries.items()):
            if place > index and waiter.term < term:
                del self.entries[place]
                waiter.fail(ProposalDropped("the entry was discarded by the leader of a later term"))
        self._fail_displaced(index, term)

    def _fail_displaced(self, index: int, term: int) -> None:
        for waiter in self._displaced:
            if waiter.term < term and waiter.index >= index:
                waiter.fail(ProposalDropped("the entry was overwritten by another leader"))
            elif waiter.term < term:
                waiter.fail(OutcomeUnknown("the entry was overwritten here, but another leader may have committed it"))
        self._displaced = [waiter for waiter in self._displaced if not waiter.done]

    def done(self, entry: Entry, result: Any) -> None:
        """Give the proposer of an applied entry its result."""
        if self.forwarded is not None:
            self.forwarded.applied(entry, result, None)
        waiter = self.entries.pop(entry.index, None)
        if waiter is None:
            return
        if waiter.term == entry.term:
            waiter.succeed(result)
        else:
            # A different term at this index means that another leader has overwritten the proposal (§5.3).
            waiter.fail(ProposalDropped("the entry was overwritten by another leader"))

    def failed(self, entry: Entry, error: Exception) -> bool:
        """Pass the state machine's exception to the proposer, and return whether one was waiting."""
        is_forwarded = self.forwarded is not None and self.forwarded.applied(entry, None, error)
        waiter = self.entries.pop(entry.index, None)
        if waiter is None:
            return is_forwarded
        if waiter.term != entry.term:
            waiter.fail(ProposalDropped("the entry was overwritten by another leader"))
            return is_forwarded
        waiter.fail(error)
        return True

    def skip_to(self, index: int, term: int) -> None:
        """Fail the proposals that a received snapshot covers, since it does not show whether they were committed."""
        if self.forwarded is not None:
            self.forwarded.restored(index, term)
        for place in [place for place in self.entries if place <= index]:
            self.entries.pop(place).fail(
                OutcomeUnknown("the entry was replaced by a snapshot and may or may not be applied")
            )
        self.reached(index, term)

    def read_confirmed(self, read: ReadState, leader: str | None) -> None:
        """Make a confirmed read wait until its index is applied, or fail it if leadership was lost."""
        waiter = self._reads.pop(read.token, None)
        is_local = read.token not in self._forwarded_reads
        self._forwarded_reads.discard(read.token)
        if waiter is None:
            return
        if read.index is None:
            # Another leader may have committed since, so this node's commit index is not reliable.
            waiter.fail(not_leader(leader))
        elif not is_local:
            waiter.succeed(read.index)
        else:
            # Leadership at the time of the read is confirmed, but the state machine may still lag.
            heapq.heappush(self._confirmed, (read.index, read.token, waiter))

    def applied(self, index: int) -> None:
        """Complete the reads whose index is at most ``index``."""
        while self._confirmed and self._confirmed[0][0] <= index:
            wanted, _, waiter = heapq.heappop(self._confirmed)
            waiter.succeed(wanted)

    def fail_all(self, error: Exception) -> None:
        """Fail all waiters with ``error``. A proposal gets an :class:`OutcomeUnknown` with that cause."""
        for waiter in (*self.entries.values(), *self._displaced):
            waiter.fail(after_sending(error))
        confirmed = [waiter for _, _, waiter in self._confirmed]
        for waiter in (*self._reads.values(), *confirmed):
            waiter.fail(error)
        self._displaced.clear()
        self.entries.clear()
        self._reads.clear()
        self._confirmed.clear()


class Conditions:
    """Tasks that wait for a predicate, which is checked after each driver turn."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[[], bool], PendingRequest]] = []

    def check(self, failure: Exception | None) -> None:
        """Wake the tasks whose predicate holds, or fail all of them with ``failure``."""
        for condition, waiter in self.waiting:
            if failure is not None:
                waiter.fail(failure)
            elif condition():
                waiter.succeed(None)
        self.waiting = [pair for pair in self.waiting if not pair[1].done]

    async def until(self, condition: Callable[[], bool], timeout: float, *, spent: float = 0.0) -> None:
        """Wait until ``condition()`` holds; raises :class:`OutcomeUnknown` after ``timeout`` seconds less ``spent``."""
        if condition():
            return
        waiter = PendingRequest()
        self.waiting.append((condition, waiter))
        try:
            with anyio.fail_after(timeout - spent):
                await waiter.wait()
        except TimeoutError as error:
            raise OutcomeUnknown(f"timed out after {timeout:g} s waiting for the Raft cluster") from error
        finally:
            self.waiting = [pair for pair in self.waiting if pair[1] is not waiter]
