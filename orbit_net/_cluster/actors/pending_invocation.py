"""A question that a link carries, and what may become of it."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.actors.failure import refusal
from orbit_net._cluster.actors.inbound_request import Received, dropped
from orbit_net._cluster.actors.reply_to import LOST, PLATFORM, TIMED_OUT
from orbit_net._cluster.actors.wire_message import opened
from orbit_net.errors import ConfigurationError, ConnectionLost, DecodeError, OrbitTimeout, Overloaded
from orbit_net.model import (
    MAX_KEY,
    Failure,
    InfoRequest,
    Invocation,
    InvocationFailure,
    StringKey,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._cluster.actors.chain import WaitChain
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net._cluster.actors.wire_message import WireMessage
    from orbit_net.errors import OrbitError
    from orbit_net.model import Content, Message, NodeId
    from orbit_net.net import Timer
    from orbit_net.proto.orbit.shared import MessageProto


_OVERHEAD: Final = 128
"""Bytes that a question takes beside its text, about."""


def size_of(content: Content) -> int:
    """Return about how many bytes a question occupies while it is queued."""
    arguments = getattr(content, "arguments", "")
    return len(arguments) + _OVERHEAD


def oversize(content: Content, limit: int) -> ConfigurationError | None:
    """Return why a question is too large for a message; the same wherever its actor lives."""
    key = content.reference.key if isinstance(content, Invocation) else None
    if isinstance(key, StringKey) and len(key.key) > MAX_KEY:
        return ConfigurationError(f"the key of an actor has {len(key.key)} characters; at most {MAX_KEY} are allowed")
    size = size_of(content)
    if size <= limit:
        return None
    return ConfigurationError(f"the invocation cannot be sent: {size} bytes are more than the {limit} of a message")


class PendingInvocation:
    """A question in a link; exactly one of the three ends comes, and later ones have no effect.

    ``until`` is when nobody waits for the answer any more, in the event loop's seconds, and ``lease`` the one under
    which the target is known; 0 where it has none. ``client`` is the host of the client that asks; None where that is
    a node.
    """

    __slots__ = ("client", "idempotent", "lease", "message", "over", "repeated", "size", "submitted", "until")

    def __init__(self, message: Message, *, idempotent: bool, until: float) -> None:
        self.message = message
        self.idempotent = idempotent
        self.until = until
        self.lease = 0
        self.client: str | None = None
        self.size = size_of(message.content)
        self.over = False
        self.submitted = False
        self.repeated = False

    def again(self) -> None:
        """Count one more attempt, after one that may have been carried out."""
        self.repeated = True
        self.message = replace(self.message, attempts=self.message.attempts + 1)

    def read(self, received: WireMessage | MessageProto, peer: str) -> None:
        """Take an answer as it has come from ``peer``."""
        try:
            message = opened(received)
        except DecodeError as error:
            self.lost(error)
            return
        content = message.content
        if isinstance(content, (Invocation, InfoRequest)):  # one version of Orbit-RS sends them back
            content = refusal(f"{peer} has sent the message back; it runs no actors")
        self.answer(content, message.source)

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """The peer has answered."""

    def undelivered(self, reason: OrbitError) -> None:
        """It did not reach an actor, and never will by this link."""

    def lost(self, reason: OrbitError) -> None:
        """It was sent, and nobody knows what became of it."""

    def expire(self) -> None:
        """Its time is up."""


class AwaitedInvocation(PendingInvocation):
    """A question that a task of this node waits for: ``event`` is set at the end."""

    __slots__ = ("caller", "content", "error", "event", "reached", "source")

    def __init__(self, message: Message, event: Wakeup, *, idempotent: bool, until: float) -> None:
        super().__init__(message, idempotent=idempotent, until=until)
        self.event = event
        self.caller: WaitChain | None = None
        self.content: Content | None = None
        self.source: NodeId | None = None
        self.error: OrbitError | None = None
        self.reached = True

    @property
    def wanted(self) -> bool:
        """Whether a task still waits."""
        return not self.over

    @property
    def may_have_run(self) -> bool:
        """Whether a method may have run by it, though no value has come."""
        return self.repeated or (self.reached and not isinstance(self.content, Failure))

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """Keep the answer and wake the waiting task."""
        # An answer and the end of the time may come in one turn of the loop: the first one stands.
        if not self.over:
            self.content, self.source = content, source
            self._end()

    def undelivered(self, reason: OrbitError) -> None:
        """Keep the reason; :attr:`reached` tells that trying again is safe."""
        if not self.over:
            self.reached = False
            self.error = reason
            self._end()

    def lost(self, reason: OrbitError) -> None:
        """Keep the reason."""
        if not self.over:
            self.error = ConnectionLost(f"the invocation was sent and may have been carried out: {reason}")
            self.error.__cause__ = reason
            self._end()

    def expire(self) -> None:
        """Keep a timeout."""
        if not self.over:
            self.error = OrbitTimeout("no answer came in time; the invocation may have been carried out")
            self._end()

    def _end(self) -> None:
        self.over = True
        self.event.set()


class RelayedInvocation(PendingInvocation):
    """A question of another node that this one passes on; how it ends is told to that node."""

    __slots__ = ("_forget", "_reply_to", "timer")

    def __init__(
        self, message: Message, reply_to: ReplyTo, until: float, forget: Callable[[RelayedInvocation], None]
    ) -> None:
        # Whether it may be repeated is known to the node that asks, not here.
        super().__init__(message, idempotent=False, until=until)
        self._reply_to = reply_to
        self._forget = forget
        if isinstance(reply_to, Received):
            self.client = reply_to.client
            reply_to.keeper = self
        self.timer: Timer | None = None

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """Pass the answer back, with the node that gave it."""
        self._end(content, source)

    def undelivered(self, reason: OrbitError) -> None:
        """Say that nothing reached an actor."""
        # What cannot be sent at all cannot be sent the next time either.
        final = isinstance(reason, ConfigurationError)
        failure = Failure(str(reason), full=isinstance(reason, Overloaded))
        self._end(InvocationFailure(str(reason), PLATFORM) if final else failure)

    def lost(self, reason: OrbitError) -> None:
        """Say that the method may have run."""
        self._end(InvocationFailure(f"sent on and lost: {reason}", LOST))

    def expire(self) -> None:
        """Say that the next node took too long."""
        self._end(InvocationFailure("the next node did not answer in time", TIMED_OUT))

    def let_go(self) -> None:
        """Withdraw it where nobody waits for it."""
        if not (self.over or self._reply_to.wanted):
            self._forget(self)  # while it is not over: then the next node is told
            self.over = True
            dropped(self._reply_to)

    def _end(self, content: Content, source: NodeId | None = None) -> None:
        if not self.over:
            self.over = True
            self._forget(self)
            self._reply_to.answer(content, source)
