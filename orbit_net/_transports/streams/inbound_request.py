"""An actor invocation received from a peer: sends its response, and accounts for its memory until then."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from orbit_net._rpc.call_variables import CallVariables
    from orbit_net._transports.streams.memory_quota import Allowance
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net._transports.streams.session import Session
    from orbit_net.model import Content, NodeId


class Keeper(Protocol):
    """A holder of inbound requests, such as a mailbox, that is notified when their callers go away."""

    def let_go(self) -> None:
        """Drop the abandoned requests that are not running. Does not wait."""


class Received:
    """An unanswered request of a session.

    ``lease`` is this node's lease as the peer knows it. ``client`` is the host of the calling client, or None for a
    node. ``size`` bytes are charged to ``allowance`` while ``keeper`` holds the request. ``is_relayed`` is whether
    it was forwarded to another node.
    """

    __slots__ = (
        "_answered",
        "_expired",
        "allowance",
        "attempts",
        "call_variables",
        "client",
        "is_relayed",
        "is_withdrawn",
        "keeper",
        "lease",
        "message_id",
        "session",
        "size",
        "source",
        "until",
    )

    def __init__(self, session: Session, message_id: int, attempts: int) -> None:
        self.session = session
        self._answered = self.is_withdrawn = self._expired = self.is_relayed = False
        self.message_id = message_id
        self.source: NodeId | None = None
        self.attempts = attempts
        self.allowance: Allowance | None = None
        self.call_variables: CallVariables = None
        self.client: str | None = None
        self.keeper: Keeper | None = None
        self.until = inf
        self.lease = 0
        self.size = 0

    @property
    def wanted(self) -> bool:
        """Whether the stream is open and the peer still waits for the response."""
        return not (self._answered or self.session.over)

    def answer(self, content: Content | None, source: NodeId | None = None) -> None:
        """Send the response, once. None releases the request without one."""
        if not self._answered:
            self._answered = True
            self.session.answer(self, content, source)
        elif self.is_withdrawn:
            self.is_withdrawn = False
            self.session.free(self)
        elif self._expired:
            self._expired = False
            self.session.end_overdue(self)

    def expire(self) -> None:
        """Respond that the method is still running at the deadline. It must still be released."""
        if self.wanted:
            self._answered = self._expired = True
            self.session.answer_overdue(self)

    def withdraw(self) -> bool:
        """Record that the peer has cancelled the request, and return whether it was pending. It must still be
        released.
        """
        if self._answered:
            return False
        self._answered = self.is_withdrawn = True
        # Release a client's request now, since it may have no deadline. A node's request is skipped when its turn
        # comes, but the host of a forwarded one has to be notified for that.
        if (self.client is not None or self.is_relayed) and self.keeper is not None:
            self.keeper.let_go()
        return True


def dropped(reply_to: ReplyTo) -> None:
    """Release an abandoned request."""
    if isinstance(reply_to, Received):
        reply_to.answer(None)
