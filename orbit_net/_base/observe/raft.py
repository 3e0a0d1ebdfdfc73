"""The events of Raft."""

from __future__ import annotations

from itertools import count
from typing import ClassVar, Final

from orbit_net._base.observe.event import Occurrence, event
from orbit_net._base.public import set_module

proposal_numbers: Final = count(1)
"""The numbers of the proposals of this process."""


@set_module("orbit_net.observe")
@event
class RaftRoleChanged(Occurrence):
    """A node has another role, term or leader; ``leader`` is None while it knows of none."""

    topics: ClassVar = ("raft",)
    node: str
    term: int
    role: str
    leader: str | None


@set_module("orbit_net.observe")
@event
class RaftCommitted(Occurrence):
    """A node knows that ``entries`` more are committed, up to ``index``."""

    topics: ClassVar = ("raft",)
    node: str
    index: int
    entries: int


@set_module("orbit_net.observe")
@event
class ApplyLag(Occurrence):
    """The state machine of a node has applied entries, up to ``applied``; ``behind`` so many wait for it."""

    topics: ClassVar = ("raft",)
    node: str
    applied: int
    behind: int


@set_module("orbit_net.observe")
@event
class ProposalStarted(Occurrence):
    """A command is proposed on a node, in the task of whoever does it.

    ``proposal`` is its number in this process, which its end has too. What is appended to ``fields``, pairs of ASCII
    text such as ``("traceparent", "00-…")``, each :class:`EntryPhase` of the command has, on whatever node: at most 16,
    of 4,096 characters together.
    """

    topics: ClassVar = ("raft",)
    proposal: int
    node: str
    fields: list[tuple[str, str]]


@set_module("orbit_net.observe")
@event
class EntryPhase(Occurrence):
    """A node has come further with a command for which an observer has left ``fields``; nothing is told of others.

    ``phase`` and ``seconds``: ``append`` since it was proposed, at the leader alone, until it is in the log; ``fsync``
    since then, until the node's storage has it durable; ``commit`` since then too, until it is known that a majority
    has it, and may be applied here; ``apply`` since that, until the state machine has taken it. A node that gets it by
    a snapshot, or reads it from its disk after a restart, has no fields.
    """

    topics: ClassVar = ("raft",)
    node: str
    index: int
    phase: str
    seconds: float
    fields: tuple[tuple[str, str], ...]


@set_module("orbit_net.observe")
@event
class ProposalEnded(Occurrence):
    """Whoever has proposed a command has an answer: ``applied``, or the name of the exception that was raised."""

    topics: ClassVar = ("raft",)
    proposal: int
    node: str
    seconds: float
    outcome: str


@set_module("orbit_net.observe")
@event
class SnapshotTaken(Occurrence):
    """A node has stored a snapshot of its own state machine, of ``size`` bytes, and shortens its log."""

    topics: ClassVar = ("raft",)
    node: str
    index: int
    size: int


@set_module("orbit_net.observe")
@event
class SnapshotInstalled(Occurrence):
    """A node has a snapshot of its leader, which takes the place of its state."""

    topics: ClassVar = ("raft",)
    node: str
    index: int
