"""What a turn of the core has changed, for the transport, the log and the application."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.observe.topics import observed
from orbit_net._cluster.raft.leader_notice import LeaderNotice
from orbit_net._cluster.raft.promise_notice import PromiseNotice

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._base.observe.topics import Audience
    from orbit_net._cluster.raft.driver import Driver
    from orbit_net._cluster.raft.event_notifier import EventNotifier
    from orbit_net._cluster.raft.message_router import MessageRouter
    from orbit_net.model import NodeId


_log: Final = logging.getLogger("orbit_net.raft")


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
