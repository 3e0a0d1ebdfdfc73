"""The retry loop of actor invocations: find the owner, send, and retry where that is safe.

:mod:`call_order` explains how the invocations of one actor keep their order across lookups and retries.

A call has the same timeout, size limits, errors and cancellation whether its actor is on the caller's node, on the next
node, or behind a node that forwards the call. These differences are deliberate:

- ``authorize`` does not see a local call. It judges a network peer, and a local call has none.
- The memory quotas and a link's limits do not apply to a local call. They protect a node from its peers.
- A forwarded call whose sender transmits no timeout ends after the forwarding node's ``transport.request_timeout``. It
  would otherwise occupy the link for ever. Nodes and clients of orbit_net transmit theirs.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, Protocol

import anyio

from orbit_net._actors.actor_stats import emit_retry
from orbit_net._base.lru import BoundedDict
from orbit_net._base.observe.topics import observed
from orbit_net._rpc.call_variables import capture, handled_call
from orbit_net._rpc.deadline import binding_deadline, inherited_deadline, note_inherited
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net._rpc.overload.start_queue import Lane
from orbit_net._transports.common.model.message import RELEASE, REMIND, REPAIR
from orbit_net._transports.streams.call_order import Line, Place, PlacedInvocation
from orbit_net._transports.streams.caller_credentials import CallerCredentials
from orbit_net._transports.streams.chain import calling, chain_of, comes_back
from orbit_net._transports.streams.failure import exception_for
from orbit_net._transports.streams.fault import INTERRUPTIONS, Fault
from orbit_net._transports.streams.pending_invocation import AwaitedInvocation, LocalInvocation, oversize
from orbit_net._transports.streams.reply_to import (
    PLATFORM,
)
from orbit_net._transports.streams.sizes import WIDEST, oversized_result
from orbit_net.errors import (
    ConfigurationError,
    ConnectionLost,
    InvocationFailed,
    NodeNotFound,
    OrbitError,
    OrbitTimeout,
    Overloaded,
)
from orbit_net.model import Failure, InvocationFailure, InvocationValue, RoutedUnicast, Unicast

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence
    from random import Random

    from orbit_net._transports.common.directory.lookup import Lookup
    from orbit_net._transports.streams.call_order import Route
    from orbit_net._transports.streams.chain import WaitChain
    from orbit_net._transports.streams.link_pool import LinkPool
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net._transports.streams.settings import LinkSettings
    from orbit_net.model import AddressableReference, Invocation, NodeId, Target


_MAX_CALLEES: Final = 1_024
"""The called actors whose last response is recorded. One with a queue responds often, and so is never evicted."""
_OF_THE_RUNTIME: Final = frozenset({RELEASE, REMIND, REPAIR})

_LAST_RESPONSES: Final = 1.0
"""Seconds for which invocations wait for the responses to earlier ones from a node that has drained and stopped. Only
those that are already on the network can still arrive."""


class Waits(Protocol):
    """Tracks the invocations for which a node's actors wait."""

    def add(self, caller: WaitChain, callee: AddressableReference, now: float) -> object:
        """Record a wait, and return its key."""

    def remove(self, key: object) -> None:
        """Record that it has ended."""


class Invoker:
    """Runs the invocations of one node's callers.

    ``here`` receives those for local actors, and whether the directory has just named this node as the owner.
    """

    def __init__(
        self,
        node_id: NodeId,
        directory: Lookup,
        links: LinkPool,
        settings: LinkSettings,
        random: Random,
        here: Callable[[Invocation, ReplyTo, bool], None],
        deadlocks: Waits | None,
    ) -> None:
        self.node_id = self._own_id = node_id
        self.directory = directory
        self.settings = settings
        self._links = links
        self._random = random
        self._credentials = CallerCredentials(links.channels.interceptors)
        self._here = here
        self._deadlocks = deadlocks
        self._nested_ends: BoundedDict[AddressableReference, float] = BoundedDict(_MAX_CALLEES)
        self.reentrant: set[tuple[str, str]] = set()
        """The known re-entrant methods, as actor type and method name."""
        self._running = False
        self._backing_off: dict[anyio.Event, None] = {}
        """One event per caller: leaving a shared asyncio event takes time proportional to its waiters."""
        self._lookups: dict[anyio.CancelScope, None] = {}
        """The directory lookups in the callers' own tasks, which closing the node's tasks would not end."""
        self._local_pending: dict[AwaitedInvocation, None] = {}  # an ordered set
        self._lines: dict[Hashable, Line] = {}
        self._alone: dict[AddressableReference, AwaitedInvocation] = {}
        """The invocations that have no line yet. An actor is in here or in ``_lines``, never both."""

    def start(self) -> None:
        """Start accepting invocations."""
        self._running = True

    def stop(self) -> None:
        """Stop accepting and retrying invocations. Does not wait."""
        self._running = False
        for wakeup in self._backing_off:
            wakeup.set()
        for lookup in self._lookups:
            lookup.cancel()
        for line in self._lines.values():
            line.shorten_backoffs(self._links.timers.now(), 0.0)
            for place in line.waiting:
                place.wake()

    def close(self) -> None:
        """Fail the invocations that wait for a local actor. Does not wait."""
        alone = [pending for pending in self._alone.values() if isinstance(pending, LocalInvocation)]
        for pending in [*self._local_pending, *alone]:
            pending.undelivered(ConnectionLost("the node has stopped"))

    def release_lines(self, node: NodeId) -> None:
        """Let later invocations overtake those that were sent to a failed node."""
        for line in self._lines.values():
            link = None if line.route is None else line.route[1]
            if link is not None and link.peer == node:
                line.release()

    async def invoke(
        self, invocation: Invocation, *, timeout: float | None, idempotent: bool, via: Sequence[NodeId]
    ) -> str:
        """Return the result as JSON; see :meth:`ActorNode.invoke`."""
        timers, reference = self._links.timers, invocation.reference
        if self._running:
            timers.check_home("a node or cluster client")
        refusal = oversize(invocation, self.settings.max_message)
        if refusal is not None:
            raise refusal
        now = timers.now()
        until = now + (self.settings.timeout if timeout is None else timeout)
        # Hot path: outside a handler, these two lines call no function.
        variables = None if handled_call.get() is None else capture()
        inherited = None if inherited_deadline.get() is None else binding_deadline()
        if inherited is not None:
            until = min(until, inherited)
        caller, wait = calling.get(), None
        if caller is not None:
            _check_chain(invocation, caller, self.reentrant)
            wait = None if self._deadlocks is None else self._deadlocks.add(caller, reference, now)
        place = kept = invocation.place if type(invocation) is PlacedInvocation else None
        try:
            is_new = kept is None or kept.line is None
            route = self._route_if_alone(invocation) if is_new and not via and now < until else None
            if route is None:
                place = kept or Place()
                if is_new:
                    place.enter(self._line_of(invocation, via))
                if self._credentials.vary and not place.credential and self._running:
                    await self._fetch_credential(place, invocation, via, until)
                    now = timers.now()
            else:
                # Most calls of a client or of a local actor end here: see "Calls without a line" in call_order.
                link = route[1]
                alone: AwaitedInvocation
                if link is None:
                    alone = local = LocalInvocation(invocation, route, timers.new_wakeup(), until, caller)
                    local.call_variables = variables
                    local.timer = timers.add(until, local)
                else:
                    alone = link.start_alone(invocation, route, until)
                self._alone[reference] = alone
                try:
                    if link is None:
                        self._here(invocation, alone, True)
                    await alone.event.wait()
                except BaseException:
                    place = self._place_of(alone)
                    self._finish(place)
                    raise
                result = alone.content
                limit = self.settings.max_message
                if alone.place is None and type(result) is InvocationValue and len(result.value) * WIDEST <= limit:
                    del self._alone[reference]
                    if link is None:
                        timers.cancel(alone.timer)
                    else:
                        link.finish(alone)
                        self._learn_host(reference, route, alone.source)
                    return result.value
                place = self._place_of(alone)
            place.call_variables = variables
            return await self._deliver(place, invocation, until, idempotent, via, caller, now)
        except OrbitTimeout as error:
            if until == inherited and type(error) is OrbitTimeout:
                note_inherited(error)
            raise
        finally:
            if kept is None and place is not None:
                place.leave()
            if caller is not None:
                if self._deadlocks is not None:
                    self._deadlocks.remove(wait)
                caller.queued = (caller.queued or 0.0) + self._time_in_queue(invocation, now)

    async def _fetch_credential(
        self, place: Place, invocation: Invocation, via: Sequence[NodeId], until: float
    ) -> None:
        """Get the caller's credential, unless the actor is local. Later invocations of the actor wait meanwhile."""
        route = self._cached_route(invocation.reference, via, 0)
        if route is not None and route[1] is None:
            return
        place.line_up()
        with anyio.CancelScope(deadline=until):
            place.credential = await self._credentials.fetch()
            return
        text = "timed out and was not executed: the token provider has not returned"
        raise OrbitTimeout(f"{invocation.reference}.{invocation.method} {text}")

    def _route_if_alone(self, invocation: Invocation) -> Route | None:
        """Return the route of an invocation of a client or of a local actor, if it would be alone in its line."""
        reference = invocation.reference
        if not self._running or reference in self._alone or (self._lines and reference in self._lines):
            return None
        if (self.reentrant or invocation.method in _OF_THE_RUNTIME) and self._overtakes(invocation):
            return None
        route = self._cached_route(reference, (), 0)
        if route is None:
            return None
        owner, link = route
        # A caller whose credential varies must hold its place while it fetches that.
        return route if link is None or (owner is None and not self._credentials.vary) else None

    def _place_of(self, alone: AwaitedInvocation) -> Place:
        """Return the place of an invocation that was sent without a line. If it has none yet, create both."""
        if alone.place is not None:
            return alone.place
        invocation = alone.invocation
        reference = invocation.reference
        del self._alone[reference]
        line = self._lines[reference] = Line(self._lines, reference)
        kept = invocation.place if type(invocation) is PlacedInvocation else None
        place = alone.place = kept or Place()
        place.enter(line)
        place.mark_sent(line, alone.route)
        place.pending = alone
        if alone.route[1] is None:
            self._local_pending[alone] = None
        if alone.has_returned:
            place.line_up()
        return place

    async def _deliver(
        self,
        place: Place,
        invocation: Invocation,
        until: float,
        idempotent: bool,
        via: Sequence[NodeId],
        caller: WaitChain | None,
        now: float,
    ) -> str:
        """Make attempts until one is final. If ``place`` has a pending one, that is the first, and has ended."""
        attempts, lost_nodes, may_have_run = 0, 0, False
        refused_in = 0.0  # seconds that the last overload rejection took
        last: OrbitError | None = None
        outcome: str | OrbitError | None
        try:
            while True:
                # An attempt that times out has an unknown outcome. If less time is left than the last rejection took,
                # fail now with the certainty that nothing ran.
                if (pending := place.pending) is None:
                    self._check(invocation, until, last, now + refused_in, may_have_run=may_have_run)
                asked = now
                try:
                    if pending is None:
                        pending = await self._attempt(place, invocation, until, idempotent, via, caller, now)
                    else:
                        self._finish(place)
                        self._note_outcome(place, invocation.reference, pending)
                except NodeNotFound as error:
                    # The owner left between the two lookups. That is normal once or twice; more often, the directory is
                    # inconsistent.
                    lost_nodes += 1
                    if lost_nodes > 2:
                        raise
                    last = error
                except OrbitError as error:
                    if not error.retryable:
                        raise
                    last = error
                else:
                    if pending is None:  # its time ran out behind earlier invocations
                        last = last or OrbitTimeout("earlier invocations of the actor were still being delivered")
                        now = until
                        continue
                    try:
                        outcome = _outcome(invocation, pending, idempotent=idempotent)
                    except OrbitTimeout as error:
                        if last is None:
                            raise
                        # The last attempt had only the rest of the time, so the earlier one shows the cause.
                        raise OrbitTimeout(f"{error}; an earlier attempt failed: {last}") from last
                    if isinstance(outcome, str):
                        return outcome
                    last = outcome
                    may_have_run = may_have_run or pending.may_have_run
                    if pending.fault is Fault.SHED:  # a retry would have even less time, and would follow later calls
                        self._check(invocation, until, last, until, may_have_run=may_have_run)
                    if place.blocked > 1:  # once may be a paused process
                        raise last
                    if pending.fault is Fault.FULL:
                        place.leave()
                        place.enter(Line())
                # It did not reach an actor, so the cached owner may be stale.
                self.directory.forget(invocation.reference)
                refused_in = anyio.current_time() - asked if isinstance(last, Overloaded) else 0.0
                attempts += 1
                place.attempts += 1
                if observed.actors is not None:
                    emit_retry(invocation, attempts, last)
                # A retry keeps its token, unless that could not even open a stream: it may be in rotation.
                link = place.route[1]
                needs_token = place.credential and link is not None and link.has_rejected(place.credential)
                await self._pause(place, self._retry_delay(attempts, pending), until)
                if needs_token and anyio.current_time() < until:
                    await self._fetch_credential(place, invocation, via, until)
                now = anyio.current_time()
        finally:
            last = outcome = None  # break the reference cycle through the error's traceback

    def _time_in_queue(self, invocation: Invocation, began: float) -> float:
        """Return how long a nested call, which ends now, has waited behind other calls.

        Its latency is no evidence of that, and the response does not say. This node can measure two queues itself.
        """
        now, reference = self._links.timers.now(), invocation.reference
        # Nested calls wait for this event loop. Nodes that share their actors share such overload too.
        for_loop = min(now - began, current_pacer().delay(now, Lane.STARTED))
        if (reference.addressable_type, invocation.method) in self.reentrant:
            return for_loop
        # An actor runs one call at a time, so this call started after the previous one had ended.
        previous_end = self._nested_ends.get(reference, began)
        self._nested_ends[reference] = now
        return max(for_loop, previous_end - began)

    def _line_of(self, invocation: Invocation, via: Sequence[NodeId]) -> Line:
        """Return the line of an invocation's actor, or one of its own if it is meant to overtake others."""
        if self._overtakes(invocation):
            return Line()
        reference = invocation.reference
        if not via and (alone := self._alone.get(reference)) is not None:
            self._place_of(alone)
        key = (reference, *via) if via else reference
        line = self._lines.get(key)
        if line is None:
            line = self._lines[key] = Line(self._lines, key)
        return line

    def _overtakes(self, invocation: Invocation) -> bool:
        method = invocation.method
        return method in _OF_THE_RUNTIME or (invocation.reference.addressable_type, method) in self.reentrant

    async def _pause(self, place: Place, seconds: float, until: float) -> None:
        """Back off before a retry, at most until the deadline."""
        delay = min(seconds, until - anyio.current_time())
        wakeup = anyio.Event()
        if not self._running:
            wakeup.set()
        self._backing_off[wakeup] = None
        try:
            with place.backoff(delay):
                await wakeup.wait()
        finally:
            del self._backing_off[wakeup]

    def _retry_delay(self, attempts: int, last: AwaitedInvocation | None) -> float:
        """Return the backoff after the attempt ``last``, which is None if its lookup has failed."""
        return self.settings.backoff.delay(attempts, self._random)

    def _check(
        self, invocation: Invocation, until: float, last: OrbitError | None, earliest: float, *, may_have_run: bool
    ) -> None:
        """Raise the final error if another attempt, answered at ``earliest`` at best, would be pointless."""
        if not self._running:
            if may_have_run and not isinstance(last, ConnectionLost):  # only the last attempt was refused
                raise ConnectionLost(f"the node has stopped; the invocation may have been executed: {last}") from last
            try:
                reason = "it has stopped, or has not been opened with 'async with'"
                raise last or ConfigurationError(f"the node {self.node_id} is not running: {reason}")
            finally:
                del last
        if earliest >= until:
            # An earlier attempt of an idempotent invocation may have run, even if the last one did not.
            what = "timed out and may have been executed" if may_have_run else "timed out and was not executed"
            text = f"{invocation.reference}.{invocation.method} {what}"
            kind = Overloaded if isinstance(last, Overloaded) and not may_have_run else OrbitTimeout
            raise kind(text if last is None else f"{text}: {last}") from last

    # --- one attempt -----------------------------------------------------------------------------

    async def _attempt(
        self,
        place: Place,
        invocation: Invocation,
        until: float,
        idempotent: bool,
        via: Sequence[NodeId],
        caller: WaitChain | None,
        now: float,
    ) -> AwaitedInvocation | None:
        """Send an invocation and wait for the outcome. None means that its deadline passed before it could be sent."""
        line, reference = place.line, invocation.reference
        assert line is not None
        # The warm path: nothing waits, so the invocation is sent without a checkpoint.
        if line.waiting or line.is_interrupted or now >= line.shortcut_at:
            route = None
        elif line.sent:
            route = line.route if line.route is not None and self._is_usable(line.route) else None
        else:
            route = self._cached_route(reference, via, place.attempts)
        try:
            if route is not None:
                self._send(place, invocation, until, idempotent, via, caller, route)
            else:
                send = partial(self._send, place, invocation, until, idempotent, via, caller)
                await self._send_in_order(place, send, reference, until, via)
            pending = place.pending
            if pending is None:
                return None
            await pending.event.wait()
        finally:
            self._finish(place)
        self._note_outcome(place, reference, pending)
        return pending

    def _note_outcome(self, place: Place, reference: AddressableReference, pending: AwaitedInvocation) -> None:
        """Record what an attempt that has ended shows about its route, and limit the size of a local result."""
        line, value = place.line, pending.content
        assert line is not None
        if isinstance(value, InvocationValue):
            is_local = place.route[1] is None and pending.source is None
            is_detour = not is_local and self._learn_host(reference, place.route, pending.source)
            if line.sent > 1:
                line.note_result(pending.source or self.node_id, self._links.timers.now(), is_detour=is_detour)
            # Apply the remote size limit, so that a method does not start failing when its actor moves.
            if place.route[1] is None:
                pending.content = oversized_result(value.value, self.settings.max_message) or value
        elif pending.error is not None:
            self._note_error(place.route, pending.error)
        elif pending.fault in INTERRUPTIONS:
            place.blocked += pending.fault is Fault.BLOCKED
            if place.route[1] is not None:
                line.note_rejection(pending.message.attempts, self._links.timers)
                self._note_rejection(place.route, pending)
                if pending.fault is Fault.HOP_FAILED:
                    line.release()

    async def _send_in_order(
        self,
        place: Place,
        send: Callable[[Route], None],
        reference: AddressableReference,
        until: float,
        via: Sequence[NodeId],
    ) -> None:
        """Wait until an invocation is sent, at most until its deadline. The oldest of a line sends the others too."""
        line, clock = place.line, self._links.timers.now
        assert line is not None
        place.line_up()
        if line.waiting[0] is not place:
            now = clock()
            line.shorten_backoffs(now, inf if place.attempts else (until - now) / 2)
        while place.pending is None and (now := clock()) < until:
            if place.error is not None:
                raise place.error
            if not self._running:
                raise ConnectionLost("the node has stopped")
            held_until = self._held_until(line, now) if line.waiting[0] is place else inf
            if held_until > now:
                await place.wait(send, min(held_until, until))
                continue
            route = line.route_to_follow or self._cached_route(reference, via, place.attempts)
            if route is None:
                try:
                    route = await self._find_route(reference, via, place.attempts, until)
                except OrbitError as error:
                    if clock() < until and line.waiting[0] is place:  # the others have their own deadlines
                        line.fail_ready(error)
                    raise
            if line.waiting[0] is place:  # an older one may have been rejected during the lookup
                place.send = send
                line.send_ready(line.route_to_follow or route)

    def _held_until(self, line: Line, now: float) -> float:
        """Return until when the oldest waiting invocation of a line must wait for responses."""
        if line.sent and line.route is not None and not self._is_usable(line.route):
            line.is_interrupted = True
            return line.held_until(now, min(_LAST_RESPONSES, self.settings.connect_timeout))
        return line.held_until(now, self.settings.connect_timeout)

    def _send(
        self,
        place: Place,
        invocation: Invocation,
        until: float,
        idempotent: bool,
        via: Sequence[NodeId],
        caller: WaitChain | None,
        route: Route,
    ) -> None:
        """Start an attempt. Never blocks, and may run in the task of another invocation."""
        line = place.line
        assert line is not None
        owner, link = route
        is_first = not line.sent
        place.mark_sent(line, route)
        if link is None:
            timers = self._links.timers
            pending = LocalInvocation(invocation, route, timers.new_wakeup(), until, caller)
            pending.call_variables = place.call_variables
            pending.timer = timers.add(until, pending)
            pending.place = place
            place.pending = pending
            self._local_pending[pending] = None
            self._here(invocation, pending, is_first)
            return
        if owner is None:
            # Not as idempotent: the link would resend it to the same node, where the client's retry can take another.
            link.start(place, invocation, until, None, 0, idempotent=False)
            return
        if caller is not None:
            invocation = replace(invocation, callers=chain_of(caller))
        target: Target = RoutedUnicast((*via, owner)) if via else Unicast(owner)
        link.start(place, invocation, until, target, self.directory.incarnation_of(owner), idempotent=idempotent)

    def _finish(self, place: Place) -> None:
        """Release an attempt after its outcome, or after the cancellation of its caller."""
        pending = place.pending
        place.pending = place.error = None
        if pending is None:
            return
        pending.place = None
        link = place.route[1]
        if link is not None:
            link.finish(pending)
            return
        del self._local_pending[pending]
        pending.over = True
        self._links.timers.cancel(pending.timer)
        if isinstance(pending, LocalInvocation) and pending.relay is not None:
            pending.relay.let_go()
            pending.relay = None

    # --- routes ----------------------------------------------------------------------------------

    def _cached_route(self, reference: AddressableReference, via: Sequence[NodeId], attempts: int) -> Route | None:
        """Return the best route to an actor if it is known without I/O."""
        owner = self.directory.cached_owner(reference)
        if owner is None:
            return None
        # Most directories return the same object each time, and comparing two IDs takes as long as the lookup.
        if (owner is self._own_id or owner == self.node_id) and not via:
            self._own_id = owner
            return owner, None
        link = self._links.get(via[0] if via else owner)
        # A retry resolves the address again, since the node may have restarted elsewhere.
        return None if link is None or attempts else (owner, link)

    async def _find_route(
        self, reference: AddressableReference, via: Sequence[NodeId], attempts: int, until: float
    ) -> Route:
        """Look up the best route to an actor. Raises :class:`OrbitError`."""
        owner = self.directory.cached_owner(reference)
        if owner is None:
            owner = await self._in_time(until, self.directory.resolve_addressable, reference)
        if owner == self.node_id and not via:
            return owner, None
        first = via[0] if via else owner
        link = self._links.get(first)
        if link is None or attempts:
            link = await self._in_time(until, self._links.open, first)
        return owner, link

    def _is_usable(self, route: Route) -> bool:
        """Return whether further invocations may take a route, as far as this node knows."""
        link = route[1]
        return link is None or (link.peer is not None and self._links.get(link.peer) is link)

    def _learn_host(self, reference: AddressableReference, route: Route, host: NodeId | None) -> bool:
        """Record which node has produced a result, and return whether there is a shorter route to it."""
        owner, link = route
        if host is None or owner is None or host == owner:
            return False
        if link is not None:
            self.directory.disowned(reference, owner, found=host)
        return True

    def _note_error(self, route: Route, error: OrbitError) -> None:
        """Record that an attempt got no response, or raise a final error. A node leaves that to its directory."""

    def _note_rejection(self, route: Route, rejected: AwaitedInvocation) -> None:
        """Record that the next node could not deliver an attempt. A node leaves that to its directory."""

    async def _in_time(self, until: float, ask: Callable[[Any], Awaitable[Any]], about: object) -> Any:
        """Run a lookup, which ends at the deadline or when the node stops."""
        with anyio.CancelScope(deadline=until) as lookup:
            self._lookups[lookup] = None
            try:
                answer = await ask(about)
            finally:
                del self._lookups[lookup]
            if self._running:
                return answer
        if not self._running:
            raise ConnectionLost("the node has stopped")
        raise OrbitTimeout(f"the actor directory lookup of {about} timed out")


def _check_chain(invocation: Invocation, caller: WaitChain, reentrant: Collection[tuple[str, str]]) -> None:
    """Reject an invocation of an actor that is waiting in the same call chain, unless the method is re-entrant."""
    caller.check_may_send(invocation.reference)
    if invocation.reference in caller.chain():
        if (invocation.reference.addressable_type, invocation.method) in reentrant:
            return
        raise InvocationFailed(
            comes_back(invocation.reference),
            actor_type=invocation.reference.addressable_type,
            method=invocation.method,
            platform=PLATFORM,
        )


def _outcome(invocation: Invocation, pending: AwaitedInvocation, *, idempotent: bool) -> str | OrbitError:
    """Return the result, or a retryable error. Raises a final error."""
    content = pending.content
    if isinstance(content, InvocationValue):
        return content.value
    if isinstance(content, InvocationFailure):
        if pending.fault is None:
            raise exception_for(invocation, content)
        error: OrbitError = ConnectionLost(content.description)
        if pending.fault is Fault.TIMED_OUT:
            error = OrbitTimeout(content.description)
    elif isinstance(content, Failure):
        return Overloaded(content.description) if content.full else ConnectionLost(content.description)
    elif content is not None:
        error = ConnectionLost(f"unexpected {type(content).__name__} in response to an invocation")
    else:
        assert pending.error is not None
        error, pending.error = pending.error, None  # avoid a reference cycle through the traceback
        if not pending.reached and error.retryable:
            return error
    # It was sent and may have run, so retry only if it is idempotent.
    if idempotent and isinstance(error, ConnectionLost):
        return error
    try:
        raise error
    finally:
        del error
