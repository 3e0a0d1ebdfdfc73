"""A question of another, from its arrival until nothing of it is left here."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from orbit_net._cluster.actors.memory_quota import Allowance
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net.model import Content, NodeId


class Keeper(Protocol):
    """Has questions that it will answer, and may be told that their stream has ended."""

    def let_go(self) -> None:
        """Keep nothing more of the questions that nobody waits for, unless their methods run. Does not wait."""


class Answers(Protocol):
    """The stream by which a question has come."""

    over: bool

    def answer(self, received: Received, content: Content | None, source: NodeId | None) -> None:
        """Take the answer; None says that none is wanted."""

    def free(self, received: Received) -> None:
        """Nothing of a question is left here that was not answered in time."""


class Received:
    """A message that came in by a session and has no answer yet.

    ``lease`` is the one by which the peer knows this node, and ``client`` the host of the client that asks; None where
    that is a node. ``size`` bytes of the peer's ``allowance`` are the question's, as long as its ``keeper`` has it.
    """

    __slots__ = (
        "_answered",
        "_session",
        "_withdrawn",
        "allowance",
        "attempts",
        "client",
        "keeper",
        "lease",
        "message_id",
        "size",
        "source",
        "until",
    )

    def __init__(self, session: Answers, message_id: int, attempts: int) -> None:
        self._session = session
        self._answered = self._withdrawn = False
        self.message_id = message_id
        self.source: NodeId | None = None
        self.attempts = attempts
        self.allowance: Allowance | None = None
        self.client: str | None = None
        self.keeper: Keeper | None = None
        self.until = inf
        self.lease = 0
        self.size = 0

    @property
    def wanted(self) -> bool:
        """Whether the stream is still there, and the peer waits."""
        return not (self._answered or self._session.over)

    def answer(self, content: Content | None, source: NodeId | None = None) -> None:
        """Send the answer, once, or with None let it be."""
        if not self._answered:
            self._answered = True
            self._session.answer(self, content, source)
        elif self._withdrawn:
            self._withdrawn = False
            self._session.free(self)

    def withdraw(self) -> bool:
        """The peer waits no more; whether it did. The keeper answers all the same, when it comes to the question."""
        if self._answered:
            return False
        self._answered = self._withdrawn = True
        # At once for clients, which may have asked for nothing else; nodes have told how long their callers wait.
        if self.client is not None and self.keeper is not None:
            self.keeper.let_go()
        return True


def dropped(reply_to: ReplyTo) -> None:
    """Say that a question for which nobody waits is not kept any more."""
    if isinstance(reply_to, Received):
        reply_to.answer(None)
