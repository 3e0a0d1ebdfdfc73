"""Tracks the actor invocations that were sent to a peer node, until each has a response or an error."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.model.key import MAX_KEY
from orbit_net._transports.streams.arguments import in_order, unwrapped
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.fault import INTERRUPTIONS, Fault, HopFailed, classify, rejection
from orbit_net._transports.streams.inbound_request import Received, dropped
from orbit_net._transports.streams.reply_to import LOST, PLATFORM, TIMED_OUT
from orbit_net._transports.streams.sizes import WIDEST, utf8_size
from orbit_net._transports.streams.wire_message import WireMessage, opened
from orbit_net.errors import ConfigurationError, ConnectionLost, DecodeError, OrbitTimeout, Overloaded
from orbit_net.model import Failure, InfoRequest, Invocation, InvocationFailure, InvocationValue, StringKey

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._rpc.call_variables import CallVariables
    from orbit_net._rpc.transport.timers import Timer
    from orbit_net._transports.streams.call_order import Place, Route
    from orbit_net._transports.streams.caller_credentials import Credential
    from orbit_net._transports.streams.chain import WaitChain
    from orbit_net._transports.streams.link_streams import LinkStream
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.errors import OrbitError
    from orbit_net.model import Content, Message, NodeId
    from orbit_net.proto.orbit.shared import MessageProto


_OVERHEAD: Final = 128
"""Approximate bytes of a request, excluding its arguments."""

_MAX_TIMEOUT: Final = 1e9
"""Maximum timeout in seconds that is sent to a peer, in place of infinity."""


def size_of(content: Content) -> int:
    """Return the approximate size of a queued request in bytes."""
    arguments = getattr(content, "arguments", "")
    return len(arguments) + _OVERHEAD


def oversize(content: Content, limit: int) -> ConfigurationError | None:
    """Return the error for a request that exceeds the message limit, or None. Local calls have the same limit."""
    size = _OVERHEAD
    if isinstance(content, Invocation):
        key = content.reference.key
        if isinstance(key, StringKey) and len(key.key) > MAX_KEY:
            return ConfigurationError(
                f"the key of an actor has {len(key.key)} characters; at most {MAX_KEY} are allowed"
            )
        if size + len(content.arguments) * WIDEST <= limit:
            return None
        size += utf8_size(content.arguments)
    if size <= limit:
        return None
    return ConfigurationError(f"the invocation cannot be sent: {size} bytes exceed max_message ({limit})")


class PendingInvocation:
    """A request on a link. Its first outcome is final, and later ones are ignored.

    ``until`` is its deadline on the event loop's clock. ``lease`` is the target's lease as the sender knows it, or 0.
    ``client`` is the host of the calling client, or None for a node. ``credential`` is the caller's, or empty.
    ``actor`` is the hash of its actor, if the link needs that. ``stream`` is set once it is sent.
    """

    __slots__ = (
        "actor",
        "client",
        "credential",
        "idempotent",
        "lease",
        "message",
        "over",
        "repeated",
        "size",
        "stream",
        "submitted",
        "until",
    )

    stream: LinkStream

    def __init__(self, message: Message, *, idempotent: bool, until: float) -> None:
        self.message = message
        self.idempotent = idempotent
        self.until = until
        self.lease = 0
        self.client: str | None = None
        self.credential: Credential = ()
        self.actor: int | None = None
        self.size = size_of(message.content)
        self.over = False
        self.submitted = False
        self.repeated = False

    def again(self) -> None:
        """Count a retry after an attempt that may have run."""
        self.repeated = True
        self.message = replace(self.message, attempts=self.message.attempts + 1)

    def timeout_ms(self, now: float) -> int:
        """Return the remaining timeout for the peer."""
        left = self.until - now  # minus infinity if the caller is being cancelled
        return int(1_000 * min(left, _MAX_TIMEOUT)) if left > 0.001 else 1

    def wire(self, now: float, *, unidentified: bool) -> WireMessage:
        """Return the request in the form that the peer accepts, with its remaining timeout and the target's lease.

        ``unidentified`` is true if the peer has not answered the handshake. Raises :class:`ConfigurationError` if the
        arguments cannot be converted for such a peer.
        """
        message = self.message
        content = message.content
        if isinstance(content, Invocation) and (unidentified or content.wrapped):
            content = unwrapped(content)
            if unidentified:
                content = in_order(content)
        return WireMessage(
            message.message_id,
            content,
            message.source,
            message.target,
            message.attempts,
            self.timeout_ms(now),
            self.lease,
            self.client or "",
        )

    def read(self, received: WireMessage | MessageProto, peer: str) -> None:
        """Handle the response from ``peer``."""
        try:
            message = opened(received)
        except DecodeError as error:
            self.lost(error)
            return
        content = message.content
        if isinstance(content, (Invocation, InfoRequest)):  # one version of Orbit-RS echoes requests
            content = refusal(f"{peer} echoed the message; it does not host actors")
        self.answer(content, message.source)

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """Complete the request with the peer's response."""

    def undelivered(self, reason: OrbitError) -> None:
        """Fail the request as not having reached an actor."""

    def lost(self, reason: OrbitError) -> None:
        """Fail the request as sent, with an unknown outcome."""

    def expire(self) -> None:
        """Fail the request because its deadline has passed."""


class AwaitedInvocation(PendingInvocation):
    """A request for which a local task waits. ``event`` is set when it completes.

    If it may be retried, it returns to its ``place`` immediately: a new invocation can be made before its task runs.
    If it has no place yet, ``has_returned`` records that. Such a request has its ``invocation`` and ``route``.
    """

    __slots__ = (
        "caller",
        "content",
        "error",
        "event",
        "fault",
        "has_returned",
        "invocation",
        "place",
        "reached",
        "route",
        "source",
        "timer",
    )

    timer: Timer
    invocation: Invocation
    route: Route

    def __init__(self, message: Message, event: Wakeup, *, idempotent: bool, until: float) -> None:
        super().__init__(message, idempotent=idempotent, until=until)
        self.event = event
        self.place: Place | None = None
        self.caller: WaitChain | None = None
        self.content: Content | None = None
        self.fault: Fault | None = None
        self.source: NodeId | None = None
        self.error: OrbitError | None = None
        self.reached = True
        self.has_returned = False

    @property
    def wanted(self) -> bool:
        """Whether the caller is still waiting."""
        return not self.over

    @property
    def may_have_run(self) -> bool:
        """Whether the method may have run, although no result has arrived."""
        return self.repeated or (self.reached and not isinstance(self.content, Failure))

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """Store the response and wake the caller."""
        # The response and the timeout can arrive in the same loop iteration; the first one wins.
        if not self.over:
            self.content, self.source = content, source
            if type(content) is not InvocationValue:
                self.fault = classify(content, source)
                if self.fault in INTERRUPTIONS:
                    self._return_to_place()
            self._end()

    def undelivered(self, reason: OrbitError) -> None:
        """Store the error, and clear :attr:`reached` to show that a retry is safe."""
        if not self.over:
            self.reached = False
            self.error = reason
            self._return_to_place()
            self._end()

    def lost(self, reason: OrbitError) -> None:
        """Store an error that reports an unknown outcome."""
        if not self.over:
            self.error = ConnectionLost(f"the invocation was sent and may have been executed: {reason}")
            self.error.__cause__ = reason
            self._return_to_place()
            self._end()

    def expire(self) -> None:
        """Store a timeout error."""
        if not self.over:
            self.error = OrbitTimeout("timed out waiting for a response; the invocation may have been executed")
            self._end()

    def _return_to_place(self) -> None:
        self.has_returned = True
        if self.place is not None:
            self.place.line_up()

    def _end(self) -> None:
        self.over = True
        self.event.set()


class LocalInvocation(AwaitedInvocation):
    """A request for an actor of this node. No link carries it, so it has no message and no size.

    ``relay`` is the request that forwards it, if its actor turns out to be on another node.
    """

    __slots__ = ("call_variables", "relay")

    call_variables: CallVariables

    def __init__(
        self, invocation: Invocation, route: Route, event: Wakeup, until: float, caller: WaitChain | None
    ) -> None:
        self.invocation = invocation
        self.route = route
        self.event = event
        self.until = until
        self.caller = caller
        self.place = self.content = self.fault = self.source = self.error = None
        self.relay: RelayedInvocation | None = None
        self.over = self.repeated = self.has_returned = False
        self.reached = True


class RelayedInvocation(PendingInvocation):
    """A request forwarded for another node, to which its outcome is relayed.

    ``on_end`` is called with the outcome before that, or with None if the sender abandons the request.
    """

    __slots__ = ("_forget", "_reply_to", "on_end", "timer")

    def __init__(
        self, message: Message, reply_to: ReplyTo, until: float, forget: Callable[[RelayedInvocation], None]
    ) -> None:
        # Only the original sender knows whether it is idempotent.
        super().__init__(message, idempotent=False, until=until)
        self._reply_to = reply_to
        self._forget = forget
        if isinstance(reply_to, Received):
            self.client = reply_to.client
            reply_to.keeper = self
            reply_to.is_relayed = True
        elif isinstance(reply_to, LocalInvocation):
            reply_to.relay = self
        self.timer: Timer | None = None
        self.on_end: Callable[[Content | None], None] | None = None

    def answer(self, content: Content, source: NodeId | None = None) -> None:
        """Relay the response, with the node that produced it."""
        self._end(content, source)

    def undelivered(self, reason: OrbitError) -> None:
        """Report that the request did not reach an actor."""
        if isinstance(reason, ConfigurationError):  # a request that cannot be encoded would fail again
            self._end(InvocationFailure(str(reason), PLATFORM))
        elif isinstance(reason, HopFailed):
            self._end(rejection(Fault.HOP_FAILED, str(reason)))
        else:
            self._end(Failure(str(reason), full=isinstance(reason, Overloaded)))

    def lost(self, reason: OrbitError) -> None:
        """Report that the method may have run."""
        self._end(InvocationFailure(f"the connection was lost after forwarding: {reason}", LOST))

    def expire(self) -> None:
        """Report that the next node timed out."""
        self._end(InvocationFailure("the forwarded invocation timed out", TIMED_OUT))

    def let_go(self) -> None:
        """Cancel the forwarded request if its sender has abandoned it."""
        if not (self.over or self._reply_to.wanted):
            self._forget(self)  # before marking it done, so that the next node is notified
            self.over = True
            if self.on_end is not None:
                self.on_end(None)
            dropped(self._reply_to)

    def _end(self, content: Content, source: NodeId | None = None) -> None:
        if not self.over:
            self.over = True
            self._forget(self)
            if self.on_end is not None:
                self.on_end(content)
            if isinstance(self._reply_to, LocalInvocation):
                self._reply_to.relay = None  # break the reference cycle
            self._reply_to.answer(content, source)
