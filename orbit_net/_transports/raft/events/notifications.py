"""Publishes Raft state changes (leader, term, membership) to the log, event handlers, observers and the transport."""

from __future__ import annotations

import logging
from operator import is_
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._transports.raft.core.membership import hints_of
from orbit_net._transports.raft.core.messages import Role

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.observe.topics import Audience
    from orbit_net._transports.raft.core.eligibility import QuorumEligibility
    from orbit_net._transports.raft.core.membership import Membership
    from orbit_net._transports.raft.core.raft import RaftCore
    from orbit_net._transports.raft.events.notifier import EventNotifier
    from orbit_net._transports.raft.running.driver import Driver
    from orbit_net._transports.raft.sending.routing import MessageRouter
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

    def update(
        self,
        role: Role,
        term: int,
        leader: NodeId | None,
        now: float,
        *,
        is_voter: bool = True,
        is_transfer: bool = False,
    ) -> None:
        """Log an election or a new leader at INFO, and a voter's lost leader at WARNING.

        With ``is_transfer``, the last leader has requested the election of ``term``, so it was not lost.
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
        elif former is not None and not (is_transfer and term == before + 1):
            extra = {"node": self._name, "leader": str(former), "term": before}
            level = logging.WARNING if is_voter else logging.INFO
            _log.log(level, "%s lost contact with %s, the leader of term %d", self._name, former, before, extra=extra)

    def __repr__(self) -> str:
        return f"<LeaderChangeLog of {self._name}: {self._leader} in term {self._term}>"


_LOGLESS: Final = (
    "they receive entries and heartbeats, but do not count towards quorums, receive no snapshots "
    "and cannot become the leader"
)
_INTERRUPTIONS: Final = 3
"""Elections in a row that a logless member ends before a warning. One or two are ended by chance."""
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
        self._interrupted = LogRateLimiter(OUTAGE)

    def update(self, core: RaftCore) -> None:
        """Log any change since the last call."""
        membership, eligibility = core.log.membership, core.eligibility
        if eligibility.interruptions:
            self._log_interruptions(core)
        seen = membership, eligibility.logless, eligibility.newcomers
        if all(map(is_, self._seen, seen)):
            return
        self._seen = seen
        self._log_logless(membership, eligibility)
        # In a new cluster all logs are empty, which is normal.
        if core.log.last_index:
            self._log_newcomers(membership, eligibility, core.term if core.role is Role.LEADER else 0)

    def _log_interruptions(self, core: RaftCore) -> None:
        """Warn of a logless member whose campaigns keep the others from electing a leader."""
        interruptions = core.eligibility.interruptions
        [(member, count)] = interruptions.most_common(1)
        if core.leader is not None:
            interruptions.clear()
        elif count >= _INTERRUPTIONS and self._interrupted.count(anyio.current_time()):
            _log.warning(
                "%s has no Raft leader: %s, which persists no log, campaigns so often that it has ended %d elections. "
                "Stop that member until a leader is elected, and raise its election timeout above the time of two "
                "disk writes and two round trips",
                self._name,
                member,
                count,
            )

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
            majority = len(membership.voters) // 2 + 1
            counted = sorted(membership.voters - eligibility.discounted)
            _log.warning(
                "%s: these members started with an empty log: %s; %s. Until then, a quorum needs %sall members",
                self._name,
                ", ".join(sorted(affected)),
                _NEW,
                f"{majority} of {', '.join(counted)}, or else " if len(counted) >= majority else "",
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


_FOUNDING_TIME: Final = 3.0
"""Seconds of a voter's silence before a node reports that it waits to found a group. Nodes seldom start together."""
_FOUNDING: Final = (
    "%s has an empty log, and founds no Raft group unless all voters respond with empty logs: waiting for %s. "
    "Start them, or correct the list of voters"
)
_NOT_CAUGHT_UP: Final = (
    "%s was restored or has lost its log, so its vote counts only if all voters respond: waiting for %s. Start them"
)
FORMER_VOTERS: Final = (
    "%s cannot be elected: most voters have lost their logs, so it needs every vote, also that of %s, whose removal "
    "is not in a snapshot yet. Start the nodes that have kept their logs, or run orbit-net members force-new-cluster"
)


def awaited_former_voters(core: RaftCore) -> str:
    """Return the names of the removed voters that a candidate needs, because only a unanimous vote can elect it."""
    newcomers, voters = core.eligibility.newcomers, core.log.membership.voters
    if not newcomers or core.newcomer or 2 * len(voters - newcomers) > len(voters):
        return ""
    return ", ".join(sorted(core.log.voters - voters))


class StateChangePublisher:
    """Detects changes in the core of ``node`` and publishes them. ``leader`` returns the current leader."""

    def __init__(self, node: str, notifier: EventNotifier, leader: Callable[[], NodeId | None]) -> None:
        self.listeners: list[Callable[[], None]] = []
        """Called when the leader may have changed. Unlike events, they wait for neither the log nor other handlers."""
        self._notifier = notifier
        self._is_election_pending = False
        """Whether this node is the leader, and has yet to apply the first entry of its term."""
        self._leader = leader
        self._eligibility = EligibilityLog(node)
        self._leaders = LeaderChangeLog(node)
        self._seen: tuple[object, ...] = ()
        self._emitted: tuple[object, ...] = ()
        self._node = node
        self._joining = False
        self._founding = LogRateLimiter(OUTAGE, patience=_FOUNDING_TIME)
        self._is_held_back = False
        self._awaits_former_voters = False

    def look(self, driver: Driver, router: MessageRouter) -> None:
        """Publish any change made by the last driver turn."""
        core = driver.core
        if core.leader is None:
            self._explain_wait(driver)
        membership, eligibility = core.log.membership, core.eligibility
        seen = (
            membership,
            len(core.progress),  # a leader drops a removed member later than the log does
            eligibility.logless,
            eligibility.newcomers,
            core.role,
            core.term,
            core.leader,
            driver.stopped,
        )
        # Fast path: most turns only replicate entries.
        if seen == self._seen:
            if self._is_election_pending:
                self._notify_handlers(driver)
            return
        self._seen = seen
        leader = self._leader()
        if core.leader is not None:
            self._is_held_back = self._awaits_former_voters = False
        self._eligibility.update(core)
        if not driver.stopped:
            router.update_addresses(membership.addresses)
            router.use_hints(hints_of(membership))
            router.release_former({*membership.members, *core.log.voters, *core.progress, core.leader or core.id})
            is_voter = core.id in core.log.voters
            is_transfer = core.transfer.explains(core.term, core.vote)
            now = anyio.current_time()
            self._leaders.update(core.role, core.term, leader, now, is_voter=is_voter, is_transfer=is_transfer)
        self._notify_handlers(driver)
        for listener in self.listeners:
            listener()
        if observed.raft is not None and not driver.stopped:
            self._emit(observed.raft, core.role.value, core.term, core.leader)
        elif observed.raft is not None:
            from orbit_net._base.observe.subjects import subject_ended  # noqa: PLC0415 - loaded only when observed

            subject_ended("closed_raft" if driver.failure is None else "failed_raft", self._node)

    def _explain_wait(self, driver: Driver) -> None:
        """Warn if a node without a leader may not found a cluster, or may not start an election."""
        core = driver.core
        silent = core.bootstrap.silent
        needs_all = core.newcomer or not core.log.last_index
        if silent and needs_all and not driver.stopped and self._founding.count(anyio.current_time()):
            _log.warning(_NOT_CAUGHT_UP if core.log.last_index else _FOUNDING, self._node, ", ".join(sorted(silent)))
        with_log = core.bootstrap.with_log
        if with_log and not self._joining and not core.log.last_index and core.timer.is_long_outage:
            self._joining = True
            text = "%s has an empty log and does not found a cluster, because %s has one: waiting for a leader. "
            text += "If that cluster lacks this node, add it on the leader"
            _log.warning(text, self._node, min(with_log))
        if not self._awaits_former_voters and core.timer.is_long_outage and (names := awaited_former_voters(core)):
            self._awaits_former_voters = True
            _log.warning(FORMER_VOTERS, self._node, names)
        if not self._is_held_back and driver.is_held_back:
            self._is_held_back = True
            _log.warning(
                "%s starts no Raft election: it is catching up, and its log ends at index %d, before the cluster got "
                "its present voters. Start the nodes that have kept their logs, and check that they reach this one. "
                "If those logs are lost for good, force a new cluster or restore a backup",
                self._node,
                core.log.last_index,
            )

    def _notify_handlers(self, driver: Driver) -> None:
        self._is_election_pending = driver.is_new_leader
        self._notifier.update_state(driver.core.term, None if self._is_election_pending else self._leader())

    def _emit(self, audience: Audience, role: str, term: int, leader: str | None) -> None:
        """Emit ``RaftRoleChanged`` if the role, term or leader has changed."""
        if (role, term, leader) != self._emitted:
            from orbit_net._base.observe.raft import RaftRoleChanged  # noqa: PLC0415 - loaded only when observed

            self._emitted = role, term, leader
            audience.tell(RaftRoleChanged(self._node, term, role, leader))
