"""A call that is about to be sent, as client interceptors see it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

import anyio
from grpclib.metadata import Deadline

from orbit_net._base.public import set_module
from orbit_net._base.validation import remaining
from orbit_net._rpc.http2.metadata import decode_metadata, encode_metadata
from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from orbit_net._rpc.client.retry.hedge_tally import HedgeTally
    from orbit_net._rpc.client.retry.retriable_call import RetriableCall
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.interceptor import EndHook, MessageHook
    from orbit_net._rpc.transport.socket import Peer


class InterceptedCall(Protocol):
    """The call behind an :class:`OutgoingCall`: :class:`~orbit_net.client.ClientStream` says what each means."""

    @property
    def method(self) -> str:
        """The path of the method."""

    @property
    def secure(self) -> bool:
        """Whether the channel encrypts what it sends."""

    @property
    def peer(self) -> Peer | None:
        """The other end of the connection."""

    @property
    def hedging(self) -> HedgeTally | None:
        """What has become of the hedges of the call."""

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata of the trailers."""

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook`` with each message that is sent."""

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook`` with each message that is received."""

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook`` when the call is over."""

    async def start_request(self) -> None:
        """Send the request headers."""

    def fail_by(self, error: BaseException) -> bool:
        """End the call because of ``error``; False, without an effect, when its end is settled."""


@set_module("orbit_net.client")
class OutgoingCall:
    """Made for the interceptors of a call, which may change it until the last of them goes on.

    What is changed after ``await next(call)`` has no effect, but for hooks, which count from then on.
    """

    __slots__ = ("_attempt", "_metadata", "_stream", "opened", "scope")

    def __init__(self, stream: InterceptedCall, attempt: RetriableCall, scope: anyio.CancelScope) -> None:
        self._stream = stream
        self._attempt = attempt
        self._metadata: Metadata | None = None
        self.scope = scope
        self.opened = False

    @property
    def method(self) -> str:
        """The path of the method: ``/package.Service/Method``."""
        return self._stream.method

    @property
    def metadata(self) -> Metadata:
        """The metadata that will be sent: text values, and bytes under keys that end in ``-bin``."""
        if self._metadata is None:
            self._metadata = decode_metadata(self._attempt.fields)
        return self._metadata

    @property
    def deadline(self) -> Deadline | None:
        """When the call ends at the latest, the time that the interceptors take included; may be set before it is sent.

        Setting it later raises :class:`LocalProtocolError`.
        """
        until = self._attempt.deadline
        return None if until is None else Deadline.from_timeout(max(0.0, until - anyio.current_time()))

    @deadline.setter
    def deadline(self, deadline: Deadline) -> None:
        if self.opened:
            raise LocalProtocolError("the deadline can be set until the call is sent")
        # Both: the call is not sent yet, so it has no timer, and it is the scope that ends the interceptors in time.
        self._attempt.deadline = self.scope.deadline = anyio.current_time() + remaining(deadline)

    @property
    def secure(self) -> bool:
        """Whether the channel encrypts what it sends (TLS)."""
        return self._stream.secure

    @property
    def peer(self) -> Peer | None:
        """The other end of the connection; None until the call was sent."""
        return self._stream.peer

    @property
    def hedging(self) -> HedgeTally | None:
        """What has become of the hedges of this call, for hooks; None where it is not hedged."""
        return self._stream.hedging

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata of the trailers; None until they arrived, so it is for hooks."""
        return self._stream.trailing_metadata

    def on_send(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is sent, and send what it returns."""
        self._stream.on_send(hook)

    def on_receive(self, hook: MessageHook) -> None:
        """Call ``hook(message)`` with each message that is received, and give what it returns to the application."""
        self._stream.on_receive(hook)

    def on_end(self, hook: EndHook) -> None:
        """Call ``hook(status, text)`` once, when the call is over and has been let go. It must not block.

        It is told CANCELLED of a call that its user left early.
        """
        self._stream.on_end(hook)

    async def send(self) -> None:
        """Send the request headers: what the chain ends in. Raises :class:`LocalProtocolError` when called twice."""
        if self.opened:
            raise LocalProtocolError(f"an interceptor of {self.method} went on twice; there is one retry layer")
        # Only what an interceptor has looked at can have changed; the rest was encoded when the call was made.
        if self._metadata is not None:
            self._attempt.fields = encode_metadata(self._metadata)
        self.opened = True
        await self._stream.start_request()

    def __repr__(self) -> str:
        return f"<OutgoingCall {self.method} {'sent' if self.opened else 'new'}>"
