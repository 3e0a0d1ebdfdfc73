"""The answering end of one actor stream: questions in, answers out in whatever order they come."""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import LoneSignal, home
from orbit_net._cluster.actors.question import Received
from orbit_net._cluster.actors.reply_to import LOST, PLATFORM
from orbit_net._cluster.actors.speaker import Speaker
from orbit_net._cluster.actors.wire_message import WireMessage, opened, writer_for
from orbit_net.errors import DecodeError, EncodeError
from orbit_net.model import (
    Failure,
    Invocation,
    InvocationFailure,
    InvocationValue,
    Unicast,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.actors.budget import Budget
    from orbit_net.model import Content, NodeId
    from orbit_net.proto.orbit.shared import MessageProto
    from orbit_net.security import MemberGate
    from orbit_net.server import ServerStream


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
    :class:`~orbit_net._cluster.actors.speaker.Speaker`; whoever uses the name of another ends the stream.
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
        self._speaker = Speaker(stream, gate, budget, routes=routes)
        self._limit = limit
        self._max_message = max_message
        self._unanswered = 0
        self._answers: deque[tuple[WireMessage, Received]] = deque()
        self._asked: dict[int | Received, Received] = {}
        self._work = LoneSignal()
        self._room = LoneSignal()
        self._reading: anyio.CancelScope | None = None
        self._now = home().clock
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
