"""What a turn of the core has changed, for the transport, the log and the application."""

from __future__ import annotations

import logging
from collections import deque
from operator import is_
from typing import TYPE_CHECKING, Any, Final

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._cluster.raft.core.messages import Role

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable

    from orbit_net._base.observe.topics import Audience
    from orbit_net._cluster.raft.core.eligibility import QuorumEligibility
    from orbit_net._cluster.raft.core.membership import Membership
    from orbit_net._cluster.raft.core.raft import RaftCore
    from orbit_net._cluster.raft.driver import Driver
    from orbit_net._cluster.raft.routing import MessageRouter
    from orbit_net._cluster.raft.state_machine import RaftEventHandler
    from orbit_net.model import NodeId

_log: Final = logging.getLogger("orbit_net.raft")


class LeaderNotice:
    """Compares what the node ``name`` knows after each turn with what it knew before."""

    __slots__ = ("_leader", "_name", "_standing", "_stood", "_term")

    def __init__(self, name: str) -> None:
        self._name = name
        self._term = 0
        self._leader: NodeId | None = None
        self._stood = 0
        self._standing = LogRateLimiter(OUTAGE)

    def update(self, role: Role, term: int, leader: NodeId | None, now: float) -> None:
        """Write what is new: a candidacy and a leader as INFO, a leader that is lost as WARNING.

        Where nobody is elected, a node stands again and again: that is one line a minute.
        """
        if role is Role.CANDIDATE and term != self._stood:
            self._stood = term
            level, extra = self._standing.level(now, logging.INFO), {"node": self._name, "term": term}
            _log.log(level, "%s stands for election in term %d", self._name, term, extra=extra)
        if (term, leader) == (self._term, self._leader):
            return
        before, former = self._term, self._leader
        self._term, self._leader = term, leader
        if leader is not None:
            self._standing.reset()
            extra = {"node": self._name, "leader": str(leader), "term": term}
            _log.info("%s: %s leads term %d", self._name, leader, term, extra=extra)
        elif former is not None and str(former) == self._name:
            extra = {"node": self._name, "term": before}
            _log.info("%s leads term %d no more", self._name, before, extra=extra)
        elif former is not None:
            extra = {"node": self._name, "leader": str(former), "term": before}
            _log.warning("%s has lost %s, the leader of term %d", self._name, former, before, extra=extra)

    def __repr__(self) -> str:
        return f"<LeaderNotice of {self._name}: {self._leader} in term {self._term}>"


_CAN: Final = (
    "they get entries and heartbeats; their votes and acknowledgements promise nothing and do not count, and they get "
    "no votes, no snapshots and no leadership"
)
_TRUST: Final = "If they do store their log and their votes durably, list them in RaftConfig.trusted"
_NEW: Final = (
    "they have lost their disk, or are started for the first time. In case they have forgotten promises, their votes "
    "and acknowledgements do not count until they have caught up, which needs nothing but time"
)


class PromiseNotice:
    """Looks at the members after each turn. One WARNING for each new set of those without a log, or with a new one."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._seen: tuple[object, ...] = (None,)
        self._logless: frozenset[str] = frozenset()
        self._newcomers: frozenset[str] = frozenset()
        self._announced: frozenset[str] = frozenset()
        self._reign = 0

    def update(self, core: RaftCore) -> None:
        """Write what there is to say."""
        membership, promises = core.log.membership, core.promises
        seen = membership, promises.logless, promises.newcomers
        if all(map(is_, self._seen, seen)):
            return
        self._seen = seen
        self._tell_logless(membership, promises)
        # Where no log has an entry, all are new, and nobody minds.
        if core.log.last_index:
            self._tell_newcomers(membership, promises, core.term if core.role is Role.LEADER else 0)

    def _tell_logless(self, membership: Membership, promises: QuorumEligibility) -> None:
        affected = promises.logless & membership.members
        # Once for each set of members, and not at each heartbeat that says it again.
        if affected and affected != self._logless:
            _log.warning(
                "%s: these members keep no log: %s; %s. %s",
                self._name,
                ", ".join(sorted(affected)),
                _CAN,
                self._outlook(membership, promises),
                extra={"members_without_log": sorted(affected), "quorum_possible": promises.possible(membership)},
            )
        self._logless = affected

    def _tell_newcomers(self, membership: Membership, promises: QuorumEligibility, reign: int) -> None:
        """Write of voters only, for learners are new as a rule. That one has caught up only its leader knows."""
        affected = promises.newcomers & membership.voters
        if affected - self._announced:
            _log.warning(
                "%s: these members have a new log: %s; %s. Until then, %d of %s have to be up, or all members",
                self._name,
                ", ".join(sorted(affected)),
                _NEW,
                len(membership.voters) // 2 + 1,
                ", ".join(sorted(membership.voters - promises.discounted)) or "none",
                extra={"members_with_new_log": sorted(affected)},
            )
        admitted = (self._newcomers - affected) & membership.voters if reign == self._reign != 0 else frozenset()
        if admitted:
            _log.warning("%s: these members have caught up, and count: %s", self._name, ", ".join(sorted(admitted)))
        self._announced = (self._announced | affected) - admitted
        self._newcomers, self._reign = affected, reign

    def _outlook(self, membership: Membership, promises: QuorumEligibility) -> str:
        if promises.possible(membership):
            keepers = ", ".join(sorted(membership.voters - promises.logless))
            return f"Of {keepers}, {len(membership.voters) // 2 + 1} have to be up to elect a leader and to commit"
        return "No majority keeps a log: no leader is elected and nothing is committed. " + _TRUST


_LIMIT: Final = 256


class EventNotifier:
    """Notices what is new, and tells it from a task of its own."""

    def __init__(self, handlers: Iterable[RaftEventHandler]) -> None:
        self._handlers = tuple(handlers)
        self._term = 0
        self._leader: NodeId | None = None
        # A handler that hangs loses the oldest news, and costs neither memory nor the driver's time.
        self._queue: deque[Callable[[RaftEventHandler], Coroutine[Any, Any, None]]] = deque(maxlen=_LIMIT)
        self._more = Signal()

    def add(self, handler: RaftEventHandler) -> None:
        """Tell another one, from the next news on."""
        self._handlers = (*self._handlers, handler)

    def remove(self, handler: RaftEventHandler) -> None:
        """Tell it nothing more."""
        self._handlers = tuple(each for each in self._handlers if each is not handler)

    def update_state(self, term: int, leader: NodeId | None) -> None:
        """Compare with what was known, and queue what is new."""
        if term == self._term and leader == self._leader:
            return
        former, former_term = self._leader, self._term
        # A term may pass without any leader: then there is none to lose.
        if former is not None:
            self._queue.append(lambda handler: handler.on_leader_lost(former, former_term))
        if term != former_term:
            self._queue.append(lambda handler: handler.on_term_changed(term))
        if leader is not None:
            self._queue.append(lambda handler: handler.on_leader_elected(leader, term))
        self._term, self._leader = term, leader
        self._more.set()

    async def run(self) -> None:
        """Tell everything in order, until cancelled."""
        while True:
            while self._queue:
                call = self._queue.popleft()
                for handler in self._handlers:
                    try:
                        await call(handler)
                    except BaseException as error:  # noqa: BLE001 - a handler may raise anything
                        reraise_fatal(error)
                        _log.error("%r failed", handler, exc_info=True)
            await self._more.wait()


class CoreNews:
    """Passes on addresses, promises and leaders of ``node`` when they change; ``leader`` returns the present one."""

    def __init__(self, node: str, notifier: EventNotifier, leader: Callable[[], NodeId | None]) -> None:
        self._notifier = notifier
        self._leader = leader
        self._promises = PromiseNotice(node)
        self._leaders = LeaderNotice(node)
        self._seen: tuple[object, ...] = ()
        self._told: tuple[object, ...] = ()
        self._node = node
        self._joining = False

    def look(self, driver: Driver, router: MessageRouter) -> None:
        """Look at the core after a turn."""
        core = driver.core
        with_log = core._bootstrap.with_log  # noqa: SLF001 - the attributes of RaftCore are public
        if with_log and not self._joining and not core.log.last_index and core._timer.forsaken:  # noqa: SLF001
            self._joining = True
            text = "%s has an empty log and does not found a cluster, because %s has one: waiting for a leader"
            _log.warning(text, self._node, min(with_log))
        membership, promises = core.log.membership, core.promises
        seen = membership, promises.logless, promises.newcomers, core.role, core.term, core.leader, driver.stopped
        # Most turns are about entries, and there are many.
        if seen == self._seen:
            return
        self._seen = seen
        leader = self._leader()
        self._promises.update(core)
        if not driver.stopped:
            router.update_addresses(membership.addresses)
            self._leaders.update(core.role, core.term, leader, anyio.current_time())
        self._notifier.update_state(core.term, leader)
        if observed.raft is not None and not driver.stopped:
            self._tell(observed.raft, core.role.value, core.term, core.leader)

    def _tell(self, audience: Audience, role: str, term: int, leader: str | None) -> None:
        """Tell observers of a role, a term and a leader that they have not heard of."""
        if (role, term, leader) != self._told:
            from orbit_net._base.observe.raft import RaftRoleChanged  # noqa: PLC0415 - few observe

            self._told = role, term, leader
            audience.tell(RaftRoleChanged(self._node, term, role, leader))
