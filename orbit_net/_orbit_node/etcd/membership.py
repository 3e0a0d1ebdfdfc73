"""This node's registration in etcd: a key under a lease that is kept alive."""

from __future__ import annotations

import logging
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._orbit_node.etcd.client import first_pair, revision_of
from orbit_net._orbit_node.etcd.keys import Member, write_member
from orbit_net._transports.common.directory.incarnation import Incarnation
from orbit_net.errors import LeaseExpired, OrbitError
from orbit_net.model import NodeLease, NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._orbit_node.etcd.client import EtcdClient
    from orbit_net.model import NodeCapabilities, NodeInfo

_log: Final = logging.getLogger("orbit_net.directory")


_NOTICED: Final = 1.0
"""The smallest wall clock jump to report, in seconds. Gradual NTP correction is far smaller."""


class WallClock:
    """Detects jumps of the wall clock relative to a monotonic clock."""

    __slots__ = ("_ahead",)

    def __init__(self, wall: float, steady: float) -> None:
        self._ahead = wall - steady

    def jump(self, wall: float, steady: float) -> float:
        """Return the wall clock's jump in seconds since the last call, or 0 if there was none."""
        before, self._ahead = self._ahead, wall - steady
        seconds = self._ahead - before
        return seconds if abs(seconds) >= _NOTICED else 0.0


_MARGIN: Final = 0.1
"""The fraction of a lease kept as a safety margin, for clock drift and for running methods to finish."""

_PAUSED: Final = "it was not renewed in time, because this process was paused or overloaded, or the directory was slow"
"""The reason for a lease that expired although no renewal failed."""

_CLAIMANTS: Final = 5
"""Attempts to take over the node's key when several processes compete for it."""


class Membership:
    """Registers a cluster node in etcd at ``key``, under a lease that it keeps alive.

    ``written`` is called after each successful write of the registration. ``changed`` is called with STOPPED when the
    lease is lost, and with the node's status when it has registered again.
    """

    def __init__(
        self,
        client: EtcdClient,
        key: bytes,
        node: NodeInfo,
        written: Callable[[Member], None],
        changed: Callable[[NodeStatus], None],
    ) -> None:
        self.node = node
        self.incarnation: Incarnation | None = None
        self.leaving = False
        self._announced: NodeInfo | None = None  # the last registration written to etcd
        self._old: set[int] = set()  # abandoned leases of this node that etcd may still have
        self._superseded = False
        self._trouble = ""
        self._renewed = datetime.min.replace(tzinfo=UTC)
        self._client = client
        self._seconds = client.settings.lease
        self._key = key
        self._written = written
        self._changed = changed
        self._renewing = anyio.CancelScope()

    @property
    def node_lease(self) -> NodeLease | None:
        """The lease in wall clock time, for display. Decisions use the event loop's monotonic clock."""
        if self.incarnation is None:
            return None
        length = timedelta(seconds=self._seconds)
        return NodeLease(self.node.id, self._renewed + length, self._renewed + length / 3)

    # --- registering -----------------------------------------------------------------------------

    async def register(self, *, take_over: bool) -> None:
        """Register the node under a new lease, after revoking this object's earlier leases.

        With ``take_over``, an earlier incarnation of the node loses the key and its lease. Otherwise
        :class:`LeaseExpired` is raised if another process holds the key.
        """
        await self._revoke_old()
        asked, day = anyio.current_time(), datetime.now(UTC)
        lease = await self._client.grant(self._seconds)
        self._old.add(lease)  # until the registration is confirmed
        held = 0
        for _ in range(_CLAIMANTS):
            node = self.node
            answer = await self._client.transact(write_member(self._key, node, lease, held=held))
            found = None if answer.succeeded else first_pair(answer.responses[0].response_range)
            holder = 0 if found is None else found.lease
            # If the key already has this lease, an earlier attempt succeeded and only its response was lost.
            if answer.succeeded or holder == lease:
                self._old.discard(lease)
                self.incarnation, self._renewed = Incarnation(lease, self._safe(asked)), day
                self._announced = node
                self._written(Member(node, lease, revision_of(answer) if found is None else found.mod_revision))
                await self._free(held)
                return
            if holder and not take_over:
                break
            held = holder
        await self._revoke_old()
        raise LeaseExpired(f"the node {self.node.id} is registered by another process")

    def _safe(self, asked: float) -> float:
        """Return the safe expiry of a lease requested at ``asked``. etcd starts counting later than that."""
        return asked + self._seconds * (1 - _MARGIN)

    async def _free(self, held: int) -> None:
        """Revoke the previous incarnation's lease, so that its actors are released immediately."""
        if held:
            self._old.add(held)
            try:
                await self._revoke_old()
            except OrbitError as error:
                text = "failed to release the actors of the previous incarnation of %s: %s"
                _log.log(self._client.away.level(anyio.current_time()), text, self.node.id, error)

    async def _revoke_old(self) -> None:
        for lease in sorted(self._old):
            await self._client.revoke(lease)
            self._old.discard(lease)

    # --- keepalive -------------------------------------------------------------------------------

    async def stay(self) -> None:
        """Keep the lease alive, and register again whenever it is lost. Returns when the node has stopped."""
        while not self.leaving and self.node.status is not NodeStatus.STOPPED:
            if self.incarnation is None:
                await self._register_again()
                continue
            self._trouble = _PAUSED
            with anyio.CancelScope(deadline=self.incarnation.until) as self._renewing:
                await self._renew(self.incarnation)
            self.lost(self._trouble)
        if self.incarnation is not None:  # it registered again while it was being stopped
            await self.leave()

    async def _renew(self, incarnation: Incarnation) -> None:
        """Renew the lease periodically, and return when etcd reports that it has expired."""
        # Renew at a third of the TTL, which leaves time to fail over from an unresponsive endpoint.
        third = self._seconds / 3
        # A slow registration has used up part of the lease: leave the first renewal its whole timeout.
        pause = max(0.0, min(third, incarnation.until - third - anyio.current_time()))
        clock = WallClock(time.time(), anyio.current_time())
        while True:
            await anyio.sleep(pause)
            asked, day = anyio.current_time(), datetime.now(UTC)
            self._warn_of_clock_jump(clock.jump(time.time(), asked))
            try:
                await self._client.keep_alive(incarnation.lease, timeout=third)
                incarnation.prolong(self._safe(asked))
                self._renewing.deadline, self._renewed = incarnation.until, day
                self._trouble, pause = _PAUSED, third
                with anyio.move_on_after(third):  # retry a status update or revocation that failed earlier
                    await self._write_status()
                    await self._revoke_old()
            except LeaseExpired as error:
                self._trouble = str(error)
                return
            except OrbitError as error:
                text = "failed to renew the lease of %s, retrying: %s"
                _log.log(self._client.away.level(anyio.current_time()), text, self.node.id, error)
                self._trouble, pause = str(error), self._client.settings.pause

    def _warn_of_clock_jump(self, seconds: float) -> None:
        if seconds:
            _log.warning(
                "the wall clock on %s jumped by %+.0f s, or the machine was suspended. A clock jump does not "
                "affect the node's lease, but after a suspend its actors may already run elsewhere: make actor "
                "stores check the fencing token, current_invocation().fence, and check NTP",
                self.node.id,
                seconds,
            )

    def lost(self, reason: str) -> None:
        """Handle the loss of the lease. Does nothing if it is already known or the node is leaving."""
        if self.leaving or self.incarnation is None:
            return
        _log.warning(
            "the node %s lost its lease: %s. Its actors are deactivated here and move elsewhere, and it will register "
            "again; check the connection to the directory, and whether this process is being paused",
            self.node.id,
            reason,
        )
        self._end()
        self._changed(NodeStatus.STOPPED)

    def _end(self) -> None:
        """End the incarnation. This must precede the revocation of its lease."""
        if self.incarnation is not None:
            self.incarnation.end()
            self._old.add(self.incarnation.lease)
            self.incarnation = None
            self._renewing.cancel()

    async def _register_again(self) -> None:
        # After an outage, etcd restarts all leases with their full TTL. Other nodes could then place actors here under
        # the old lease, which this node must not use, so it is revoked first.
        #
        # Only this process's own leases are revoked. Meanwhile a replacement process may have taken over the key, and
        # revoking its lease would stop its actors.
        try:
            await self.register(take_over=False)
        except LeaseExpired as error:
            if not self._superseded:
                self._superseded = True
                _log.warning(
                    "duplicate node ID: %s; this process hosts no actors until the other one exits: "
                    "stop one of the two",
                    error,
                )
            await anyio.sleep(self._seconds / 3)
        except OrbitError as error:
            text = "failed to register the node %s, retrying: %s"
            _log.log(self._client.away.level(anyio.current_time()), text, self.node.id, error)
            await anyio.sleep(self._client.settings.pause)
        else:
            self._superseded = False
            self._changed(self.node.status)

    # --- updating and leaving --------------------------------------------------------------------

    async def set_status(self, status: NodeStatus) -> None:
        """Write a new status; STOPPED revokes the lease. A failed write is retried at the next keepalive."""
        self.node = replace(self.node, status=status)
        if status is NodeStatus.STOPPED:
            await self.leave()
        else:
            await self._write_status()

    async def set_capabilities(self, capabilities: NodeCapabilities) -> None:
        """Write new capabilities. A failed write is retried at the next keepalive."""
        self.node = replace(self.node, capabilities=capabilities)
        await self._write_status()

    async def _write_status(self) -> None:
        """Write the status and the capabilities, unless etcd has them already."""
        node, incarnation = self.node, self.incarnation
        if incarnation is None or self._announced == node:
            return
        lease, self._announced = incarnation.lease, None  # a write that fails may still be applied
        answer = await self._client.transact(write_member(self._key, node, lease, held=lease))
        if answer.succeeded:
            self._announced = node
            self._written(Member(node, lease, revision_of(answer)))

    async def leave(self) -> None:
        """Revoke the lease, which releases the node's key and actors. It may be called again after a cancellation."""
        self._end()
        try:
            await self._revoke_old()
        except OrbitError as error:
            _log.warning("failed to revoke the node's lease, which will expire by itself: %s", error)
