"""Ensures that one caller's invocations of one actor start in the order sent, even while the actor moves.

A *caller* is a node or a cluster client, with all its tasks and actors. The ordering adds nothing to the wire protocol,
so it works with older nodes too. This module only keeps track of the order, and performs no I/O.

The problem
-----------

Every stage that an invocation passes through (link to a peer, session, directory lookup, mailbox) is FIFO, so
invocations that take one path arrive in order. They are reordered when there are two paths. Say that an actor moves
from A to B while invocations 1 and 2 of the caller C are in its mailbox::

    C ──1, 2──▶ A ──1, 2──▶ B      A forwards its mailbox, after a lookup and perhaps a new connection
    C ─────────3──────────▶ B      C has learned of the move from the directory, and 3 arrives first

B cannot restore the order: when 3 arrives, B does not know that 1 and 2 exist.

Besides a move, two other things reorder invocations:

- Retries. Suppose that node A is draining, and rejects invocations 4 and 5. Each would be sent again after its own
  random backoff, and invocation 6 could overtake both.
- A separate task for each waiting invocation, because trio runs ready tasks in any order.

The rule
--------

**An invocation takes the same path as the caller's earlier, still unanswered invocations of that actor.** Only a
response proves that an invocation has started, so the path may change only when every invocation on it is answered. The
rule applies to the caller, and also to each node that forwards invocations.

The *caller* keeps a :class:`Line` for each actor that it is invoking. The line holds the caller's open invocations of
that actor, in order. Each invocation has a :class:`Place` in that line::

              ┌──────── nothing waits, and the route is known ───────┐
              │                                                      ▼
    new ──────┴──▶ waiting ──── the oldest has found the route ───▶ sent ──▶ done
                      ▲                                              │
                      └───────── rejected, or its link broke ────────┘

1. While earlier invocations still await their responses, a new invocation takes their route, even if the directory
   names another host by now. The old host forwards the new invocation behind the earlier ones. So a move adds a hop,
   but no waiting.
2. If an invocation cannot be sent yet, it waits in the line, and so do all later ones. The task that made the oldest
   invocation looks up the route. That task then sends the waiting invocations in order, without an await between them.
   It stops at the first invocation that is still backing off before a retry.
3. A rejected invocation returns to its original position in the line. Before the caller retries it on a new route, the
   caller waits for the outstanding responses on the old route.

A node that *forwards* invocations must keep their order too. For each actor, it groups the invocations that have
reached it along the same path. Such a group is a :class:`Trail`, and has two rules:

4. While forwarded invocations are unanswered, the next invocation goes to the same node. That holds even if the actor
   has meanwhile moved to the forwarding node itself.
5. Once an invocation is rejected, the forwarding node also rejects the invocations that arrive behind it. Otherwise
   they would run before the retry of the rejected invocation.

With rules 1 to 5, each node forwards the invocations in the order in which the previous node sent them, however often
the actor moves.

Lines and trails exist only while they have invocations, and for a short time after a rejection. Each actor has its own,
so a slow lookup or peer delays no other actor.

An example
----------

Suppose that an actor moves from node A to node B while invocations 1 and 2 of the caller C are unanswered. C now makes
invocation 3, and the directory already names B. C still sends 3 to A, because a new invocation takes the route of the
unanswered ones (rule 1). A forwards 3 to B behind 1 and 2 (rule 4).

Once all three are answered, C has no open invocation to follow, so it sends invocation 4 directly to B.

Which invocations share a trail
-------------------------------

A forwarding node has to recognise the invocations that came along the same path. It uses the invocation's field
``attempts``, a count to which each forwarding node adds one. The caller gives the same count to all invocations that it
sends on one route, so invocations that travel together always have equal counts.

Invocations of an actor share a trail if they agree in all of the following:

- the count in ``attempts``;
- the sender, which is the node or client that they have come from directly;
- the list of nodes that have declined to host the actor.

Different callers that send through the same node may therefore share a trail, which does no harm.

The count also lets a retry through. After a rejection, a trail rejects all later invocations (rule 5), and would reject
the retry too. So the caller sends the retry with a higher count, which starts a new trail.

Finally, the count ends routing loops. Suppose that stale caches make nodes A and B forward an invocation to each other.
In its old trail, A would keep forwarding it to B (rule 4). But the invocation returns with a higher count, so A starts
a new trail, and looks up the actor's host again.

Calls without a line
--------------------

An invocation is usually the only one in flight for its actor, and so has no order to keep. To save time, that of a
client or of a local actor starts without a :class:`Line` or a :class:`Place`.

Those two objects are created later if they turn out to be needed: when a second invocation of the actor starts, or when
the first is rejected or fails. They are then set up as if they had existed from the start.

Leaving a detour
----------------

After an actor has moved, the route through its old host is a detour. But a new invocation takes the route of the
unanswered ones (rule 1), so a caller that always has an invocation in flight would never leave the detour.

So once a response shows that the actor has moved, the caller's :class:`Line` keeps the old route for only 2 s more
(``_DETOUR``). After that, the line *pauses*: it holds back new invocations until all those in flight are answered. The
held invocations can then take the new route.

The pause also helps a forwarding node to leave a detour. Suppose that the caller sends through node G, which still
forwards to the actor's old host. G may change its route only when it has no unanswered invocations (rule 4), and the
caller's pause creates that moment.

The pause costs only about one round trip, because the held invocations would have been queued behind the sent ones
anyway.

A slow invocation, such as a long poll, must not prolong the pause. So if no response arrives for 0.1 s
(``_PROGRESS``), the line sends the held invocations along the old route after all, and pauses again later.

When a host fails
-----------------

A new invocation normally takes the route of the unanswered ones, but that works only for planned moves. A frozen or
partitioned host never answers, so the invocations sent to it stay open for seconds after the actor has a new host. New
invocations would follow them to the failed host.

So when a caller detects a failed host, it marks the invocations that it has sent there as *overdue*. Later invocations
ignore the overdue ones: they neither take their route nor wait for them. A caller detects the failure in one of three
ways:

- A node learns that a peer has stopped without draining, for example when it sees that the peer's lease has ended. The
  node marks its invocations to that peer as overdue. It also stops forwarding other callers' invocations to that peer.
- A forwarding node reports the failure. It does so by rejecting the invocations that it has not forwarded yet, with
  the code ``HOP_FAILED``. On receiving this code, the caller marks its other invocations of the actor as overdue.
- A client notices that its *gateway*, the node through which it sends, has gone silent. The first sign is a timed-out
  invocation or a failed periodic check. If the gateway then returns no result for 0.2 s, while another gateway does
  respond, the client marks its invocations there as overdue.

The caller does not detect the failure if the host freezes during its drain, or if a forwarding node's stream to the
frozen host is full. In the second case, the forwarding node rejects an invocation. The caller retries it only after
waiting for responses to the earlier ones (rule 3), which the frozen host never sends. Later invocations wait behind
that retry, for up to ``connect_timeout`` from the rejection. That adds a delay only if it outlasts the host's lease,
because the actor gets no new host until then.

A killed node causes a different problem: long backoffs can delay the invocations of its actors. Connections to that
node are refused, but the directory names it as an actor's host until its lease ends. Meanwhile the caller retries each
invocation with a growing backoff.

The oldest invocation has failed most often, so it has the longest backoff. Because invocations are sent in order, that
backoff would hold up all later invocations of the actor.

To prevent that delay, the caller shortens the backoffs: once a later invocation is ready to be sent, the earlier ones
wait at most 0.2 s more (``_BACKOFF_HOLD``).

What is not ordered
-------------------

These invocations may run out of order:

- Invocations that were sent to a host that has failed. The caller marks them as *overdue*, and sends later invocations
  without waiting for them. If the caller retries an overdue invocation, later invocations may already have run.
- Calls of re-entrant methods, calls within a transaction, and the runtime's own calls. An earlier invocation may be
  waiting for such a call to finish. Making the call wait behind that invocation would deadlock.
- An invocation that the actor's node rejects for overload. The node may already have accepted later invocations, so the
  order cannot be kept. Also, if only one method is overloaded, calls of other methods should not wait for the retry.
- An invocation that must be repeated, because its transaction had a conflict or its save was based on a stale record.
  Later invocations may run before the repetition.
- Invocations that stay unanswered for too long when the caller has to change its route. The caller normally waits for
  their responses before it uses the new route (rule 3). After a time limit it stops waiting, and later invocations may
  then overtake them.

  The limit is needed because a response may never come: a node may have failed unnoticed, or the invocation may be a
  long poll that the caller does not know to be re-entrant. An invocation that has already reached the new host's
  mailbox still keeps its place.

Invocations of different callers are not ordered either, nor are those that differ in their argument ``via``.

A retry waits at most ``connect_timeout`` for the responses on the old route, or 1 s if that route's node has drained
and stopped. If a host freezes during its drain, a caller that is a node also waits only 1 s. A host that has vanished
has ``connect_timeout`` to report what it has run.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Final, NamedTuple

import anyio

from orbit_net._transports.common.model.message import DurableInvocation, new_invocation
from orbit_net._transports.streams.fault import INTERRUPTIONS, classify
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Iterator
    from inspect import Signature
    from typing import TypeAlias

    from orbit_net._rpc.call_variables import CallVariables
    from orbit_net._rpc.transport.timers import Timer, Timers
    from orbit_net._transports.streams.caller_credentials import Credential
    from orbit_net._transports.streams.link import NodeLink
    from orbit_net._transports.streams.pending_invocation import AwaitedInvocation
    from orbit_net._transports.streams.reply_to import ReplyTo
    from orbit_net.errors import OrbitError
    from orbit_net.model import AddressableReference, Content, Invocation, InvocationReason, NodeId, Target

    Route: TypeAlias = tuple[NodeId | None, NodeLink | None]
    """The presumed host, which a client does not know, and the link towards it, which a local actor does not need."""

_DETOUR: Final = 2.0
"""Seconds for which a line keeps a detour. A burst ends sooner by itself, and needs no pause."""
_PROGRESS: Final = 0.1
"""Seconds without any response after which a line stops pausing for a shorter route: the most that a long poll costs
later invocations. An actor that answers more slowly gains little from one hop less."""
_BACKOFF_HOLD: Final = 0.2
"""Seconds for which the backoff of an invocation may hold up a later one. Each retry resends the whole line, so with 0
the cost of an outage would be quadratic in the number of invocations."""
_REJECTING: Final = 1.0
"""Seconds for which a trail repeats a rejection. It must cover a round trip to the sender."""
_ROUNDS: Final = 32
"""The count of attempts that retries raise starts again here, so that it leaves half of ``MAX_DELIVERIES`` for
forwarding. The trails of the first counts have expired by then."""

_number_of: Final = attrgetter("number")


# --- the caller --------------------------------------------------------------------------------------


class Line:
    """One caller's invocations of one actor. It is in ``lines`` under ``key`` until the last one has left.

    Invariants: ``waiting`` is sorted by number, and each place that is sent counts in ``sent`` or in ``overdue``.
    """

    # Class-level defaults: most lines last for one invocation, and change none of these.
    route: Route | None = None
    """The route of the sent invocations."""
    host: NodeId | None = None
    """The node that produced the last result."""
    attempts = 0
    """The count of attempts that the sent invocations carry."""
    min_attempts = 0
    """The lowest count that no forwarding node is still rejecting."""
    shortcut_at = inf
    """The time at which to pause for a shorter route."""
    is_interrupted = False
    """Whether the route has failed, so that no further invocation may follow the sent ones."""
    sent = 0
    """The unanswered invocations on the route."""
    overdue = 0
    """Those on earlier routes. The line has waited for them once, or their host has failed."""
    epoch = 0
    """The number of times that invocations have become overdue."""
    numbered = 0
    _rejection_timer: Timer | None = None
    _interrupted_at = inf
    _pause_until = -inf
    _sent_before_pause = 0
    _backoffs: dict[anyio.CancelScope, None] | None = None  # an ordered set, so that simulations repeat
    _backoffs_until = -inf

    def __init__(self, lines: dict[Hashable, Line] | None = None, key: Hashable = None) -> None:
        self.waiting: list[Place] = []
        self._lines = lines
        self._key = key

    def held_until(self, now: float, limit: float) -> float:
        """Return until when the oldest waiting invocation has to wait for the responses of the sent ones.

        ``limit`` is the longest wait after an interruption, in seconds.
        """
        if not self.sent:
            return now
        if self.is_interrupted:
            self._interrupted_at = min(self._interrupted_at, now)
            return self._interrupted_at + limit
        if now < self.shortcut_at:
            return now
        if now >= self._pause_until:
            if self.sent == self._sent_before_pause:
                self.shortcut_at = now + _DETOUR
                self._sent_before_pause = 0
                return now
            self._sent_before_pause = self.sent
            self._pause_until = now + _PROGRESS
        return self._pause_until

    @property
    def route_to_follow(self) -> Route | None:
        """The route that the next invocation must take, or None if it may take any."""
        return self.route if self.sent and not self.is_interrupted else None

    def note_result(self, host: NodeId | None, now: float, *, is_detour: bool) -> None:
        """Record which node has produced a result, and whether the caller now knows a shorter route to it."""
        if is_detour or self.host not in (None, host):
            self.shortcut_at = min(self.shortcut_at, now + _DETOUR)
        self.host = host

    def note_rejection(self, attempts: int, timers: Timers) -> None:
        """Avoid a count of ``attempts``, and keep the line, for as long as a trail may repeat its rejection."""
        self.min_attempts = (attempts + 1) % _ROUNDS
        if self._rejection_timer is not None:
            timers.cancel(self._rejection_timer)
        self._rejection_timer = timers.add(timers.now() + _REJECTING, self)

    def expire(self) -> None:
        """Forget the last rejection."""
        self.min_attempts = 0
        self._rejection_timer = None
        self.note_departure()

    def release(self) -> None:
        """Make the sent invocations overdue, so that later ones neither follow them nor wait for them."""
        if self.sent:
            self.overdue += self.sent
            self.sent = 0
            self.epoch += 1
            self.host = None
            self.note_departure()

    def send_ready(self, route: Route) -> None:
        """Send the waiting invocations in order, up to the first that is backing off."""
        if self.route_to_follow is None:
            self.release()
            self.is_interrupted = False
            self.shortcut_at = self._interrupted_at = inf
            self._sent_before_pause = 0
        waiting = self.waiting
        while waiting and (send := waiting[0].send) is not None:
            place = waiting.pop(0)
            place.is_waiting = False
            place.send = None
            place.wake()
            send(route)

    def fail_ready(self, error: OrbitError) -> None:
        """Pass the error of the oldest invocation's lookup to the others that were waiting for it."""
        for place in self.waiting[1:]:
            if place.send is None:
                break
            place.error = error
            place.send = None
            place.wake()

    @contextmanager
    def backoff(self, now: float, seconds: float) -> Iterator[None]:
        """Cancel the block after ``seconds``, or earlier if a later invocation is ready to be sent."""
        if self.waiting and self.waiting[-1].send is not None:
            seconds = min(seconds, _BACKOFF_HOLD)
        until = now + seconds
        backoffs = self._backoffs = self._backoffs or {}
        self._backoffs_until = max(self._backoffs_until, until)
        with anyio.CancelScope(deadline=until) as scope:
            backoffs[scope] = None
            try:
                yield
            finally:
                del backoffs[scope]

    def shorten_backoffs(self, now: float, limit: float) -> None:
        """End the current backoffs soon, and within ``limit`` seconds, because an invocation is ready to be sent."""
        deadline = now + min(limit, _BACKOFF_HOLD)
        if deadline < self._backoffs_until:
            self._backoffs_until = deadline
            for scope in self._backoffs or ():
                scope.deadline = min(scope.deadline, deadline)

    def note_departure(self) -> None:
        """After an invocation has left, wake the oldest waiting one, or discard the line if it is empty."""
        if self.waiting:
            self.waiting[0].wake()
        elif not (self.sent or self.overdue or self._rejection_timer) and self._lines is not None:
            del self._lines[self._key]

    def __repr__(self) -> str:
        return f"<Line of {self._key}: {self.sent} sent, {len(self.waiting)} waiting>"


class Place:
    """The position of one invocation in its line, over all its attempts. Its creator must call :meth:`leave`."""

    # Class-level defaults, as for a line.
    line: Line | None = None
    number = 0
    attempts = 0
    blocked = 0
    """The attempts that have cost a node its lease by blocking its event loop."""
    sent_in: int | None = None
    """The line's epoch at which the invocation was sent, or None unless it is sent."""
    is_waiting = False
    pending: AwaitedInvocation | None = None
    """The current attempt, once it is sent."""
    route: Route = (None, None)
    """The route of that attempt."""
    send: Callable[[Route], None] | None = None
    """Sends the invocation. It is None unless the invocation is waiting and ready to be sent."""
    error: OrbitError | None = None
    """The failure of a lookup that it was waiting for."""
    call_variables: CallVariables = None
    """Those of the invocation's caller. The task of another invocation may send it."""
    credential: Credential = ()
    """The caller's credential, which every attempt carries; empty if the link's own credentials apply."""
    _wakeup: anyio.Event | None = None

    def enter(self, line: Line) -> None:
        """Take the last place in a line."""
        self.line = line
        self.number = line.numbered = line.numbered + 1

    def mark_sent(self, line: Line, route: Route) -> None:
        """Count the invocation as sent. Call this first: sending may fail it immediately."""
        if not line.sent:
            line.attempts = max(self.attempts % _ROUNDS, line.min_attempts)
        self.sent_in = line.epoch
        self.route = line.route = route
        line.sent += 1

    def line_up(self) -> None:
        """Hold back later invocations until this one is sent. If it was sent before, that route has failed."""
        line = self.line
        if line is None or self.is_waiting:
            return
        self.is_waiting = True
        insort(line.waiting, self, key=_number_of)
        if self.sent_in == line.epoch:
            line.is_interrupted = True
        if self.sent_in is not None:
            self._unmark_sent(line)
            if not line.sent:
                line.waiting[0].wake()

    def _unmark_sent(self, line: Line) -> None:
        if self.sent_in == line.epoch:
            line.sent -= 1
        else:
            line.overdue -= 1
        self.sent_in = None

    async def wait(self, send: Callable[[Route], None], until: float) -> None:
        """Wait for a change of the line, at most ``until``. Meanwhile another task may call ``send``."""
        self.send = send
        self._wakeup = anyio.Event()
        try:
            with anyio.CancelScope(deadline=until):
                await self._wakeup.wait()
        finally:
            self.send = self._wakeup = None

    def wake(self) -> None:
        """End :meth:`wait`."""
        if self._wakeup is not None:
            self._wakeup.set()

    @contextmanager
    def backoff(self, seconds: float) -> Iterator[None]:
        """Keep the place during a block that is cancelled after at most ``seconds``."""
        self.line_up()
        with (self.line or Line()).backoff(anyio.current_time(), seconds):
            yield

    def leave(self) -> None:
        """Leave the line, so that later invocations no longer depend on this one."""
        line, self.line = self.line, None
        if line is None:
            return
        if self.sent_in is not None:
            self._unmark_sent(line)
        elif self.is_waiting:
            self.is_waiting = False
            del line.waiting[bisect_left(line.waiting, self.number, key=_number_of)]
        line.note_departure()


@dataclass(frozen=True, slots=True)
class PlacedInvocation(DurableInvocation):
    """An invocation whose sender manages its ``place``, to repeat it there or to keep it out of the actor's line."""

    place: Place | None = field(default=None, compare=False, repr=False)


_set_header: Final = vars(DurableInvocation)["header"].__set__
_set_place: Final = vars(PlacedInvocation)["place"].__set__


def placed_invocation(
    reference: AddressableReference, method: str, arguments: str, signature: Signature | None, header: str, place: Place
) -> PlacedInvocation:
    """Return a new invocation with these fields, in half the time of the class's constructor."""
    made = new_invocation(PlacedInvocation, reference, method, arguments, signature)
    _set_header(made, header)
    _set_place(made, place)
    return made


# --- a forwarding node -------------------------------------------------------------------------------


class TrailKey(NamedTuple):
    """An actor, and the way that its invocations have come."""

    reference: AddressableReference
    sender: NodeId | None
    """None for a peer that does not send its ID."""
    attempts: int
    declined: tuple[NodeId, ...]
    """Without this, an invocation could follow those of another caller to a node that has declined it."""


class Trail:
    """The invocations with one ``key`` that a node has forwarded, or has rejected.

    The following ones go to ``next_hop`` with the ``reason`` and ``declined`` of the first.
    """

    __slots__ = ("_trails", "declined", "key", "next_hop", "reason", "rejection", "unanswered")

    next_hop: NodeId
    reason: InvocationReason
    declined: tuple[NodeId, ...]

    def __init__(self, trails: Trails, key: TrailKey) -> None:
        self._trails = trails
        self.key = key
        self.unanswered = 0
        self.rejection: Failure | None = None

    def extend(self, next_hop: NodeId, forwarded: Invocation) -> None:
        """Record an invocation that is being forwarded."""
        self.next_hop = next_hop
        self.reason = forwarded.reason
        self.declined = forwarded.declined
        self.unanswered += 1

    def note_response(self, response: Content | None) -> None:
        """Record the end of a forwarded invocation. None means that its sender has abandoned it."""
        self.unanswered -= 1
        if classify(response) in INTERRUPTIONS:
            self._trails.interrupt(self, response if isinstance(response, Failure) else _AFTER_LOSS)
        elif not self.unanswered and self.rejection is None:
            self._trails.discard(self)

    def expire(self) -> None:
        """Stop repeating the rejection."""
        self._trails.discard(self)


_AFTER_LOSS: Final = Failure("the invocation was not forwarded, because the connection of an earlier one was lost")


class Trails(dict[TrailKey, Trail]):
    """The trails of the node ``here``. A dict, so that the warm path can test cheaply whether there is any."""

    def __init__(self, here: NodeId, timers: Timers) -> None:
        super().__init__()
        self._here = here
        self._timers = timers

    def of(self, key: TrailKey) -> Trail:
        """Return a trail, after starting it if there is none."""
        trail = self.get(key)
        if trail is None:
            trail = self[key] = Trail(self, key)
        return trail

    def interrupt(self, trail: Trail, rejection: Failure) -> None:
        """Reject the invocations that a sender has sent before it receives this rejection."""
        # A local caller receives it immediately, and a sender without an ID does not retry.
        if trail.key.sender in (self._here, None):
            self.discard(trail)
        elif trail.rejection is None:
            trail.rejection = rejection
            self._timers.add(self._timers.now() + _REJECTING, trail)

    def discard_to(self, node: NodeId) -> None:
        """Remove the trails that lead to a failed node, so that the following invocations are routed afresh."""
        for trail in list(self.values()):
            if trail.unanswered and trail.next_hop == node:
                self.discard(trail)

    def discard(self, trail: Trail) -> None:
        """Remove a trail, unless another has replaced it."""
        if self.get(trail.key) is trail:
            del self[trail.key]


class Forwarding(NamedTuple):
    """An invocation on its way to a link. It has no ``trail`` if its sender has chosen the route."""

    invocation: Invocation
    reply_to: ReplyTo
    until: float
    target: Target
    attempts: int
    lease: int
    trail: Trail | None

    def fail(self, reason: str) -> None:
        """Reject the invocation as not delivered."""
        failure = Failure(reason)
        if self.trail is not None:
            self.trail.note_response(failure)
        self.reply_to.answer(failure)

    def drop(self) -> None:
        """Discard the invocation, whose caller has gone or timed out. It is not retried, so later ones may go on."""
        if self.trail is not None:
            self.trail.note_response(None)
        self.reply_to.answer(Failure("the caller's deadline expired before the invocation was forwarded"))
