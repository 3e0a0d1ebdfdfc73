"""Publishes Raft state changes (leader, term, membership) to the log, event handlers, observers and the transport."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable
from operator import is_
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.contracts import Method, check_awaitable, implements
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._base.validation import invalid_argument
from orbit_net._cluster.raft.core.messages import Role

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from orbit_net._base.observe.topics import Audience
    from orbit_net._cluster.raft.core.eligibility import QuorumEligibility
    from orbit_net._cluster.raft.core.membership import Membership
    from orbit_net._cluster.raft.core.raft import RaftCore
    from orbit_net._cluster.raft.driver import Driver
    from orbit_net._cluster.raft.routing import MessageRouter
    from orbit_net._cluster.raft.state_machine import RaftEventHandler
    from orbit_net.model import NodeId

_log: Final = logging.getLogger("orbit_net.raft")


class LeaderChangeLog:
    """Logs the elections and leader changes that the node ``name`` sees."""

    __slots__ = ("_leader", "_name", "_standing", "_stood", "_term")

    def __init__(self, name: str) -> None:
        self._name = name
        self._term = 0
        self._leader: NodeId | None = None
        self._stood = 0
        self._standing = LogRateLimiter(OUTAGE)

    def update(self, role: Role, term: int, leader: NodeId | None, now: float) -> None:
        """Log an election or a new leader at INFO, and a lost leader at WARNING.

        Repeated elections without a winner are logged once a minute.
        """
        if role is Role.CANDIDATE and term != self._stood:
            self._stood = term
            level, extra = self._standing.level(now, logging.INFO), {"node": self._name, "term": term}
            _log.log(level, "%s started an election in term %d", self._name, term, extra=extra)
        if (term, leader) == (self._term, self._leader):
            return
        before, former = self._term, self._leader
        self._term, self._leader = term, leader
        if leader is not None:
            self._standing.reset()
            extra = {"node": self._name, "leader": str(leader), "term": term}
            _log.info("%s: %s is the leader of term %d", self._name, leader, term, extra=extra)
        elif former is not None and str(former) == self._name:
            extra = {"node": self._name, "term": before}
            _log.info("%s stepped down as leader of term %d", self._name, before, extra=extra)
        elif former is not None:
            extra = {"node": self._name, "leader": str(former), "term": before}
            _log.warning("%s lost contact with %s, the leader of term %d", self._name, former, before, extra=extra)

    def __repr__(self) -> str:
        return f"<LeaderChangeLog of {self._name}: {self._leader} in term {self._term}>"


_LOGLESS: Final = (
    "they receive entries and heartbeats, but do not count towards quorums, receive no snapshots "
    "and cannot become the leader"
)
_TRUST: Final = "If they do store their log and their votes durably, list them in RaftConfig.trusted"
_NEW: Final = (
    "they are new or have lost their disk, and do not count towards quorums until they have caught up, "
    "which happens automatically"
)


class EligibilityLog:
    """Logs a warning whenever the set of logless members, or of members that are catching up, changes."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._seen: tuple[object, ...] = (None,)
        self._logless: frozenset[str] = frozenset()
        self._newcomers: frozenset[str] = frozenset()
        self._announced: frozenset[str] = frozenset()
        self._leader_term = 0

    def update(self, core: RaftCore) -> None:
        """Log any change since the last call."""
        membership, eligibility = core.log.membership, core.eligibility
        seen = membership, eligibility.logless, eligibility.newcomers
        if all(map(is_, self._seen, seen)):
            return
        self._seen = seen
        self._log_logless(membership, eligibility)
        # In a new cluster all logs are empty, which is normal.
        if core.log.last_index:
            self._log_newcomers(membership, eligibility, core.term if core.role is Role.LEADER else 0)

    def _log_logless(self, membership: Membership, eligibility: QuorumEligibility) -> None:
        affected = eligibility.logless & membership.members
        # Once per set of members, not at every heartbeat.
        if affected and affected != self._logless:
            _log.warning(
                "%s: these members persist no log: %s; %s. %s",
                self._name,
                ", ".join(sorted(affected)),
                _LOGLESS,
                self._outlook(membership, eligibility),
                extra={"members_without_log": sorted(affected), "quorum_possible": eligibility.possible(membership)},
            )
        self._logless = affected

    def _log_newcomers(self, membership: Membership, eligibility: QuorumEligibility, leader_term: int) -> None:
        """Log voters only, since learners normally start empty. Only the leader knows when one has caught up."""
        affected = eligibility.newcomers & membership.voters
        if affected - self._announced:
            _log.warning(
                "%s: these members started with an empty log: %s; %s. Until then, a quorum needs %d of %s, or "
                "else all members",
                self._name,
                ", ".join(sorted(affected)),
                _NEW,
                len(membership.voters) // 2 + 1,
                ", ".join(sorted(membership.voters - eligibility.discounted)) or "none",
                extra={"members_with_new_log": sorted(affected)},
            )
        admitted = (
            (self._newcomers - affected) & membership.voters if leader_term == self._leader_term != 0 else frozenset()
        )
        if admitted:
            _log.warning(
                "%s: these members have caught up and now count towards quorums: %s",
                self._name,
                ", ".join(sorted(admitted)),
            )
        self._announced = (self._announced | affected) - admitted
        self._newcomers, self._leader_term = affected, leader_term

    def _outlook(self, membership: Membership, eligibility: QuorumEligibility) -> str:
        if eligibility.possible(membership):
            keepers = ", ".join(sorted(membership.voters - eligibility.logless))
            return f"Of {keepers}, {len(membership.voters) // 2 + 1} must be up to elect a leader and to commit"
        return "No majority persists a log, so no leader can be elected and nothing can be committed. " + _TRUST


_LIMIT: Final = 256


_HANDLER: Final = (
    Method("on_leader_elected", ("leader", "term"), is_plain=False, is_required=False),
    Method("on_leader_lost", ("leader", "term"), is_plain=False, is_required=False),
    Method("on_term_changed", ("term",), is_plain=False, is_required=False),
)


async def _notified(pending: Coroutine[Any, Any, None]) -> None:
    check_awaitable("each method of a RaftEventHandler", pending)
    await pending


class EventNotifier:
    """Delivers leader and term changes to :class:`RaftEventHandler` objects, from its own task."""

    def __init__(self, handlers: Iterable[RaftEventHandler]) -> None:
        if not isinstance(handlers, Iterable):
            raise invalid_argument("handlers", handlers, "a list of RaftEventHandler objects")
        self._handlers: tuple[RaftEventHandler, ...] = ()
        for handler in handlers:
            self.add(handler)
        self._term = 0
        self._leader: NodeId | None = None
        # If a handler hangs, the oldest events are dropped, so it costs neither memory nor driver time.
        self._queue: deque[Callable[[RaftEventHandler], Coroutine[Any, Any, None]]] = deque(maxlen=_LIMIT)
        self._more = Signal()

    def add(self, handler: RaftEventHandler) -> None:
        """Add a handler. It receives events from now on."""
        implements("handler", handler, "a RaftEventHandler", _HANDLER)
        self._handlers = (*self._handlers, handler)

    def remove(self, handler: RaftEventHandler) -> None:
        """Remove a handler."""
        self._handlers = tuple(each for each in self._handlers if each is not handler)

    def update_state(self, term: int, leader: NodeId | None) -> None:
        """Queue the events for a change of term or leader."""
        if term == self._term and leader == self._leader:
            return
        former, former_term = self._leader, self._term
        # A term can pass without any leader.
        if former is not None:
            self._queue.append(lambda handler: handler.on_leader_lost(former, former_term))
        if term != former_term:
            self._queue.append(lambda handler: handler.on_term_changed(term))
        if leader is not None:
            self._queue.append(lambda handler: handler.on_leader_elected(leader, term))
        self._term, self._leader = term, leader
        self._more.set()

    async def run(self) -> None:
        """Deliver the events in order, until cancelled."""
        while True:
            while self._queue:
                call = self._queue.popleft()
                for handler in self._handlers:
                    try:
                        await _notified(call(handler))
                    except BaseException as error:  # noqa: BLE001 - a handler may raise anything
                        reraise_fatal(error)
                        _log.error("Raft event handler %r failed", handler, exc_info=True)
            await self._more.wait()


class StateChangePublisher:
    """Detects changes in the core of ``node`` and publishes them. ``leader`` returns the current leader."""

    def __init__(self, node: str, notifier: EventNotifier, leader: Callable[[], NodeId | None]) -> None:
        self._notifier = notifier
        self._leader = leader
        self._eligibility = EligibilityLog(node)
        self._leaders = LeaderChangeLog(node)
        self._seen: tuple[object, ...] = ()
        self._emitted: tuple[object, ...] = ()
        self._node = node
        self._joining = False

    def look(self, driver: Driver, router: MessageRouter) -> None:
        """Publish any change made by the last driver turn."""
        core = driver.core
        with_log = core._bootstrap.with_log  # noqa: SLF001 - the attributes of RaftCore are public
        if with_log and not self._joining and not core.log.last_index and core._timer.is_long_outage:  # noqa: SLF001
            self._joining = True
            text = "%s has an empty log and does not found a cluster, because %s has one: waiting for a leader"
            _log.warning(text, self._node, min(with_log))
        membership, eligibility = core.log.membership, core.eligibility
        seen = membership, eligibility.logless, eligibility.newcomers, core.role, core.term, core.leader, driver.stopped
        # Fast path: most turns only replicate entries.
        if seen == self._seen:
            return
        self._seen = seen
        leader = self._leader()
        self._eligibility.update(core)
        if not driver.stopped:
            router.update_addresses(membership.addresses)
            self._leaders.update(core.role, core.term, leader, anyio.current_time())
        self._notifier.update_state(core.term, leader)
        if observed.raft is not None and not driver.stopped:
            self._emit(observed.raft, core.role.value, core.term, core.leader)

    def _emit(self, audience: Audience, role: str, term: int, leader: str | None) -> None:
        """Emit ``RaftRoleChanged`` if the role, term or leader has changed."""
        if (role, term, leader) != self._emitted:
            from orbit_net._base.observe.raft import RaftRoleChanged  # noqa: PLC0415 - loaded only when observed

            self._emitted = role, term, leader
            audience.tell(RaftRoleChanged(self._node, term, role, leader))
