"""The answering end of one actor stream: questions in, answers out in whatever order they come."""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from ipaddress import IPv6Address, ip_address, ip_network
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._cluster.actors.failure import refusal
from orbit_net._cluster.actors.inbound_request import Received
from orbit_net._cluster.actors.memory_quota import footprint
from orbit_net._cluster.actors.reply_to import LOST, PLATFORM
from orbit_net._cluster.actors.wire_message import WireMessage, opened, writer_for
from orbit_net.errors import DecodeError, EncodeError
from orbit_net.model import Failure, Invocation, InvocationFailure, InvocationReason, InvocationValue, Unicast

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.actors.memory_quota import Allowance, Budget
    from orbit_net.model import Content, NodeId
    from orbit_net.net import Peer
    from orbit_net.proto.orbit.shared import MessageProto
    from orbit_net.security import MemberGate
    from orbit_net.server import ServerStream


_LONGEST_HOST: Final = 64
"""Characters of the host of a client that are kept."""


class StreamPeer:
    """A node of the cluster, or a client: one without a name, or with a name that is no node's.

    ``gate`` says whose names are believed. A name is looked into when it is new, and then only compared. What the other
    end asks is charged to its part of the ``budget``. Where this node ``routes`` invocations, one that was sent on says
    which nodes do not have an actor, and is taken from nodes alone.
    """

    __slots__ = (
        "_allowance",
        "_authorizes",
        "_budget",
        "_call",
        "_client",
        "_gate",
        "_held",
        "_host",
        "_node",
        "_routes",
    )

    def __init__(self, call: ServerStream[Any, Any], gate: MemberGate, budget: Budget, *, routes: bool) -> None:
        self._host = host_of(call.peer)
        self._allowance: Allowance = budget.allowance(self._host, client=True)
        self._held = 0
        self._call = call
        self._gate = gate
        self._authorizes = gate.authorizes
        self._budget = budget
        self._routes = routes
        self._node: NodeId | None = None
        self._client: NodeId | None = None

    # --- who it is -------------------------------------------------------------------------------

    def is_node(self, source: NodeId | None) -> bool:
        """Whether a message that names ``source`` comes from a node of the cluster.

        Raises :class:`grpclib.GRPCError` with PERMISSION_DENIED where the name is that of another.
        """
        # ``is`` first: names are the same objects as long as they are in use, and to compare them takes longer.
        if source is None or source is self._client:
            return False
        return source is self._node or source == self._node or self._introduce(source)

    def _introduce(self, source: NodeId) -> bool:
        if not self._gate.includes(source):
            self._client = source
            return False
        self._gate.check(self._call, source)
        self._node = source
        self._allowance = self._budget.allowance(str(source), client=False)
        return True

    def _has_joined(self, source: NodeId | None) -> bool:
        """Whether one who was no node is one by now: what is known of a new node may come after its first message."""
        self._client = None
        return self.is_node(source)

    # --- what it asks ----------------------------------------------------------------------------

    @property
    def is_greedy(self) -> bool:
        """Whether the stream has half of what its peer may have: a further question might have to be refused."""
        return self._held > self._allowance.room

    def admit(self, received: Received, invocation: Invocation, client: str) -> Failure | InvocationFailure | None:
        """Charge an invocation to whoever asks; return why it is refused, or None.

        ``client`` is the host of the client that a node says it sends this on for.
        """
        is_node = self.is_node(received.source)
        sent_on = invocation.reason is InvocationReason.REROUTED or invocation.declined
        if sent_on and self._routes and not is_node:
            is_node = self._has_joined(received.source)
            if not is_node:
                reason = "only nodes of the cluster send on what others ask"
                self._gate.refusal(self._call.peer, reason)
                return Failure(reason)
        if self._authorizes:
            objection = self._gate.authorize(invocation, self._call.peer)
            if objection is not None:
                return refusal(objection)
        allowance, held = self._allowance, self._held
        if not is_node:
            received.client = self._host
        elif client:
            received.client = client[:_LONGEST_HOST]
            allowance, held = self._budget.allowance(received.client, client=True), 0
        size = footprint(invocation, self._call.message_size)
        if not allowance.take(size, held):
            # A long text with commas in it looks like many values: a closer look pays where the text itself has room.
            if self._call.message_size <= allowance.room:
                size = footprint(invocation, self._call.message_size, precise=True)
            if not allowance.take(size, held):
                return _too_much(size, allowance)
        received.allowance, received.size = allowance, size
        self._held += size
        return None

    def keep(self, received: Received, size: int) -> bool:
        """Let an answer of ``size`` bytes take what its question had, and more where there is room."""
        more = size - received.size
        if more <= 0 or received.allowance is None:
            return True
        if not received.allowance.keep(more):
            return False
        received.size += more
        self._held += more
        return True

    def give_back(self, received: Received) -> None:
        """Nothing of a question or its answer is kept any more."""
        if received.allowance is not None and received.size:
            received.allowance.give(received.size)
            self._held -= received.size
            received.size = 0

    def __repr__(self) -> str:
        return f"<Speaker {self._node or self._host}, {self._held} bytes unanswered>"


def _too_much(size: int, allowance: Allowance) -> Failure | InvocationFailure:
    """Return why there is no room for an invocation: now, or ever."""
    if size > allowance.most:
        return refusal(f"the invocation takes up to {size} bytes here, and {allowance.most} are allowed")
    return Failure(f"there is no room for {size} bytes until other invocations have ended", full=True)


def host_of(peer: Peer) -> str:
    """Return what the clients of one place have in common: their address or, with IPv6, the network of 64 bits."""
    if not isinstance(peer.address, tuple):
        return str(peer)
    try:
        address = ip_address(peer.address[0].partition("%")[0])
    except ValueError:
        return peer.address[0]
    if not isinstance(address, IPv6Address):
        return str(address)
    # One host has 2^64 addresses there; and ::ffff:10.1.2.3 is a host of IPv4 (RFC 4291 §2.5.5.2).
    return str(address.ipv4_mapped or ip_network((address, 64), strict=False))


_AROUND: Final = 65_536
"""Bytes of a message beside the arguments: the names of nodes, and of actors that wait."""


class Receive(Protocol):
    """Takes one message of a stream; ``received`` takes the answer."""

    def __call__(self, message: WireMessage, received: Received) -> None:
        """See to the answer. Never blocks."""


class Session:
    """Reads one stream and answers what comes, ``limit`` messages at the most between question and sent answer.

    Above that the stream is not read, so the peer's window closes: neither questions nor answers pile up. A question
    that finds no room in the ``budget`` is refused, and its peer tries again; one that has never said who it is would
    take that for the end, and is not read for a while before that. ``gate``, ``budget`` and ``routes`` are those of a
    :class:`~orbit_net._cluster.actors.session.StreamPeer`; whoever uses the name of another ends the stream.
    """

    def __init__(
        self,
        node_id: NodeId,
        stream: ServerStream[MessageProto, MessageProto],
        receive: Receive,
        *,
        gate: MemberGate,
        budget: Budget,
        routes: bool,
        limit: int,
        max_message: int,
    ) -> None:
        self._node_id = node_id
        self._stream: ServerStream[Any, Any] = stream
        self._writer: Callable[[WireMessage], Any] = writer_for(stream)
        self._receive = receive
        self._speaker = StreamPeer(stream, gate, budget, routes=routes)
        self._limit = limit
        self._max_message = max_message
        self._unanswered = 0
        self._answers: deque[tuple[WireMessage, Received]] = deque()
        self._asked: dict[int | Received, Received] = {}
        self._work = LoneSignal()
        self._room = LoneSignal()
        self._reading: anyio.CancelScope | None = None
        self._now = current_backend().clock
        self._finishing = False
        self._ended = False
        self._unpaid = 0
        self.introduced = False
        """Whether the peer has said who it is, as every node of this library does."""
        self.over = False

    async def run(self) -> None:
        """Serve until the peer ends its side, or :meth:`finish` was called, and everything read is answered."""
        refused: GRPCError | None = None
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._write)
                with anyio.CancelScope() as self._reading:
                    if not self._ended:
                        try:
                            self._stream.limit_messages(self._max_message + _AROUND)
                            await self._read()
                        except GRPCError as error:
                            refused = error
                            tasks.cancel_scope.cancel()
                self._ended = True
                self._work.set()
            if refused is not None:
                raise refused
        finally:
            refused = None  # its traceback holds this frame
            self._let_go()

    def _let_go(self) -> None:
        """Keep nothing of a stream that has ended but what is at work for it."""
        self.over = True
        while self._answers:
            self.free(self._answers.pop()[1])
        left = list(self._asked.values())
        self._asked.clear()
        for received in left:
            if received.keeper is None:
                self.free(received)
        for keeper in {received.keeper for received in left}:
            if keeper is not None:
                keeper.let_go()

    def finish(self) -> None:
        """Take no further invocation, and end when those that were taken are answered. Does not wait."""
        self._finishing = True
        self._stop_reading_if_answered()

    def _stop_reading_if_answered(self) -> None:
        # An answer may wait for what is behind its question in the stream: an invocation that was sent on comes round
        # again, or is withdrawn. So that is read, and refused; but a peer without a name would not ask again.
        if self.introduced and self._unanswered > len(self._answers):
            return
        self._ended = True
        # It is cancelled between two messages: to receive one is cancelled without a loss.
        if self._reading is not None:
            self._reading.cancel()

    async def _read(self) -> None:
        async for message in self._stream:
            self._unanswered += 1
            self._take(message)
            del message  # it would be kept until the next one is read
            # What is not read keeps its share of the stream's window: a peer that asks faster than it is answered is
            # held by that, and the queue is on its side.
            # An answer that takes nothing of the peer's allowance is waited for: else they would pile up beside it.
            while self._unanswered >= self._limit or self._unpaid or (not self.introduced and self._speaker.is_greedy):
                await self._room.wait()

    def _take(self, wire: WireMessage | MessageProto) -> None:
        if wire.withdrawn:
            self._withdraw(wire.message_id)
            return
        self.introduced = self.introduced or wire.source is not None
        received = Received(self, wire.message_id, wire.attempts)
        try:
            message = opened(wire)
        except DecodeError as error:
            received.attempts = 0  # it may be that which is broken, and the answer repeats it
            empty = "the message has no content"
            received.answer(Failure(empty if wire.content is None else f"the message is broken: {error}"))
            return
        received.source = message.source
        if isinstance(message.content, Invocation):
            objection = self._speaker.admit(received, message.content, wire.client)
            if objection is None and self._finishing:
                objection = Failure(f"the node {self._node_id} is leaving")
            if objection is not None:
                received.answer(objection)
                return
            # A look at the text, which is cheap: what is in it is seen when it is read.
            if not self.introduced and '"dynamic"' in message.content.arguments:
                message.content = replace(message.content, wrapped=True)
        else:
            self._speaker.is_node(message.source)  # or this is the end of the stream
        if wire.timeout_ms > 0:
            received.until = self._now() + wire.timeout_ms / 1_000
        received.lease = wire.lease
        # Two questions under one number are the peer's own affair; both are to be found when the stream ends.
        number = received.message_id
        self._asked[received if number in self._asked else number] = received
        self._receive(message, received)

    def _withdraw(self, number: int) -> None:
        self._done()
        received = self._asked.get(number)
        if received is not None and received.withdraw():
            self._done()

    def answer(self, received: Received, content: Content | None, source: NodeId | None) -> None:
        """Queue an answer; None says that none is wanted."""
        if content is None or self.over:
            self.free(received)
            self._done()
            return
        self._forget(received)
        if isinstance(content, InvocationValue) and not self._speaker.keep(received, len(content.value)):
            text = f"the value of {len(content.value)} bytes found no room: the answers before it are not read"
            content = InvocationFailure(text, LOST)
        # A client of Orbit-RS never says who it is, ignores an ErrorProto, and would wait its time out.
        elif isinstance(content, Failure) and not self.introduced:
            content = InvocationFailure(content.description, PLATFORM)
        self._unpaid += not received.size
        target = None if received.source is None else Unicast(received.source)
        answer = WireMessage(received.message_id, content, source or self._node_id, target, received.attempts)
        self._answers.append((answer, received))
        self._work.set()

    def free(self, received: Received) -> None:
        """Nothing of a question is kept any more."""
        self._forget(received)
        self._speaker.give_back(received)
        if not self.introduced:  # others are never held up by what they hold
            self._room.set()

    def _forget(self, received: Received) -> None:
        number = received.message_id
        self._asked.pop(number if self._asked.get(number) is received else received, None)

    async def _write(self) -> None:
        answers = self._answers
        while True:
            while answers:
                answer, received = answers[0]
                await self._send(answer)
                answers.popleft()
                self._unpaid -= not received.size
                self._speaker.give_back(received)
                self._done()
            if self._ended and not self._unanswered:
                return
            await self._work.wait()

    async def _send(self, answer: WireMessage) -> None:
        content, write = answer.content, self._writer
        if isinstance(content, InvocationValue) and len(content.value) > self._max_message:
            reason = f"the value of {len(content.value)} bytes is larger than the {self._max_message} of a message"
            answer = self._instead(answer, reason)
        try:
            await self._stream.send_message(write(answer))
        except (EncodeError, ValueError) as error:  # text that protobuf cannot carry
            answer = self._instead(answer, f"the answer cannot be sent: {type(error).__name__}")
            await self._stream.send_message(write(answer))

    def _instead(self, answer: WireMessage, reason: str) -> WireMessage:
        failure = InvocationFailure(reason, PLATFORM)
        return WireMessage(answer.message_id, failure, self._node_id, None, answer.attempts)

    def _done(self) -> None:
        self._unanswered -= 1
        if self._unanswered < self._limit:
            self._room.set()
        if self._finishing:
            self._stop_reading_if_answered()
        if self._ended:
            self._work.set()

    def __repr__(self) -> str:
        state = "over" if self.over else "ending" if self._finishing or self._ended else "open"
        return f"<Session {state}, {self._unanswered} unanswered>"
