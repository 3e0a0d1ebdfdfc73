"""The events that :mod:`orbit_net.observe` delivers about Raft: role changes, proposals, commits and snapshots."""

from __future__ import annotations

from itertools import count
from typing import ClassVar, Final

from orbit_net._base.observe.event import Event, event
from orbit_net._base.public import set_module

proposal_numbers: Final = count(1)
"""The source of process-wide proposal IDs."""


@set_module("orbit_net.observe")
@event
class RaftRoleChanged(Event):
    """A Raft node's role, term or leader changed. ``leader`` is None while it is unknown."""

    topics: ClassVar = ("raft",)
    node: str
    term: int
    role: str
    leader: str | None


@set_module("orbit_net.observe")
@event
class RaftCommitted(Event):
    """A Raft node's commit index advanced by ``entries``, to ``index``."""

    topics: ClassVar = ("raft",)
    node: str
    index: int
    entries: int


@set_module("orbit_net.observe")
@event
class ApplyLag(Event):
    """A Raft node's state machine applied entries up to ``applied``; ``behind`` committed entries remain."""

    topics: ClassVar = ("raft",)
    node: str
    applied: int
    behind: int


@set_module("orbit_net.observe")
@event
class KeysRetained(Event):
    """A Raft node stored an idempotency key, and has ``keys``. Those without their own time hold for ``seconds``."""

    topics: ClassVar = ("raft",)
    node: str
    keys: int
    seconds: float


@set_module("orbit_net.observe")
@event
class ProposalStarted(Event):
    """A command was proposed on a Raft node. Emitted in the proposer's task.

    ``proposal`` is a process-wide ID that the matching :class:`ProposalEnded` repeats. To propagate trace context, an
    observer appends ASCII key-value pairs such as ``("traceparent", "00-…")`` to ``fields``. They appear in the
    command's :class:`EntryPhase` events on every node: at most 16, of 4,096 characters in total.
    """

    topics: ClassVar = ("raft",)
    proposal: int
    node: str
    fields: list[tuple[str, str]]


@set_module("orbit_net.observe")
@event
class EntryPhase(Event):
    """A traced Raft log entry was appended, synced to disk, committed or applied on a node.

    An entry is traced if an observer added key-value pairs (trace context) to the ``fields`` of its
    :class:`ProposalStarted`; this event repeats them. Entries from a snapshot, or read from disk after a restart, are
    not traced.

    ``seconds`` depends on ``phase``: ``append`` (leader only) is from the proposal to the log; ``fsync`` from the
    append to durable storage; ``commit`` from the append to the commit on this node; ``apply`` from the commit to the
    state machine.
    """

    topics: ClassVar = ("raft",)
    node: str
    index: int
    phase: str
    seconds: float
    fields: tuple[tuple[str, str], ...]


@set_module("orbit_net.observe")
@event
class ProposalEnded(Event):
    """A Raft proposal finished. ``outcome`` is ``applied``, or the name of the exception that was raised."""

    topics: ClassVar = ("raft",)
    proposal: int
    node: str
    seconds: float
    outcome: str


@set_module("orbit_net.observe")
@event
class SnapshotTaken(Event):
    """A Raft node stored a snapshot of ``size`` bytes of its state machine, and compacts its log."""

    topics: ClassVar = ("raft",)
    node: str
    index: int
    size: int


@set_module("orbit_net.observe")
@event
class SnapshotInstalled(Event):
    """A Raft follower replaced its state with a snapshot from the leader."""

    topics: ClassVar = ("raft",)
    node: str
    index: int
