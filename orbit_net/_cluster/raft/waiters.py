"""Those who wait for a proposal to be applied or for a read to be confirmed."""

from __future__ import annotations

import heapq
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import anyio

from orbit_net._base.public import set_module
from orbit_net.errors import NotLeader, OutcomeUnknown, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.raft.core.messages import Context, Entry, ReadState


@set_module("orbit_net.raft")
@dataclass(frozen=True, slots=True)
class Applied:
    """A proposal that is committed and applied: where it stands in the log, and what the state machine returned."""

    index: int
    result: Any


class Waiter:
    """One result, that one task waits for; ``done`` is whether there is one, or an error.

    ``context`` is that of the proposer, for observers on other nodes.
    """

    __slots__ = ("_error", "_event", "context", "done", "index", "result", "term")

    def __init__(self) -> None:
        self.context: Context = ()
        self.done = False
        self.index = 0
        self.term = 0
        self.result: Any = None
        self._error: BaseException | None = None
        self._event = anyio.Event()

    def succeed(self, result: Any) -> None:
        """Give the result."""
        self.result = result
        self.done = True
        self._event.set()

    def fail(self, error: BaseException) -> None:
        """Give an error."""
        self._error = error
        self.done = True
        self._event.set()

    def expire(self) -> None:
        """Have the task go on without either: its time is up."""
        self._event.set()

    async def wait(self) -> Any:
        """Return the result or raise the error, once: kept, the error and this frame would hold each other."""
        await self.settle()
        return self.take()

    async def settle(self) -> None:
        """Wait until there is a result or an error, or the time is up."""
        await self._event.wait()

    def take(self) -> Any:
        """Do what :meth:`wait` does once it is settled."""
        error, self._error = self._error, None
        if error is None:
            return self.result
        try:
            raise error
        finally:
            del error


class Waiters:
    """All of one node, by the index of their entry or the token of their read."""

    def __init__(self) -> None:
        self.entries: dict[int, Waiter] = {}
        """Those who wait for an entry, by its index."""
        self._reads: dict[int, Waiter] = {}
        self._confirmed: list[tuple[int, int, Waiter]] = []
        self._tokens = 0
        self.term = 0
        """That of the last entry that was applied."""

    def __len__(self) -> int:
        return len(self.entries) + len(self._reads) + len(self._confirmed)

    def expect(self, waiter: Waiter, index: int, term: int) -> None:
        """Let ``waiter`` wait until the entry is applied.

        One that waited for the same index belongs to an earlier term: its entry is gone for good.
        """
        waiter.index, waiter.term = index, term
        former = self.entries.pop(index, None)
        if former is not None:
            former.fail(ProposalDropped("another leader's entry took the place of this one"))
        self.entries[index] = waiter

    def forget(self, waiter: Waiter) -> None:
        """Take out one that waits no more."""
        if self.entries.get(waiter.index) is waiter:
            del self.entries[waiter.index]

    def expect_read(self, waiter: Waiter) -> int:
        """Let ``waiter`` wait for a read; return its token."""
        self._tokens += 1
        self._reads[self._tokens] = waiter
        return self._tokens

    def forget_read(self, token: int) -> None:
        """Take out a read that was refused."""
        self._reads.pop(token, None)

    def reached(self, index: int, term: int) -> None:
        """An entry of ``term`` is committed at ``index``: later entries of earlier terms are gone for good.

        Terms never fall along a log, and every leader to come has the committed entry (§5.4.3), so none of them has
        such an entry behind it. Without this a proposer whose leader was followed by one with a shorter log would wait
        until its time is up.
        """
        if term <= self.term:
            return
        self.term = term
        for place, waiter in list(self.entries.items()):
            if place > index and waiter.term < term:
                del self.entries[place]
                waiter.fail(ProposalDropped("the leader of a later term does not have this entry"))

    def done(self, entry: Entry, result: Any) -> None:
        """Give the proposer of an applied entry its result."""
        waiter = self.entries.pop(entry.index, None)
        if waiter is None:
            return
        if waiter.term == entry.term:
            waiter.succeed(result)
        else:
            #     S1, leader of term 2, appends our entry at 7 and is cut off
            #     S2 leads term 3, appends another at 7 and commits it; S1 is back, and takes it over
            #
            # Two entries of one index and one term are the same (§5.3); of two terms
            # they are not, and ours is gone for good.
            waiter.fail(ProposalDropped("another leader's entry took the place of this one"))

    def failed(self, entry: Entry, error: Exception) -> bool:
        """Give the proposer what the state machine raised; return whether there was one."""
        waiter = self.entries.get(entry.index)
        if waiter is None or waiter.term != entry.term:
            self.done(entry, None)
            return False
        del self.entries[entry.index]
        waiter.fail(error)
        return True

    def skip_to(self, index: int, term: int) -> None:
        """A snapshot came in place of these entries: nobody can tell which they were."""
        for place in [place for place in self.entries if place <= index]:
            self.entries.pop(place).fail(OutcomeUnknown("a snapshot took the place of the entry"))
        self.reached(index, term)

    def read_confirmed(self, read: ReadState, leader: str | None) -> None:
        """Let a read go on to wait for its index, or fail it."""
        waiter = self._reads.pop(read.token, None)
        if waiter is None:
            return
        if read.index is None:
            # Somebody else may have committed since: only a leader can say how far a read has to see.
            waiter.fail(NotLeader(leader))
        else:
            # That the leader led at the time of the question is certain now. What was committed by then may still be on
            # its way to the state machine here.
            heapq.heappush(self._confirmed, (read.index, read.token, waiter))

    def applied(self, index: int) -> None:
        """Answer the reads up to this index."""
        while self._confirmed and self._confirmed[0][0] <= index:
            wanted, _, waiter = heapq.heappop(self._confirmed)
            waiter.succeed(wanted)

    def fail_all(self, error: BaseException) -> None:
        """The node has stopped."""
        for waiter in (*self.entries.values(), *self._reads.values(), *(w for _, _, w in self._confirmed)):
            waiter.fail(error)
        self.entries.clear()
        self._reads.clear()
        self._confirmed.clear()


class Conditions:
    """Those who wait for something to become true; checked after each turn of the driver."""

    def __init__(self) -> None:
        self.waiting: list[tuple[Callable[[], bool], Waiter]] = []

    def check(self, failure: Exception | None) -> None:
        """Wake those whose condition holds, or all with ``failure``."""
        for condition, waiter in self.waiting:
            if failure is not None:
                waiter.fail(failure)
            elif condition():
                waiter.succeed(None)
        self.waiting = [pair for pair in self.waiting if not pair[1].done]

    async def until(self, condition: Callable[[], bool], timeout: float) -> None:
        """Wait until ``condition()`` holds; raises :class:`OutcomeUnknown` after ``timeout`` seconds."""
        if condition():
            return
        waiter = Waiter()
        self.waiting.append((condition, waiter))
        try:
            with anyio.fail_after(timeout):
                await waiter.wait()
        except TimeoutError as error:
            raise OutcomeUnknown(f"it did not come about in {timeout:g} s") from error
        finally:
            self.waiting = [pair for pair in self.waiting if pair[1] is not waiter]
