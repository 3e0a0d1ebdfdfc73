"""How a link asks a peer who it is, and what has been learnt of peers that do not say."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.lru import BoundedDict
from orbit_net._cluster.actors.actor_type import in_order, unwrapped
from orbit_net._cluster.actors.wire_message import WireMessage, opened
from orbit_net.errors import ConnectError, DecodeError
from orbit_net.model import InfoRequest, InfoResponse, Invocation, Message, MessageConverter

if TYPE_CHECKING:
    from orbit_net._cluster.actors.pending_invocation import PendingInvocation
    from orbit_net._cluster.actors.settings import LinkSettings
    from orbit_net.client import ClientStream
    from orbit_net.model import NodeId
    from orbit_net.proto.orbit.shared import MessageProto


DRAINED: Final = "orbit-stream"
"""The trailer by which a node says that it has answered every message that it read from the stream."""

STAYS: Final = "orbit-node-stays"
"""A trailer beside that one: the node keeps its actors, so peers must not place them elsewhere."""

INTRODUCES: Final = "introduces"
"""The value of the same name in the headers of a stream: the node will say who it is, however busy it is."""

_GREETING: Final = 0
"""The number of the greeting's message; those of a link's questions begin at 1."""

_MOST: Final = 4_096
"""Strangers that are remembered. One that is forgotten is asked again, and waited for once more: half a second."""

_LONGEST: Final = 1e9
"""Seconds of time for an answer that are told: a peer cannot count to infinity."""


class Strangers:
    """The peers, by node and address, that were asked who they are and did not say; the oldest are forgotten."""

    __slots__ = ("_known",)

    def __init__(self) -> None:
        self._known: BoundedDict[tuple[NodeId | None, str], None] = BoundedDict(_MOST)

    def note(self, peer: NodeId | None, target: str, *, strange: bool) -> None:
        """Remember what a peer did."""
        if strange:
            self._known[peer, target] = None
        else:
            self._known.pop((peer, target), None)

    def __len__(self) -> int:
        return len(self._known)

    def __contains__(self, peer: tuple[NodeId | None, str]) -> bool:
        return peer in self._known


class Handshake:
    """Greets the ``peer`` at ``target`` in each stream of a link; ``strange`` tells that it did not say who it is."""

    def __init__(
        self, source: NodeId, peer: NodeId | None, target: str, settings: LinkSettings, strangers: Strangers
    ) -> None:
        self._source = source
        self._peer = peer
        self._target = target
        self._manner = settings.greetings.get(peer, settings.greeting) if peer is not None else settings.greeting
        self._wait = settings.greeting_wait
        self._strangers = strangers
        self.strange = False

    async def greet(self, stream: ClientStream[MessageProto, MessageProto]) -> None:
        """Ask the peer who it is: its answer shows that the stream is open, and that it leads where it should.

        Raises :class:`ConnectError`. May wait without end for a peer that says nothing at all.
        """
        self.strange = self._manner == "skipped"
        if self.strange:
            await stream.send_request()
            return
        await stream.send_message(MessageConverter.to_proto(Message(_GREETING, InfoRequest(), self._source)))
        if self._manner == "required" or await self._introduces(stream):
            self._on_answer(await stream.recv_message())
            return
        # One version of Orbit-RS drops the question. The headers have shown that somebody is there; what a peer did
        # not say in the last stream it is not waited for in this, and if it does after all, :meth:`late` hears it.
        if (self._peer, self._target) in self._strangers:
            self.strange = True
            return
        with anyio.move_on_after(self._wait):
            self._on_answer(await stream.recv_message())
            return
        self._note(strange=True)

    async def _introduces(self, stream: ClientStream[MessageProto, MessageProto]) -> bool:
        await stream.recv_initial_metadata()
        headers = stream.initial_metadata
        return headers is not None and headers.get(DRAINED) == INTRODUCES

    def _on_answer(self, answer: MessageProto | None) -> None:
        content = None if answer is None else MessageConverter.from_proto(answer).content
        if isinstance(content, InfoResponse):
            self._check(content)
        # The other version sends every message back with one attempt more, this one too.
        elif isinstance(content, InfoRequest) and self._manner == "tried":
            self._note(strange=True)
        else:
            raise ConnectError(f"{self._peer or self._target} did not say who it is")

    def _check(self, info: InfoResponse) -> None:
        if self._peer is not None and info.node_id != self._peer:
            raise ConnectError(f"at {self._target} is {info.node_id}, not {self._peer}")
        self._note(strange=False)

    def _note(self, *, strange: bool) -> None:
        self.strange = strange
        self._strangers.note(self._peer, self._target, strange=strange)

    def late(self, message: WireMessage | MessageProto) -> None:
        """Hear a message that answers no question of the link: it may be what was not waited for any more.

        Raises :class:`ConnectError` when it shows that the peer is another.
        """
        if message.message_id != _GREETING or self._manner != "tried":
            return
        try:
            content = opened(message).content
        except DecodeError:
            return
        if isinstance(content, InfoResponse):
            self._check(content)

    def wire(self, pending: PendingInvocation, now: float) -> WireMessage:
        """Return a question as the peer can read it, with the time that is left at ``now``, and the peer's lease.

        Raises :class:`ConfigurationError` where that is not possible.
        """
        message = pending.message
        content = message.content
        if isinstance(content, Invocation) and (self.strange or content.wrapped):
            content = unwrapped(content)
            if self.strange:
                content = in_order(content)
        left = pending.until - now  # minus infinity for a caller who is being cancelled
        return WireMessage(
            message.message_id,
            content,
            message.source,
            message.target,
            message.attempts,
            int(1_000 * min(left, _LONGEST)) if left > 0.001 else 1,
            pending.lease,
            pending.client or "",
        )
