"""Emits the observer events of a Raft node."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING

import anyio

from orbit_net._base.observe.raft import (
    ApplyLag,
    EntryPhase,
    KeysRetained,
    ProposalEnded,
    ProposalStarted,
    RaftCommitted,
    SnapshotInstalled,
    proposal_numbers,
)
from orbit_net._base.observe.topics import observed
from orbit_net._transports.common.model.message import context_of
from orbit_net._transports.raft.applying.waiters import PendingRequest
from orbit_net.errors import OutcomeUnknown

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._transports.group.state import SystemState
    from orbit_net._transports.raft.core.messages import Context, Entry, Ready


def emit_keys(node: str, system: SystemState, now: int) -> None:
    """Emit the number of idempotency keys, and how long they hold at the key time ``now``."""
    if observed.raft is not None and observed.raft[KeysRetained]:
        receipts = system.receipts
        observed.raft.tell(KeysRetained(node, len(receipts.by_name), receipts.retention(now, system.max_keys)))


class ReportedWaiter(PendingRequest):
    """A proposal's waiter that emits ``ProposalStarted`` and ``ProposalEnded``. ``now`` is the event loop's clock."""

    __slots__ = ("_node", "_now", "_number", "began")

    def __init__(self, node: str, now: Callable[[], float], wake: Callable[[], None] | None = None) -> None:
        super().__init__(wake)
        self._node = node
        self._now = now
        self._number = next(proposal_numbers)
        self.began = now()
        if observed.raft is not None and observed.raft[ProposalStarted]:
            fields: list[tuple[str, str]] = []
            observed.raft.tell(ProposalStarted(self._number, node, fields))
            self.context = context_of(fields)

    def note_end(self) -> None:
        """Emit the outcome. It is unknown if the proposal timed out or was cancelled."""
        outcome = OutcomeUnknown.__name__
        if self.done:
            outcome = "applied" if self._error is None else type(self._error).__name__
        audience = observed.raft
        seconds = self._now() - self.began
        if audience is not None and audience.only_counts:
            audience.count(ProposalEnded, (self._node, outcome), seconds)
        elif audience is not None:
            audience.tell(ProposalEnded(self._number, self._node, seconds, outcome))


class NodeReport:
    """Emits the commit and apply events of ``node``, and the phase timings of traced entries."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._logged: dict[int, float] = {}
        """When each traced entry was appended, by index."""
        self._committed: deque[tuple[Entry, float]] = deque()
        """Traced entries that wait to be applied, with their commit time."""

    def proposal(self) -> ReportedWaiter:
        """Emit ``ProposalStarted`` and return a waiter that emits the outcome."""
        return ReportedWaiter(self._node, anyio.current_time)

    def appended(self, waiter: ReportedWaiter) -> None:
        """Emit the "append" phase of a proposal on the leader."""
        self._emit_phase(waiter.index, "append", waiter.began, waiter.context)

    def logged(self, entries: Sequence[Entry]) -> None:
        """Record when traced entries were passed to storage."""
        now = anyio.current_time()
        self._logged.update((entry.index, now) for entry in entries if entry.context)

    def stored(self, entries: Sequence[Entry]) -> None:
        """Emit the "fsync" phase of the traced entries."""
        for entry in entries if self._logged else ():
            if entry.index in self._logged:
                self._emit_phase(entry.index, "fsync", self._logged[entry.index], entry.context)

    def handed_out(self, ready: Ready) -> None:
        """Emit the events for a ``Ready``'s snapshot and committed entries."""
        audience = observed.raft
        if audience is None:
            return
        if ready.snapshot is not None:
            audience.tell(SnapshotInstalled(self._node, ready.snapshot.index))
        if ready.committed:
            last = ready.committed[-1].index
            audience.tell(RaftCommitted(self._node, last, len(ready.committed)))
            if self._logged:
                self._commit(ready.committed, last)

    def _commit(self, entries: Sequence[Entry], last: int) -> None:
        now = anyio.current_time()
        for entry in entries:
            if entry.index in self._logged:
                self._emit_phase(entry.index, "commit", self._logged[entry.index], entry.context)
                self._committed.append((entry, now))
        # A traced entry may have been overwritten by another leader.
        self._logged = {index: since for index, since in self._logged.items() if index > last}

    def applied(self, index: int, committed: int) -> None:
        """Emit the "apply" phase of entries up to ``index``, and the apply lag."""
        while self._committed and self._committed[0][0].index <= index:
            entry, since = self._committed.popleft()
            self._emit_phase(entry.index, "apply", since, entry.context)
        if observed.raft is not None:
            observed.raft.tell(ApplyLag(self._node, index, committed - index))

    def _emit_phase(self, index: int, phase: str, since: float, context: Context) -> None:
        if context and observed.raft is not None:
            seconds = anyio.current_time() - since
            observed.raft.tell(EntryPhase(self._node, index, phase, seconds, context))
