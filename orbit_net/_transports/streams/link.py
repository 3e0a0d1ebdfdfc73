"""The multiplexed, reconnecting gRPC stream of actor invocations to one peer node (a *link*), with backpressure."""

from __future__ import annotations

import logging
from collections import Counter
from dataclasses import replace
from functools import partial
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any, Final, Self

import anyio

from orbit_net._base.aio.failing_loops import failure_checkpoint
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.aio.tasks import Signal, TaskOwner
from orbit_net._base.log.rate_limit import LogRateLimiter
from orbit_net._base.validation import Timeout, timeout_of
from orbit_net._rpc.client.channel_factory import FactoryChannel
from orbit_net._rpc.client.interceptors import contained
from orbit_net._rpc.client.resolver.known_hosts import KnownHosts
from orbit_net._rpc.http2.keepalive import PacedKeepalive
from orbit_net._rpc.transport.timers import Timers
from orbit_net._transports.common.auth.cluster_security import presented
from orbit_net._transports.common.model.frozen import builder
from orbit_net._transports.streams.caller_credentials import CallerCredentials
from orbit_net._transports.streams.fault import Fault, HopFailed, rejection
from orbit_net._transports.streams.handshake import Handshake, UnidentifiedPeers
from orbit_net._transports.streams.link_queues import AdmissionQueue, InFlight
from orbit_net._transports.streams.link_streams import LinkStreams, StreamEnd
from orbit_net._transports.streams.pending_invocation import (
    AwaitedInvocation,
    PendingInvocation,
    RelayedInvocation,
    oversize,
)
from orbit_net._transports.streams.settings import LinkSettings, secured
from orbit_net.errors import (
    ConfigurationError,
    ConnectError,
    ConnectionLost,
    OrbitError,
    OrbitTimeout,
    RpcError,
)
from orbit_net.model import InfoRequest, InfoResponse, Message, Unicast
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Sequence

    from anyio.abc import ByteStream

    from orbit_net._transports.streams.call_order import Forwarding, Place, Route
    from orbit_net._transports.streams.caller_credentials import Credential
    from orbit_net._transports.streams.link_streams import Carry
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.client import Channel, ChannelSettings, OutgoingCall, TlsConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import Content, Invocation, NodeId, Target
    from orbit_net.net import Credentials, Peer
    from orbit_net.security import ClusterSecurity

_log = logging.getLogger("orbit_net.messaging")

_new_message: Final = builder(Message)

_NO_ROOM: Final = "the link is full, or the stream for the caller's credential has not opened yet"
_SHARED_INTERCEPTORS: Final = (
    "Interceptors run for a stream that callers share, without their context variables: "
    "supply a caller's credentials with BearerToken(function) or CallCredentials(function)"
)


class Link(Openable):
    """A stream of actor invocations to one peer node, with many in flight and responses in any order.

    The stream opens on the first request. If it is lost, unsent requests wait for the next connection. Sent ones are
    resent if they are idempotent, and otherwise fail with :class:`ConnectionLost`, since they may have run. If
    connecting fails, all waiting requests fail with :class:`ConnectError`, and the next attempt follows a backoff.
    Callers with different credentials get streams of their own: see :mod:`link_streams`.

    Use it with ``async with``, or run :meth:`run` in a task. Closing fails the pending requests.

    Args:
        source: This node's ID.
        peer: The expected node, or None to accept any.
        target: The peer's channel target.
        settings: Timeouts and limits.
        tls: TLS settings, as for :class:`Channel`.
        interceptors: Client interceptors, as for :class:`Channel`, or the credentials that were made from them.
        connector: Opens a byte stream, instead of a socket.
        random: Source of the backoff jitter.
        timers: A timer heap shared with other links.
        on_drained: Called when the peer ends the stream because it is shutting down.
        strangers: A cache, shared with other links, of the peers that do not answer the request for their node ID.
        security: Authenticates both nodes, and has its own TLS settings.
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
        interceptors: Sequence[Interceptor[OutgoingCall]] | CallerCredentials = (),
        connector: Callable[[], Awaitable[ByteStream]] | None = None,
        random: Random | None = None,
        timers: Timers | None = None,
        on_drained: Callable[[], None] | None = None,
        strangers: UnidentifiedPeers | None = None,
        security: ClusterSecurity | None = None,
    ) -> None:
        self.source = source
        self.peer = peer
        self.target = target
        self.settings, tls = secured(settings or LinkSettings(), tls, security, source)
        self._security = security
        known = UnidentifiedPeers() if strangers is None else strangers
        self._handshake = Handshake(source, peer, target, self.settings, known)
        self._hosts = KnownHosts()
        self._on_drained = on_drained
        self._random = random or Random()
        self._numbers = count(1)
        self._in_flight: InFlight = InFlight(
            self.settings.max_pending, self.settings.max_queued, self.settings.max_attempts
        )
        if not isinstance(interceptors, CallerCredentials):
            interceptors = CallerCredentials(interceptors)
        self._credentials = interceptors
        self._first_credential: Credential = ()
        """That of the first stream of the latest connection."""
        self._turns = count()
        self._options: dict[str, Any] = {"tls": tls, "interceptors": interceptors.interceptors, "connector": connector}
        self._own_timers = timers is None
        self._timers = Timers() if timers is None else timers  # an empty Timers is falsy
        self._admission = AdmissionQueue(self._in_flight.has_room, self._submit)
        self._work = Signal()
        self._tasks = TaskOwner("a link")
        self._scope: anyio.CancelScope | None = None
        self._open = False
        self._reason = ""
        self._rejection: Status | None = None
        self._relayed: Counter[str] = Counter()
        self._gate = LogRateLimiter.for_connections()
        self.connections = 0
        """The number of connections on which a stream has opened."""

    # --- lifecycle -------------------------------------------------------------------------------

    async def open(self) -> Self:
        """Start the task that runs the stream of actor invocations. It connects to the peer on the first request."""
        await self._tasks.open()
        self._tasks.start_soon(self.run)
        return self

    async def aclose(self) -> None:
        """Fail the pending actor invocations and close the stream to the peer node."""
        self.close()
        await self._tasks.close()

    def close(self) -> None:
        """Fail the pending actor invocations to the peer node, and accept no more. Does not wait."""
        if self._tasks.hand_over(self.close):
            return
        self._end_all()
        if self._scope is not None:
            self._scope.cancel()

    def retire(self) -> None:
        """Close the stream of actor invocations to a peer node that has stopped. Does not wait.

        Invocations that were not sent yet fail immediately. For those already sent, the stream stays open until their
        responses arrive, for at most ``LinkSettings.connect_timeout``.
        """
        self._retire(ConnectionLost(f"{self._name} has stopped"))

    def _retire(self, reason: OrbitError) -> None:
        # The directory's notification can overtake the peer's last responses.
        self._take_no_more(reason)
        if self._in_flight and self._open and self._scope is not None:
            self._scope.deadline = anyio.current_time() + self.settings.connect_timeout
        else:
            self.close()

    def _take_no_more(self, reason: OrbitError) -> None:
        self._in_flight.closed = True
        self._fail_unsent(reason)
        self._admission.reject(reason)

    def _fail_unsent(self, reason: OrbitError) -> None:
        for pending in self._in_flight.unsent():
            pending.undelivered(reason)

    def _end_all(self) -> None:
        reason = ConnectionLost(f"the link to {self._name} was closed")
        self._take_no_more(reason)
        for pending in self._in_flight.unread():
            pending.lost(reason)

    async def run(self) -> None:
        """Run the stream of actor invocations to the peer node until it is closed. Raises only on cancellation."""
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
            end = await self._one_connection()
            reason = end.reason
            self._open = False
            if self.connections > before:
                failures = 0
                self._gate.reset()
                self._settle(end)
            else:
                self._rejection = None if end.rejection is None else end.rejection.status
                failures += 1
                self._reason = str(reason)
                level, extra = self._gate.level(anyio.current_time()), {"node": str(self.source), "peer": self._name}
                _log.log(level, "failed to connect to %s, retrying: %s", self._name, reason, extra=extra)
                # Fail them all now: the callers have their own backoff, and may find another node.
                self._fail_unsent(reason)
            if self._in_flight.closed:
                return
            self._admission.advance()
            # Reconnect immediately after an established stream ends; back off only if connecting failed.
            if failures:
                await anyio.sleep(self.settings.backoff.delay(failures, self._random))

    def _settle(self, end: StreamEnd, numbers: Collection[int] | None = None) -> None:
        """Handle the unanswered requests of an ended stream: those with these IDs, or all."""
        reason, drained = end.reason, end.is_drained
        _log.debug("the actor invocation stream to %s ended: %s", self._name, reason)
        # A draining peer confirms by a trailer that it never read the unanswered requests. Otherwise their outcome is
        # unknown.
        if drained:
            if self._on_drained is not None and not (self._in_flight.closed or end.peer_stays):
                self._on_drained()
            for pending in self._in_flight.unread(numbers):
                pending.undelivered(reason)
        else:
            for pending in self._in_flight.lost(numbers):
                pending.lost(reason)

    # --- one connection --------------------------------------------------------------------------

    async def _one_connection(self) -> StreamEnd:
        """Run one connection, and return how its last stream has ended."""
        end = StreamEnd(ConnectError(f"no link to {self._name}"))
        self._rejection, self._first_credential = None, ()
        with anyio.CancelScope() as scope:
            try:
                settings = self._channel_settings()
                async with FactoryChannel(self.target, self._hosts, settings=settings, **self._options) as channel:
                    end = await self._run_streams(channel)
                    scope.cancel()  # a peer that does not read must not delay the next connection
            except BaseException as error:  # noqa: BLE001 - an interceptor may raise anything
                end = StreamEnd(contained(error, self._name, _log))
        return end

    async def _run_streams(self, channel: Channel) -> StreamEnd:
        if self._credentials.vary:
            try:
                with anyio.fail_after(self.settings.connect_timeout):
                    self._first_credential = await self._next_credential()
            except TimeoutError:
                return StreamEnd(ConnectError(f"no link to {self._name}: the credentials provider has not returned"))
            except RpcError as error:
                return self._refused(error)
        streams = LinkStreams(
            self._name,
            self._in_flight,
            self._admission,
            self._handshake,
            self._work,
            credentials=self._credentials,
            max_message=self.settings.max_message,
            connect=partial(self._one_stream, channel),
            settle=self._settle,
            fail_unsent=self._fail_unsent,
        )
        return await streams.run(self._first_credential, self._note_open)

    async def _next_credential(self) -> Credential:
        """Return a waiting caller's credential for the first stream, since the link's own task may have none.

        The callers take turns, so that one whose credential is rejected does not keep the others from connecting.
        """
        waiting = list(dict.fromkeys(each.credential for each in self._in_flight.waiting() if each.credential))
        return waiting[next(self._turns) % len(waiting)] if waiting else await self._credentials.fetch_own()

    def _note_open(self) -> None:
        self._open = True
        self._reason = ""
        self.connections += 1

    def _channel_settings(self) -> ChannelSettings:
        """Return settings under which an actor that holds its node's event loop keeps its callers' whole timeout."""
        settings = self.settings.channel_settings()
        assert isinstance(settings.keepalive, PacedKeepalive)
        return replace(settings, keepalive=replace(settings.keepalive, awaited_until=self._in_flight.latest_deadline))

    async def _one_stream(self, channel: Channel, carry: Carry) -> StreamEnd:
        timeout = self.settings.connect_timeout
        try:
            async with ConnectionServiceStub(channel).open_stream() as stream:
                with anyio.move_on_after(timeout) as greeting:
                    node = await self._handshake.greet(stream)
                if greeting.cancelled_caught:
                    return StreamEnd(ConnectError(f"the handshake with {self._name} timed out after {timeout:g} s"))
                if not self._is_certain(stream.peer):
                    assert stream.peer is not None
                    mismatch = f"the certificate of {stream.peer} does not identify {self.peer}"
                    return StreamEnd(ConnectError(mismatch + presented(self._security, stream.peer)))
                return await carry(stream, node)
        except ConnectError as error:
            return StreamEnd(error)
        except OrbitError as error:
            return self._refused(error)
        except BaseException as error:  # noqa: BLE001 - an interceptor may raise anything
            return StreamEnd(ConnectError(f"{contained(error, self._name, _log)}. {_SHARED_INTERCEPTORS}"))

    def _refused(self, error: OrbitError) -> StreamEnd:
        rejected = error if isinstance(error, RpcError) else None
        return StreamEnd(ConnectError(f"no link to {self._name}: {error}"), rejection=rejected)

    def _is_certain(self, server: Peer | None) -> bool:
        security, peer = self._security, self.peer
        return security is None or peer is None or server is None or security.accepts(server, peer)

    # --- requests --------------------------------------------------------------------------------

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
        """Send a request, such as an actor invocation, to the peer node and wait for the outcome.

        Returns an object that holds the response or the error.

        Callers wait in FIFO order while the limits on pending requests are reached. If the caller is cancelled, the
        peer is notified, but a method that has started still finishes.

        Args:
            content: The request.
            until: The deadline, on the event loop's clock.
            idempotent: Resend it if the connection is lost.
            target: The destination; by default the peer.
            attempts: The count of earlier deliveries.
            lease: The ID of the target node's membership lease, or 0 if it is unknown.
        """
        if self._own_timers:
            self._tasks.check_home()
        pending = self._request(content, until, target, attempts, lease, idempotent=idempotent)
        # Only a standalone link can be used before it runs; a pool starts its links as it creates them.
        if self._own_timers and self._scope is None and not (self._tasks.opened or self._in_flight.closed):
            pending.undelivered(ConfigurationError("the link is not running: use it inside 'async with'"))
            await failure_checkpoint()
            return pending
        refusal = oversize(content, self.settings.max_message)
        if refusal is not None:
            pending.undelivered(refusal)
            await failure_checkpoint()
            return pending
        self._start(pending)
        try:
            await pending.event.wait()
        finally:
            self._finish(pending)
        if pending.error is not None:
            await failure_checkpoint()
        return pending

    def _request(
        self, content: Content, until: float, target: Target | None, attempts: int, lease: int, *, idempotent: bool
    ) -> AwaitedInvocation:
        """Return a numbered request."""
        message = self._message(content, target, attempts)
        pending = AwaitedInvocation(message, self._timers.new_wakeup(), idempotent=idempotent, until=until)
        pending.lease = lease
        return pending

    def _start(self, pending: AwaitedInvocation) -> None:
        """Queue a request behind all earlier ones. Never blocks."""
        pending.timer = self._timers.add(pending.until, pending)
        # Queue behind waiting callers even if this request fits, so that small requests cannot starve a large one.
        is_full = self._admission.waiting or not self._in_flight.has_room(pending.size)
        if is_full and not self._in_flight.closed:
            self._admission.waiting[pending] = None
        else:
            self._submit(pending)

    def _finish(self, pending: AwaitedInvocation) -> None:
        """Release a started request after its response, its timeout or the cancellation of its caller."""
        self._timers.cancel(pending.timer)
        queued = pending.content is None and self._withdraw(pending)  # a response has removed it already
        # A request that never left this node is safe to retry, and its timeout reports why it was not sent.
        if isinstance(pending.error, OrbitTimeout) and (queued or not pending.submitted):
            pending.reached = False
            sent = "sent again" if pending.repeated else "sent"
            wait = _NO_ROOM if self._open else f"still connecting to {self._name}"
            pending.error = OrbitTimeout(
                f"timed out before the invocation was {sent}; the last error: {self._reason or wait}"
            )
        if self._admission.waiting:
            self._admission.waiting.pop(pending, None)
            self._admission.advance()

    def _withdraw(self, pending: PendingInvocation) -> bool:
        """Remove a request if it is still there, and return whether it was never sent."""
        queued = self._in_flight.withdraw(pending.message.message_id)
        if self._in_flight.forsaken or (pending.credential and self._in_flight.queued):  # others may be held behind it
            self._work.set()
        return queued

    def relay(
        self,
        content: Content,
        reply_to: ReplyTo,
        *,
        until: float,
        target: Target | None,
        attempts: int,
        lease: int = 0,
    ) -> None:
        """Forward another node's actor invocation to the peer. Never blocks: it is rejected if the queue is full.

        Args:
            content: The request.
            reply_to: Receives the response.
            until: The deadline, on the event loop's clock.
            target: The destination; None for the peer.
            attempts: The count of earlier deliveries.
            lease: The ID of the target node's membership lease, or 0 if it is unknown.
        """
        self._forward(RelayedInvocation(self._message(content, target, attempts), reply_to, until, self._forget), lease)

    def _forward(self, pending: RelayedInvocation, lease: int) -> None:
        """Queue a relayed request, or reject it if the link is full."""
        pending.lease = lease
        # Waiting would block the session's reader, and so all of that node's requests. The sender retries instead.
        greedy = self._is_greedy(pending.client)
        if greedy or self._admission.waiting or not self._in_flight.has_room(pending.size):
            description = f"the link to {self._name} is full ({len(self._in_flight)} requests)"
            pending.answer(rejection(Fault.LINK_FULL, description))
            return
        pending.timer = self._timers.add(pending.until, pending)
        self._submit(pending)

    def _is_greedy(self, client: str | None) -> bool:
        """Count a forwarded request of a client, and return whether that client now holds more than is still free."""
        if client is None:
            return False
        self._relayed[client] += 1
        return self._relayed[client] > self.settings.max_pending - len(self._in_flight)

    def _forget(self, pending: RelayedInvocation) -> None:
        """Remove a finished forwarded request from the queue and the timers."""
        if pending.client is not None:
            self._relayed[pending.client] -= 1
            if not self._relayed[pending.client]:
                del self._relayed[pending.client]
        self._withdraw(pending)
        if pending.timer is not None:
            self._timers.cancel(pending.timer)

    async def info(self, *, timeout: Timeout = None) -> NodeId:
        """Request the peer's node ID over the stream. Raises :class:`OrbitTimeout` or :class:`NetworkError`."""
        until = anyio.current_time() + (self.settings.timeout if timeout is None else timeout_of(timeout))
        answer = await self.ask(InfoRequest(), until=until, idempotent=True)
        if isinstance(answer.content, InfoResponse):
            return answer.content.node_id
        error, answer.error = answer.error, None  # avoid a reference cycle through the traceback
        try:
            raise error or ConnectionLost(f"{self._name} did not identify itself")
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
        requests = self._in_flight
        queued, sent = requests.queued, len(requests) - requests.queued
        state = ("ending" if requests else "closed") if requests.closed else "open" if self._open else "down"
        return f"<Link to {self._name} {state}, {queued} queued, {sent} in flight>"


class NodeLink(Link):
    """A link of a node or cluster client, whose callers retry in order; see :mod:`call_order`.

    It offers the steps of :meth:`ask` separately, so that one task can send the requests of many.
    When it fails a request, it fails all later ones too: on the next connection they would overtake its retry.
    """

    def start(
        self, place: Place, content: Content, until: float, target: Target | None, lease: int, *, idempotent: bool
    ) -> None:
        """Send a request as the current attempt of ``place``. Never blocks. :meth:`finish` must follow."""
        assert place.line is not None
        pending = self._request(content, until, target, place.line.attempts, lease, idempotent=idempotent)
        pending.place, pending.credential = place, place.credential
        place.pending = pending
        self._start(pending)

    def start_alone(self, invocation: Invocation, route: Route, until: float) -> AwaitedInvocation:
        """Send the first attempt of a client's invocation that has no line, like :meth:`start`."""
        message = _new_message(next(self._numbers), invocation, self.source)
        pending = AwaitedInvocation(message, self._timers.new_wakeup(), idempotent=False, until=until)
        pending.invocation = invocation
        pending.route = route
        self._start(pending)
        return pending

    @property
    def names_leader(self) -> bool:
        """Whether the source of each result from the peer is the leader of a Raft group, which runs all actors."""
        return self._handshake.names_leader

    def finish(self, pending: AwaitedInvocation) -> None:
        """Release a request after its outcome, or after the cancellation of its caller."""
        self._finish(pending)

    def forward(self, forwarding: Forwarding) -> None:
        """Forward an invocation like :meth:`relay`, and report its outcome to its trail."""
        invocation, reply_to, until, target, attempts, lease, trail = forwarding
        pending = RelayedInvocation(self._message(invocation, target, attempts), reply_to, until, self._forget)
        if trail is not None:
            pending.on_end = trail.note_response
        self._forward(pending, lease)

    @property
    def needs_token(self) -> bool:
        """Whether the peer has never accepted this link, and demands a token that nothing here could supply.

        With any credentials, the next attempt may succeed, as during a rotation. So may one of a link that has worked
        before, since a proxy may add the token.
        """
        has_credentials = self._options["interceptors"] or self.settings.channel.authenticate is not None
        return self._rejection is Status.UNAUTHENTICATED and not (has_credentials or self.connections)

    def has_rejected(self, credential: Credential) -> bool:
        """Return whether the peer has refused the latest connection's first stream, which had this credential."""
        return self._rejection is Status.UNAUTHENTICATED and credential == self._first_credential

    def retire_failed(self) -> None:
        """Close the link like :meth:`retire`, and report in the errors that the peer has failed."""
        self._retire(HopFailed(f"{self._name} has stopped without draining"))

    def _fail_unsent(self, reason: OrbitError) -> None:
        super()._fail_unsent(reason)
        self._admission.reject(reason)

    def _settle(self, end: StreamEnd, numbers: Collection[int] | None = None) -> None:
        before = len(self._in_flight)
        super()._settle(end, numbers)
        # A draining peer may have rejected requests before it ended the stream.
        if end.is_drained or len(self._in_flight) < before:
            self._fail_unsent(ConnectionLost(f"the stream to {self._name} ended: {end.reason}"))
