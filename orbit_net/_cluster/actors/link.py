"""A live stream to one peer node: questions out, answers in, over as many connections as it takes."""

from __future__ import annotations

import logging
from collections import Counter, OrderedDict, deque
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any, Self

import anyio

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.tasks import Openable, Signal, TaskOwner
from orbit_net._base.deprecation import MISSING, take_renamed
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, timeout_of
from orbit_net._cluster.actors.handshake import DRAINED, STAYS, Handshake, Strangers
from orbit_net._cluster.actors.pending_invocation import (
    AwaitedInvocation,
    PendingInvocation,
    RelayedInvocation,
    oversize,
)
from orbit_net._cluster.actors.settings import LinkSettings, secured
from orbit_net._cluster.actors.wire_message import WireMessage, writer_for
from orbit_net._rpc.client.interceptors import contained
from orbit_net.client import Channel
from orbit_net.errors import (
    ConfigurationError,
    ConnectError,
    ConnectionLost,
    EncodeError,
    OrbitError,
    OrbitTimeout,
    Overloaded,
)
from orbit_net.model import InfoRequest, InfoResponse, Message, Unicast
from orbit_net.net import Timers
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from anyio.abc import ByteStream

    from orbit_net._base.aio.backend import Wakeup
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net.client import ClientStream, OutgoingCall, TlsConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import Content, NodeId, Target
    from orbit_net.net import Credentials, Peer, Timer
    from orbit_net.proto.orbit.shared import MessageProto
    from orbit_net.security import ClusterSecurity

_log = logging.getLogger("orbit_net.messaging")


class LinkStream:
    """Sends the questions of a link, and gives the answers to those who have asked.

    ``work`` is set when there is something to send.
    """

    def __init__(
        self,
        peer: str,
        in_flight: InFlight,
        admission: AdmissionQueue,
        introduction: Handshake,
        work: Signal,
    ) -> None:
        self._peer = peer
        self._in_flight = in_flight
        self._admission = admission
        self._introduction = introduction
        self._work = work

    async def carry(self, stream: ClientStream[MessageProto, MessageProto]) -> OrbitError:
        """Send and receive until the stream ends; return why it did."""
        write = writer_for(stream)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._send, stream, write)
            reason = await self._receive(stream)
            tasks.cancel_scope.cancel()
        return reason

    async def _send(self, stream: ClientStream[Any, Any], write: Callable[[WireMessage], Any]) -> None:
        now = current_backend().clock
        try:
            while True:
                while self._in_flight.forsaken:
                    number = self._in_flight.forsaken.popleft()
                    if not self._introduction.strange:
                        await stream.send_message(write(WireMessage.withdrawal(number)))
                pending = self._in_flight.take()
                if pending is None:
                    await self._work.wait()
                    continue
                try:
                    await stream.send_message(write(self._introduction.wire(pending, now())))
                except (ConfigurationError, EncodeError, ValueError) as error:  # text that protobuf cannot carry
                    self._in_flight.answered(pending.message.message_id)
                    pending.undelivered(ConfigurationError(f"the invocation cannot be sent: {error}"))
                if self._admission.waiting:
                    self._admission.advance()
        except OrbitError:
            return  # the receiving side sees the same end, and why

    async def _receive(self, stream: ClientStream[Any, Any]) -> OrbitError:
        try:
            while True:
                received = await stream.recv_message()
                if received is None:
                    return ConnectionLost(f"{self._peer} has ended the stream")
                pending = self._in_flight.answered(received.message_id)
                if pending is None:
                    self._introduction.late(received)
                    continue  # or it came after its timeout
                pending.read(received, self._peer)
                if self._in_flight.closed and not self._in_flight:
                    return ConnectionLost(f"{self._peer} has answered everything, and has gone")
                if self._admission.waiting:
                    self._admission.advance()
        except OrbitError as error:
            return error

    def __repr__(self) -> str:
        return f"<Carrier to {self._peer}>"


# The questions of one link: numbered, queued, in flight. Pure state: no task, no clock.
#
#     add ──▶ queued ──take──▶ in flight ──answered──▶ over
#               ▲                  │ lost: may be repeated, attempts + 1
#               └──────────────────┤
#                                  └ lost: may not ──▶ over (failed)
#
# A question is over exactly once, and leaves nothing behind then.


class InFlight:
    """At most ``limit`` questions and, but for a single larger one, ``queue_limit`` queued bytes.

    Invariants: a number is in the queue or in flight, never in both; ``queued_size`` is the sum of the queue's sizes.
    """

    __slots__ = ("_flying", "_limit", "_queue", "_queue_limit", "_tries", "closed", "forsaken", "queued_size")

    def __init__(self, limit: int, queue_limit: int, tries: int) -> None:
        self._limit = limit
        self._queue_limit = queue_limit
        self._tries = tries
        self._queue: OrderedDict[int, PendingInvocation] = OrderedDict()
        self._flying: dict[int, PendingInvocation] = {}
        self.queued_size = 0
        self.closed = False
        """Whether no question will be added any more."""
        self.forsaken: deque[int] = deque()
        """The numbers of those whose callers were cancelled after they were sent; the peer has to be told."""

    def __len__(self) -> int:
        return len(self._queue) + len(self._flying)

    @property
    def queued(self) -> int:
        """How many wait to be sent."""
        return len(self._queue)

    def has_room(self, size: int) -> bool:
        """Whether a question of ``size`` bytes may be added."""
        # One that is larger than the whole limit has the queue to itself; it would wait for ever otherwise.
        return len(self) < self._limit and (not self._queue or self.queued_size + size <= self._queue_limit)

    def add(self, pending: PendingInvocation) -> None:
        """Queue a question under its message's number."""
        self._queue[pending.message.message_id] = pending
        self.queued_size += pending.size

    def take(self) -> PendingInvocation | None:
        """Return the next question to send, which is in flight from now on."""
        if not self._queue:
            return None
        number, pending = self._queue.popitem(last=False)
        self.queued_size -= pending.size
        self._flying[number] = pending
        return pending

    def answered(self, number: int) -> PendingInvocation | None:
        """Return the question that an answer belongs to, which is over; None for one that is not in flight."""
        return self._flying.pop(number, None)

    def withdraw(self, number: int) -> bool:
        """Forget a question that nobody waits for; return whether it was still queued, so that it was never sent."""
        pending = self._queue.pop(number, None)
        if pending is not None:
            self.queued_size -= pending.size
            return True
        pending = self._flying.pop(number, None)
        if pending is not None and not pending.over:
            self.forsaken.append(number)
        return False

    def lost(self) -> list[PendingInvocation]:
        """The connection is gone: return the questions that must fail, because they may have been carried out.

        Idempotent ones with tries left go back to the front of the queue, in their order.
        """
        self.forsaken.clear()
        failed = []
        again: list[PendingInvocation] = []
        for pending in self._flying.values():
            # The method may have run: only one that may run twice is asked again.
            if pending.idempotent and pending.message.attempts + 1 < self._tries:
                pending.again()
                again.append(pending)
            else:
                failed.append(pending)
        self._flying.clear()
        # To the front: they were asked before all that is queued, and their callers have waited longest.
        for pending in reversed(again):
            number = pending.message.message_id
            self._queue[number] = pending
            self._queue.move_to_end(number, last=False)
            self.queued_size += pending.size
        return failed

    def unsent(self) -> list[PendingInvocation]:
        """Take out and return everything that is queued: none of it was sent, even if its time has just run out."""
        found = list(self._queue.values())
        for pending in found:
            pending.submitted = False
        self._queue.clear()
        self.queued_size = 0
        return found

    def unread(self) -> list[PendingInvocation]:
        """Take out and return everything in flight: the peer ended in good order and has answered all that it read."""
        self.forsaken.clear()
        found = list(self._flying.values())
        self._flying.clear()
        return found


class AdmissionQueue:
    """Questions that wait until ``has_room`` says yes to their size; a large one at the front is not overtaken."""

    __slots__ = ("_dissolved", "_has_room", "waiting")

    def __init__(self, has_room: Callable[[int], bool]) -> None:
        self._has_room = has_room
        self._dissolved = False
        self.waiting: OrderedDict[Wakeup, None] = OrderedDict()
        """The events of those who wait; empty most of the time, and then there is nothing to do."""

    async def wait(self, pending: AwaitedInvocation) -> None:
        """Wait until there is room for ``pending``, its time is up, or the queue is dissolved."""
        event = pending.event
        self.waiting[event] = None
        while True:
            try:
                await event.wait()
            finally:
                self.waiting.pop(event, None)
            if pending.over or self._dissolved:
                return
            # The event was its turn. A new one is needed, for either the next turn or the answer; the question keeps
            # its place at the front while there is no room for its size.
            event = pending.event = anyio.Event()
            if self._has_room(pending.size):
                return
            self.waiting[event] = None
            self.waiting.move_to_end(event, last=False)

    def advance(self) -> None:
        """Have the first see whether there is room."""
        # For nothing in particular: whoever is woken asks for its own size.
        if self.waiting and self._has_room(0):
            event, _ = self.waiting.popitem(last=False)
            event.set()

    def dissolve(self) -> None:
        """Let everybody go. Does not wait."""
        self._dissolved = True
        while self.waiting:
            self.waiting.popitem(last=False)[0].set()


@set_module("orbit_net.messaging")
class Link(Openable):
    """Questions of ``source`` to the node ``peer`` at ``target``, many in flight, answers in any order.

    The stream is opened at the first question. When it is lost, what was not sent yet waits for the next connection;
    what was sent is sent again only if it is idempotent, and fails with :class:`ConnectionLost` otherwise, for it may
    have been carried out. When no connection can be made, everything that waits fails with :class:`ConnectError`, and
    the next attempt waits for the backoff. Every question ends in an answer, an error, or its timeout.

    ``peer`` None takes whoever answers. Needs ``async with``, or a task that runs :meth:`run`; leaving the block fails
    what is open. ``tls``, ``interceptors`` and ``connector`` are those of :class:`Channel`, for each connection;
    ``on_drained`` is called when the peer has ended the stream because it leaves. ``strangers`` is shared by links that
    learn from each other. ``security`` has the ``tls`` of a node that others have to know, proves that it is
    ``source``, and takes no other node for ``peer``.
    """

    settings: LinkSettings

    def __init__(
        self,
        source: NodeId,
        peer: NodeId | None,
        target: str,
        *,
        settings: LinkSettings | None = None,
        tls: TlsConfig | Credentials | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        connector: Callable[[], Awaitable[ByteStream]] | None = None,
        random: Random | None = None,
        timers: Timers | None = None,
        on_drained: Callable[[], None] | None = None,
        strangers: Strangers | None = None,
        security: ClusterSecurity | None = None,
    ) -> None:
        self.source = source
        self.peer = peer
        self.target = target
        self.settings, tls = secured(settings or LinkSettings(), tls, security, source)
        self._security = security
        known = Strangers() if strangers is None else strangers
        self._introduction = Handshake(source, peer, target, self.settings, known)
        self._options: dict[str, Any] = {"tls": tls, "interceptors": interceptors, "connector": connector}
        self._on_drained = on_drained
        self._random = random or Random()
        self._numbers = count(1)
        self._in_flight: InFlight = InFlight(
            self.settings.max_pending, self.settings.max_queued, self.settings.max_attempts
        )
        self._own_timers = timers is None
        self._timers = Timers() if timers is None else timers  # an empty one is false
        self._admission = AdmissionQueue(self._in_flight.has_room)
        self._work = Signal()
        self._carrier = LinkStream(self._name, self._in_flight, self._admission, self._introduction, self._work)
        self._tasks = TaskOwner("a link")
        self._scope: anyio.CancelScope | None = None
        self._open = False
        self._peer_stays = False
        self._reason = "the link is full"
        self._relayed: Counter[str] = Counter()
        self._gate = LogRateLimiter.for_connections()
        self.connections = 0
        """How often a stream was open."""

    # --- life ------------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Connect, and go on trying."""
        await self._tasks.open()
        self._tasks.start_soon(self.run)
        return self

    async def aclose(self) -> None:
        """Fail what is open, and end the stream."""
        self.close()
        await self._tasks.close()

    def close(self) -> None:
        """Fail what is open and take nothing more. Does not wait."""
        self._end_all()
        if self._scope is not None:
            self._scope.cancel()

    def retire(self) -> None:
        """Send nothing more to a peer of which others say that it has gone, and close when it has answered.

        Its last answers, and the end of its stream, may arrive after the news; a peer that gives neither within the
        connect timeout is given up. What was not sent fails at once, as undelivered. Does not wait.
        """
        # n2 answers, deactivates its actors and revokes its lease. The directory's word that it has stopped may come by
        # a shorter way than the answer, which is in a socket buffer here.
        self._take_no_more(ConnectionLost(f"{self._name} has gone"))
        if self._in_flight and self._open and self._scope is not None:
            self._scope.deadline = anyio.current_time() + self.settings.connect_timeout
        else:
            self.close()

    def _take_no_more(self, reason: OrbitError) -> None:
        self._in_flight.closed = True
        for pending in self._in_flight.unsent():
            pending.undelivered(reason)
        self._admission.dissolve()

    def _end_all(self) -> None:
        reason = ConnectionLost(f"the link to {self._name} was closed")
        self._take_no_more(reason)
        for pending in self._in_flight.unread():
            pending.lost(reason)

    async def run(self) -> None:
        """Carry questions until the link is closed. Raises only cancellation."""
        try:
            with anyio.CancelScope() as self._scope:
                if self._in_flight.closed:
                    return
                async with anyio.create_task_group() as tasks:
                    if self._own_timers:
                        tasks.start_soon(self._timers.run)
                    await self._connect_until_closed()
                    tasks.cancel_scope.cancel()
        finally:
            self._end_all()

    async def _connect_until_closed(self) -> None:
        failures = 0
        while True:
            while not self._in_flight.queued:
                await self._work.wait()
            before = self.connections
            reason, drained = await self._one_connection()
            self._open = False
            if self.connections > before:
                failures = 0
                self._gate.reset()
                self._settle(reason, drained=drained)
            else:
                failures += 1
                self._reason = str(reason)
                level, extra = self._gate.level(anyio.current_time()), {"node": str(self.source), "peer": self._name}
                _log.log(level, "no link to %s, and one is tried again: %s", self._name, reason, extra=extra)
                # All of them now, and not each after attempts of its own: whoever asked
                # may know another node, and has a backoff.
                for pending in self._in_flight.unsent():
                    pending.undelivered(reason)
            if self._in_flight.closed:
                return
            self._admission.advance()
            # A connection that was there and has ended is made anew at once; only a
            # peer that cannot be reached is given time.
            if failures:
                await anyio.sleep(self.settings.backoff.delay(failures, self._random))

    def _settle(self, reason: OrbitError, *, drained: bool) -> None:
        _log.debug("the link to %s ended: %s", self._name, reason)
        # A peer that leaves answers all that it has read, and says so by a trailer: what it did not answer it did not
        # read, and nothing of it was carried out. Of a stream that just ended, nobody can tell.
        if drained:
            if self._on_drained is not None and not (self._in_flight.closed or self._peer_stays):
                self._on_drained()
            for pending in self._in_flight.unread():
                pending.undelivered(reason)
        else:
            for pending in self._in_flight.lost():
                pending.lost(reason)

    # --- one connection --------------------------------------------------------------------------

    async def _one_connection(self) -> tuple[OrbitError, bool]:
        """Open a stream and carry until it ends; return why it did, and whether the peer answered all that it read."""
        end: tuple[OrbitError, bool] = ConnectError(f"no link to {self._name}"), False
        with anyio.CancelScope() as scope:
            try:
                async with Channel(self.target, settings=self.settings.channel_settings(), **self._options) as channel:
                    end = await self._one_stream(channel)
                    scope.cancel()  # a peer that does not read must not hold up the next connection
            except BaseException as error:  # noqa: BLE001 - an interceptor may raise anything
                end = contained(error, self._name, _log), False
        return end

    async def _one_stream(self, channel: Channel) -> tuple[OrbitError, bool]:
        timeout = self.settings.connect_timeout
        try:
            async with ConnectionServiceStub(channel).open_stream() as stream:
                with anyio.move_on_after(timeout):
                    await self._introduction.greet(stream)
                    self._open = True
                if not self._open:
                    return ConnectError(f"{self._name} did not say in {timeout:g} s who it is"), False
                if not self._is_certain(stream.peer):
                    return ConnectError(f"the certificate of {stream.peer} is not that of {self.peer}"), False
                self.connections += 1
                reason = await self._carrier.carry(stream)
                trailers = stream.trailing_metadata
                self._peer_stays = trailers is not None and STAYS in trailers
                return reason, trailers is not None and trailers.get(DRAINED) == "drained"
        except ConnectError as error:
            return error, False
        except OrbitError as error:
            return ConnectError(f"no link to {self._name}: {error}"), False

    def _is_certain(self, server: Peer | None) -> bool:
        security, peer = self._security, self.peer
        return security is None or peer is None or server is None or security.accepts(server, peer)

    # --- questions -------------------------------------------------------------------------------

    async def ask(
        self,
        content: Content,
        *,
        until: float,
        idempotent: bool = False,
        target: Target | None = None,
        attempts: int = 0,
        lease: int = 0,
    ) -> AwaitedInvocation:
        """Ask and wait for the end of the question, which is in what is returned: an answer, or an error.

        Waits, in the order of asking, while the link is full; not at all before the link runs, and after it was closed.
        ``until`` is in the event loop's time. A question whose wait is cancelled is forgotten; if it was sent, the peer
        is told, and what it has begun it ends. ``lease`` is the one under which the target is known.
        """
        message, event = self._message(content, target, attempts), self._timers.new_wakeup()
        pending = AwaitedInvocation(message, event, idempotent=idempotent, until=until)
        pending.lease = lease
        # Only a link of its own can be asked before it runs: one of a pool is started where it is made.
        if self._own_timers and self._scope is None and not (self._tasks.opened or self._in_flight.closed):
            pending.undelivered(ConfigurationError("the link is not running: use it inside 'async with'"))
            return pending
        refusal = oversize(content, self.settings.max_message)
        if refusal is not None:
            pending.undelivered(refusal)
            return pending
        timer: Timer = self._timers.add(until, pending)
        try:
            # Whoever comes while others wait stands behind them, even where there is room for it: a small question
            # would pass a large one again and again, and that one would wait until its time is up.
            if not self._in_flight.has_room(pending.size) or self._admission.waiting:
                await self._admission.wait(pending)
            if not pending.over:
                self._submit(pending)
                if self._admission.waiting:
                    self._admission.advance()
                await pending.event.wait()
        finally:
            self._timers.cancel(timer)
            # This runs for an answer, a timeout and a cancellation alike. What was cancelled leaves its room here. And
            # what never left this node may be asked again whatever it does: "in time" is then about the sending, with
            # the reason that kept it (a peer that is down, a link that is full), and not about an answer.
            queued = self._in_flight.withdraw(pending.message.message_id)
            if self._in_flight.forsaken:
                self._work.set()
            if isinstance(pending.error, OrbitTimeout) and (queued or not pending.submitted):
                pending.reached = False
                sent = "sent again" if pending.repeated else "sent"
                pending.error = OrbitTimeout(f"the invocation was not {sent} in time; the last reason: {self._reason}")
            if self._admission.waiting:
                self._admission.advance()
        return pending

    def relay(
        self,
        content: Content,
        reply_to: ReplyTo = MISSING,
        *,
        until: float,
        target: Target | None,
        attempts: int,
        lease: int = 0,
        **old: ReplyTo,
    ) -> None:
        """Pass on a question of another node. Never blocks: it is refused when the link is full."""
        if old or reply_to is MISSING:
            reply_to = take_renamed("Link.relay", "asker", "reply_to", reply_to, old)
        # Refused and not made to wait: it is the session's reading task that relays, and with it all that the other
        # node sends would wait. That node holds the invocation still, and tries again after its backoff.
        pending = RelayedInvocation(self._message(content, target, attempts), reply_to, until, self._forget)
        pending.lease = lease
        greedy = self._is_greedy(pending.client)
        if greedy or self._admission.waiting or not self._in_flight.has_room(pending.size):
            pending.undelivered(Overloaded(f"{len(self._in_flight)} questions wait for {self._name}; it is full"))
            return
        pending.timer = self._timers.add(until, pending)
        self._submit(pending)

    def _is_greedy(self, client: str | None) -> bool:
        """Count a question that is sent on for a client; whether that leaves less to others than it has itself."""
        if client is None:
            return False
        self._relayed[client] += 1
        return self._relayed[client] > self.settings.max_pending - len(self._in_flight)

    def _forget(self, pending: RelayedInvocation) -> None:
        """A relayed question is over: it must not stay in the queue, nor in the timers."""
        if pending.client is not None:
            self._relayed[pending.client] -= 1
            if not self._relayed[pending.client]:
                del self._relayed[pending.client]
        self._in_flight.withdraw(pending.message.message_id)
        if self._in_flight.forsaken:
            self._work.set()
        if pending.timer is not None:
            self._timers.cancel(pending.timer)

    async def info(self, *, timeout: Timeout = None) -> NodeId:
        """Ask the peer, in the stream, who it is. Raises :class:`OrbitTimeout` or :class:`NetworkError`."""
        until = anyio.current_time() + (self.settings.timeout if timeout is None else timeout_of(timeout))
        answer = await self.ask(InfoRequest(), until=until, idempotent=True)
        if isinstance(answer.content, InfoResponse):
            return answer.content.node_id
        error, answer.error = answer.error, None  # kept, it would hold this frame
        try:
            raise error or ConnectionLost(f"{self._name} did not say who it is")
        finally:
            del error

    def _message(self, content: Content, target: Target | None, attempts: int) -> Message:
        if target is None and self.peer is not None:
            target = Unicast(self.peer)
        return Message(next(self._numbers), content, self.source, target, attempts)

    def _submit(self, pending: PendingInvocation) -> None:
        if self._in_flight.closed:
            pending.undelivered(ConnectionLost(f"the link to {self._name} was closed"))
            return
        pending.submitted = True
        self._in_flight.add(pending)
        self._work.set()

    @property
    def _name(self) -> str:
        return str(self.peer or self.target)

    def __repr__(self) -> str:
        questions = self._in_flight
        queued, sent = questions.queued, len(questions) - questions.queued
        state = ("ending" if questions else "closed") if questions.closed else "open" if self._open else "down"
        return f"<Link to {self._name} {state}, {queued} queued, {sent} in flight>"
