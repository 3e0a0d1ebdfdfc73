"""The server side of one peer's stream of actor invocations: authenticates the peer, admits requests and responds."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from dataclasses import replace
from ipaddress import IPv6Address, ip_address, ip_network
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._rpc.call_variables import FORWARDED, caller_identity, capture
from orbit_net._rpc.interceptors.authentication import current_authentication
from orbit_net._transports.common.auth.member_gate import RECHECK_AFTER, check_claim
from orbit_net._transports.common.model.message import RELEASE, REMIND, REPAIR, DurableInvocation
from orbit_net._transports.streams.backlog import Backlog
from orbit_net._transports.streams.batches import batch_of_results, invocations_in
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.grant import Grant
from orbit_net._transports.streams.handshake import HANDSHAKE_ID
from orbit_net._transports.streams.inbound_request import Received
from orbit_net._transports.streams.inbox import LONG_PAUSE, Inbox
from orbit_net._transports.streams.memory_quota import footprint
from orbit_net._transports.streams.reply_to import PLATFORM, TIMED_OUT
from orbit_net._transports.streams.sizes import ENVELOPE, WIDEST, oversized_result
from orbit_net._transports.streams.wire_message import WireMessage, is_retyped, opened, writer_for
from orbit_net.errors import DecodeError, EncodeError
from orbit_net.model import (
    Failure,
    InfoRequest,
    Invocation,
    InvocationFailure,
    InvocationReason,
    InvocationValue,
    NodeId,
    Unicast,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from orbit_net._base.log.rate_limit import LogRateLimiter
    from orbit_net._transports.streams.memory_quota import Allowance, Budget
    from orbit_net.model import Content
    from orbit_net.net import Peer
    from orbit_net.proto.orbit.shared import MessageProto
    from orbit_net.security import MemberGate
    from orbit_net.server import ServerStream


_log: Final = logging.getLogger("orbit_net.messaging")

_LONGEST_HOST: Final = 64
"""Maximum characters of a client's host name that are retained."""


class StreamPeer:
    """The identity and memory quota of a stream's peer, which is either a cluster node or a client.

    ``gate`` authenticates a claimed node ID, once a minute. Requests are charged to the peer's share of ``budget``.
    If this node ``routes``, forwarded invocations affect its owner cache and so are accepted only from nodes.
    """

    __slots__ = (
        "_allowance",
        "_authorizes",
        "_budget",
        "_call",
        "_client",
        "_expires",
        "_gate",
        "_held",
        "_host",
        "_node",
        "_now",
        "_routes",
        "forwarded",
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
        self._now = current_backend().clock
        self._expires = 0.0
        self.forwarded = call, FORWARDED
        """The call variables of a turn for which the stream's identity is a node's, and not the caller's."""

    # --- identity --------------------------------------------------------------------------------

    def is_node(self, source: NodeId | None) -> bool:
        """Return whether a message with this ``source`` comes from a cluster member.

        Raises :class:`grpclib.GRPCError` with PERMISSION_DENIED if the peer is not that member.
        """
        # Try ``is`` first: decoded node IDs are cached, and comparing them is slower.
        if source is None or source is self._client:
            return False
        if source is self._node or source == self._node:
            if self._now() < self._expires:
                return True
            self._node, self._allowance = None, self._budget.allowance(self._host, client=True)
        return self._introduce(source)

    def _introduce(self, source: NodeId) -> bool:
        if not check_claim(self._gate, self._call, source):
            self._client = source
            return False
        self._node, self._expires = source, self._now() + RECHECK_AFTER
        self._allowance = self._budget.allowance(str(source), client=False)
        return True

    def _has_joined(self, source: NodeId | None) -> bool:
        """Check again whether the peer is a member: a new node's first message can precede the directory update."""
        self._client = None
        return self.is_node(source)

    # --- admission -------------------------------------------------------------------------------

    @property
    def is_greedy(self) -> bool:
        """Whether the stream holds half of its peer's share, so that the next request might be rejected."""
        # A stream that holds nothing must read on: no release of its own would wake it.
        return self._held > 0 and self._held > self._allowance.room

    def admit(
        self, received: Received, invocation: Invocation, client: str, message_size: int
    ) -> Failure | InvocationFailure | None:
        """Authorize an invocation and charge it to its caller. Returns the rejection, or None.

        ``client`` is the host of the client on whose behalf a node has forwarded it. It has arrived in
        ``message_size`` bytes.
        """
        is_node = self.is_node(received.source)
        sent_on = invocation.reason is InvocationReason.REROUTED or invocation.declined
        if sent_on and self._routes and not is_node:
            is_node = self._has_joined(received.source)
            if not is_node:
                reason = "only cluster members may forward invocations"
                self._gate.refusal(self._call.peer, reason)
                return Failure(reason)
        elif self._routes and not is_node and _may_need_member(invocation):
            is_node = self._has_joined(received.source)  # only members may run transactions
        # The runtime's own methods are not the application's to authorize, unless a client calls them.
        if self._authorizes and not (is_node and not client and invocation.method in (RELEASE, REMIND, REPAIR)):
            objection = self._gate.authorize(invocation, self._call.peer)
            if objection is not None:
                return refusal(objection)
        allowance, held = self._allowance, self._held
        if not is_node:
            received.client = self._host
        elif client:
            received.client = client[:_LONGEST_HOST]
            received.call_variables = self.forwarded
            allowance, held = self._budget.allowance(received.client, client=True), 0
        elif sent_on:
            received.call_variables = self.forwarded
        if invocation.method == REMIND:  # a reminder has no caller, whichever node finds that it is due
            received.call_variables = None
        size = footprint(invocation, message_size)
        if not allowance.take(size, held):
            # Commas inside a long string inflate the estimate, so refine it if the raw text would fit.
            if message_size <= allowance.room:
                size = footprint(invocation, message_size, precise=True)
            if not allowance.take(size, held):
                return _too_much(size, allowance)
        received.allowance, received.size = allowance, size
        self._held += size
        return None

    def give_back(self, received: Received) -> None:
        """Release the memory charged for a request."""
        if received.allowance is not None and received.size:
            received.allowance.give(received.size)
            self._held -= received.size
            received.size = 0

    def __repr__(self) -> str:
        return f"<StreamPeer {self._node or self._host}, {self._held} bytes unanswered>"


def _may_need_member(invocation: Invocation) -> bool:
    return isinstance(invocation, DurableInvocation) or invocation.method == REMIND


def _too_much(size: int, allowance: Allowance) -> Failure | InvocationFailure:
    """Return the rejection of an invocation that exceeds the quota: retryable, unless it can never fit."""
    if size > allowance.most:
        return refusal(f"the invocation needs up to {size} bytes of memory; the limit is {allowance.most}")
    return Failure(f"the memory quota has no {size} bytes free until other invocations finish", full=True)


def host_of(peer: Peer) -> str:
    """Return the key that groups a client's connections: its IPv4 address, or its IPv6 /64 network."""
    if not isinstance(peer.address, tuple):
        return str(peer)
    try:
        address = ip_address(peer.address[0].partition("%")[0])
    except ValueError:
        return peer.address[0]
    if not isinstance(address, IPv6Address):
        return str(address)
    # One IPv6 host has 2^64 addresses, and ::ffff:10.1.2.3 is an IPv4 host (RFC 4291 §2.5.5.2).
    return str(address.ipv4_mapped or ip_network((address, 64), strict=False))


_QUIET: Final = 0.1
"""Seconds that a finishing stream waits for a further request. A drain sends GOAWAY after twice as long."""
_MAX_PARKED: Final = 4_096
"""Parked requests that do not count towards a stream's limit. The peer's memory quota covers all of them."""


def _is_invocation(message: WireMessage | MessageProto) -> bool:
    if isinstance(message, WireMessage):
        return isinstance(message.content, Invocation)
    return message.content is not None and message.content.invocation_request is not None


class Receive(Protocol):
    """A handler for one message of a stream. It responds through ``received``."""

    def __call__(self, message: WireMessage, received: Received) -> None:
        """Handle the message. Never blocks."""


class Session:
    """Reads one stream and sends its responses, with at most ``limit`` requests unanswered.

    At the limit, reading pauses, which applies backpressure through flow control. A request that exceeds ``budget`` is
    rejected, and a node retries it. An anonymous client would not, so its stream is paused earlier instead. ``gate``,
    ``budget`` and ``routes`` configure the :class:`StreamPeer`. A forged node ID ends the stream. So does a batch
    that is malformed, or comes without ``takes_batches``.

    After :meth:`finish`, OK must not hide requests that were never read. The server cannot see what a peer is about to
    send, so the status depends on what is known:

    - A peer that has half-closed, and whose requests were all read, gets OK.
    - A link gets OK. It resends its unanswered requests if the trailer allows it.
    - Any other peer gets UNAVAILABLE, unless it half-closes within :data:`_QUIET` without a further request.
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
        takes_batches: bool,
        limit: int,
        max_message: int,
        drop_warnings: LogRateLimiter,
        pause_warnings: LogRateLimiter,
    ) -> None:
        self._node_id = node_id
        self._stream: ServerStream[Any, Any] = stream
        stream.batch_writes = True
        self._writer: Callable[[WireMessage], Any] = writer_for(stream)
        self.takes_batches = takes_batches and is_retyped(self._writer)
        """False if an interceptor must see each invocation as a message."""
        self._has_had_batch = False
        self._link_source: NodeId | None = None
        self._receive = receive
        authenticated = current_authentication()
        self._grant = None if authenticated is None else Grant(authenticated)
        self._peer = StreamPeer(stream, gate, budget, routes=routes)
        # A node's client gate admits a member without a token, under its node ID.
        is_member = authenticated is None and isinstance(caller_identity.get(), NodeId)
        self._call_variables = self._peer.forwarded if is_member else capture()
        self._running_limit = limit
        self._limit = limit
        """That limit, plus the parked requests."""
        self._parked = 0
        self._max_message = max_message
        self._surely_fits = max_message // WIDEST
        """Characters that cannot exceed ``max_message`` bytes of UTF-8."""
        self._pause_warnings = None if routes else pause_warnings  # a node logs the slow methods of its actors
        self._unanswered = 0
        self._backlog = Backlog(stream, budget, drop_warnings)
        self._inbox: Inbox | None = None
        self._asked: dict[int | Received, Received] = {}
        self._work = LoneSignal()
        self._room = LoneSignal()
        self._reading: anyio.CancelScope | None = None
        self.now = current_backend().clock
        self._reply_to: Unicast | None = None
        """The target of the last response. Hot path: the codec's cache finds the same object without comparing it."""
        self._finishing = False
        self._ended = False
        self._is_half_closed = False
        self.is_link = False
        """Whether the peer has opened the stream with the handshake, and has sent a timeout with each invocation."""
        self.introduced = False
        """Whether the peer has sent a source ID, as every orbit_net node does."""
        self.over = False

    async def run(self) -> bool:
        """Serve until the peer half-closes or :meth:`finish` is called, and all received requests are answered.

        Returns whether the stream may end with OK.
        """
        self._stream.limit_messages(self._max_message + ENVELOPE)
        refused: GRPCError | None = None
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(self._write)
                with anyio.CancelScope() as self._reading:
                    if not self._ended:
                        try:
                            await self._read()
                        except GRPCError as error:
                            refused = error
                            tasks.cancel_scope.cancel()
                self._ended = True
                self._work.set()
            if refused is not None:
                raise refused
            return self._is_half_closed or self.is_link or await self._half_closes()
        finally:
            refused = None  # break the reference cycle through the traceback
            self._release_all()

    async def _half_closes(self) -> bool:
        """Return whether the peer ends its requests soon. A request that is read here instead is discarded."""
        with anyio.move_on_after(_QUIET):
            return await self._stream.recv_message() is None
        return False

    def _release_all(self) -> None:
        """Release all requests of an ended stream, except those whose methods are running."""
        self.over = True
        self._backlog.close()
        if self._inbox is not None:
            self._inbox.close()
            self._inbox = None  # it refers to this session
        left = list(self._asked.values())
        self._asked.clear()
        for received in left:
            if received.keeper is None:
                self.free(received)
        for keeper in dict.fromkeys(received.keeper for received in left):  # in order, so that simulations repeat
            if keeper is not None:
                keeper.let_go()

    def finish(self) -> None:
        """Accept no further invocations, and end once the accepted ones are answered. Does not wait."""
        self._finishing = True
        self._stop_reading_if_answered()

    def _stop_reading_if_answered(self) -> None:
        # A response can depend on a later message of the stream, such as a cancellation or a forwarded invocation that
        # comes back. So keep reading and reject new requests, unless the peer is anonymous and would not retry.
        if self.introduced and self._unanswered > len(self._backlog.responses):
            return
        self._ended = True
        # Cancelling a receive loses no message.
        if self._reading is not None:
            self._reading.cancel()

    async def _read(self) -> None:
        grant = self._grant
        async for message in self._stream:
            if message.batch:
                await self._read_batch(message.batch)
                del message
                continue
            self._unanswered += 1
            if grant is None or self.now() < grant.expires or not _is_invocation(message):
                self._take(message, self._stream.message_size)
            else:
                arrival = self._open_inbox().arrival_of_last(self.now())
                await self._verify_and_take(message, self._stream.message_size, arrival, grant)
            del message  # do not keep it alive while waiting for the next one
            if self._must_pause():
                await self._wait_for_room()
        self._is_half_closed = True

    async def _read_batch(self, batch: str) -> None:
        """Take the invocations of a batch, each as if it had arrived alone at the same time."""
        try:
            if not (self.takes_batches and self.is_link):
                raise DecodeError("this stream takes no batches")
            messages = invocations_in(batch, self._link_source)
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from None
        self._has_had_batch = True
        grant = self._grant
        size = self._stream.message_size // len(messages)
        arrival = self.now() if self._inbox is None else self._inbox.arrival_of_last(self.now())
        for message in messages:
            self._unanswered += 1
            if grant is None or self.now() < grant.expires:
                self._take(message, size, None, arrival)
            else:
                await self._verify_and_take(message, size, arrival, grant)
            if self._must_pause():
                await self._wait_for_room()

    def _must_pause(self) -> bool:
        if self._unanswered >= self._limit or self._backlog.is_full:
            return True
        return not self.introduced and self._peer.is_greedy

    async def _wait_for_room(self) -> None:
        """Pause the reading. Unread messages hold the stream's flow-control window, so the queue builds at the peer."""
        while self._must_pause():
            inbox = self._inbox or self._open_inbox()
            if inbox.is_exhausted:
                return
            inbox.pause()
            try:
                await self._room.wait()
            finally:
                inbox.resume()

    async def _verify_and_take(
        self, message: WireMessage | MessageProto, size: int, arrival: float, grant: Grant
    ) -> None:
        """Take an invocation once the token is verified again. Reading waits for that, which keeps the order."""
        inbox = self._open_inbox()
        inbox.pause()
        try:
            await grant.renew()
        except GRPCError as error:
            reason = f"the invocation was not run: {error.status.name}: {error.message}"
            self._take(message, size, refusal(reason))
        except anyio.get_cancelled_exc_class():  # a drain has stopped the reading, and waits for a response
            self._take(message, size, self._shutting_down())
            raise
        else:
            self._call_variables = capture()
            self._take(message, size, None, arrival)
        finally:
            inbox.resume()

    def _shutting_down(self) -> Failure:
        return Failure(f"the node {self._node_id} is shutting down")

    def _open_inbox(self) -> Inbox:
        if self._inbox is None:
            self._inbox = Inbox(self._stream, self._room.set, self._warn_of_pause)
        return self._inbox

    def _warn_of_pause(self) -> None:
        if self._pause_warnings is not None and not self._backlog.responses:
            _log.log(
                self._pause_warnings.level(self.now()),
                "requests from %s are waiting: none of its %d running invocations has ended for %g s; "
                "give the invoke callback a timeout, or raise max_in_flight or max_unanswered",
                self._stream.peer,
                self._unanswered,
                LONG_PAUSE,
            )

    def _take(
        self,
        wire: WireMessage | MessageProto,
        size: int,
        objection: Failure | InvocationFailure | None = None,
        arrival: float | None = None,
    ) -> None:
        """Pass a message of ``size`` bytes on, or reject it. ``objection`` is a known reason for a rejection."""
        if wire.withdrawn:
            self._withdraw(wire.message_id)
            return
        introduces = not self.introduced and wire.source is not None
        if introduces:
            self.introduced = True
        received = Received(self, wire.message_id, wire.attempts)
        received.call_variables = self._call_variables
        try:
            message = opened(wire)
        except DecodeError as error:
            received.attempts = 0  # this field may be the invalid one, and the response echoes it
            empty = "the message has no content"
            received.answer(Failure(empty if wire.content is None else f"invalid message: {error}"))
            return
        received.source = message.source
        if isinstance(message.content, Invocation):
            if wire.timeout_ms <= 0:
                self.is_link = False
            if objection is None:
                objection = self._peer.admit(received, message.content, wire.client, size)
            if objection is None and self._finishing:
                objection = self._shutting_down()
            if objection is not None:
                received.answer(objection)
                return
            # A cheap substring test; the arguments are parsed later.
            if not self.introduced and '"dynamic"' in message.content.arguments:
                message.content = replace(message.content, wrapped=True)
        else:
            self._peer.is_node(message.source)  # raises for a forged ID, which ends the stream
            if introduces and message.message_id == HANDSHAKE_ID and isinstance(message.content, InfoRequest):
                self.is_link = True
                self._link_source = message.source
        if wire.timeout_ms > 0:
            if arrival is None:
                arrival = self.now() if self._inbox is None else self._inbox.arrival_of_last(self.now())
            received.until = arrival + wire.timeout_ms / 1_000
        received.lease = wire.lease
        # A peer may reuse a message ID. Track both requests, so that both are released when the stream ends.
        number = received.message_id
        self._asked[received if number in self._asked else number] = received
        self._receive(message, received)

    def _withdraw(self, number: int) -> None:
        self._done()
        received = self._asked.get(number)
        if received is not None and received.withdraw():
            self._done()

    def answer(self, received: Received, content: Content | None, source: NodeId | None) -> None:
        """Queue a response. None releases the request without one."""
        is_admitted = received.size > 0
        self.free(received)
        if content is None or self.over:
            self._done()
            return
        if isinstance(content, InvocationValue):
            if len(content.value) > self._surely_fits and (error := oversized_result(content.value, self._max_message)):
                content, source = error, None
        # An Orbit-RS client is anonymous and ignores ErrorProto, so it would wait until its timeout.
        elif isinstance(content, Failure) and not self.introduced:
            content = InvocationFailure(content.description, PLATFORM)
        target = self._reply_to
        if received.source is None:
            target = None
        elif target is None or target.target is not received.source:
            target = self._reply_to = Unicast(received.source)
        answer = WireMessage(received.message_id, content, source or self._node_id, target, received.attempts)
        self._backlog.add(answer, is_admitted=is_admitted)
        self._work.set()

    def answer_overdue(self, received: Received) -> None:
        """Queue a timeout error for a request whose method still runs. It counts until :meth:`end_overdue`."""
        self._unanswered += 1
        stand_in = Received(self, received.message_id, received.attempts)
        stand_in.source = received.source
        stand_in.answer(InvocationFailure("the invocation timed out, and may still be running", TIMED_OUT))

    def end_overdue(self, received: Received) -> None:
        """Release a request whose method has ended after its timeout error."""
        self.answer(received, None, None)

    @contextmanager
    def parking(self) -> Iterator[None]:
        """Park a request that waits for one actor, so that it does not keep the other requests from being read."""
        self._count_parked(1)
        try:
            yield
        finally:
            self._count_parked(-1)

    def _count_parked(self, change: int) -> None:
        self._parked += change
        self._limit = self._running_limit + min(self._parked, _MAX_PARKED)
        if self._unanswered < self._limit:
            self._room.set()

    def free(self, received: Received) -> None:
        """Release a request and its quota."""
        number = received.message_id
        self._asked.pop(number if self._asked.get(number) is received else received, None)
        self._peer.give_back(received)
        # Only anonymous peers are paused by their quota, and a stream that has paused has an inbox.
        if self._inbox is not None and not self.introduced:
            self._room.set()

    async def _write(self) -> None:
        backlog = self._backlog
        while True:
            while backlog.responses:
                if self._has_had_batch and (results := batch_of_results(backlog.responses)) is not None:
                    await self._send_results(*results)
                    continue
                answer = backlog.responses[0][0]
                try:
                    await self._stream.send_message(self._writer(answer))
                except (EncodeError, ValueError) as error:  # text that protobuf cannot encode
                    await self._stream.send_message(self._writer(self._unencodable(answer, error)))
                del answer  # do not keep it alive while waiting for the next one
                backlog.pop()
                self._done()
            if self._ended and not self._unanswered:  # also overdue methods: the end of the stream would cancel them
                return
            await self._work.wait()

    async def _send_results(self, batch: WireMessage, count: int) -> None:
        await self._stream.send_message(batch)
        for _ in range(count):
            self._backlog.pop()
        self._done(count)

    def _unencodable(self, answer: WireMessage, error: Exception) -> WireMessage:
        failure = InvocationFailure(f"the response cannot be encoded: {type(error).__name__}", PLATFORM)
        return WireMessage(answer.message_id, failure, self._node_id, None, answer.attempts)

    def _done(self, count: int = 1) -> None:
        self._unanswered -= count
        if self._unanswered < self._limit:
            self._room.set()
        if self._finishing:
            self._stop_reading_if_answered()
        if self._ended:
            self._work.set()

    def __repr__(self) -> str:
        state = "over" if self.over else "ending" if self._finishing or self._ended else "open"
        return f"<Session {state}, {self._unanswered} unanswered>"
