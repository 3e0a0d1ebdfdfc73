"""Says once, in the log, whose word does not count, and what that means."""

from __future__ import annotations

import logging
from operator import is_
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.raft.core.messages import Role

if TYPE_CHECKING:
    from orbit_net._cluster.raft.core.membership import Membership
    from orbit_net._cluster.raft.core.promises import Promises
    from orbit_net._cluster.raft.core.raft import RaftCore


_log: Final = logging.getLogger("orbit_net.raft")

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

    def _tell_logless(self, membership: Membership, promises: Promises) -> None:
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

    def _tell_newcomers(self, membership: Membership, promises: Promises, reign: int) -> None:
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

    def _outlook(self, membership: Membership, promises: Promises) -> str:
        if promises.possible(membership):
            keepers = ", ".join(sorted(membership.voters - promises.logless))
            return f"Of {keepers}, {len(membership.voters) // 2 + 1} have to be up to elect a leader and to commit"
        return "No majority keeps a log: no leader is elected and nothing is committed. " + _TRUST
