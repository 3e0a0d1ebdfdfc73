"""This node's own place among the members: a key under a lease that is kept alive."""

from __future__ import annotations

import logging
import time
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._cluster.directory.etcd.client import first_pair, revision_of
from orbit_net._cluster.directory.etcd.keys import Member, write_member
from orbit_net._cluster.directory.incarnation import Incarnation
from orbit_net.errors import LeaseExpired, OrbitError
from orbit_net.model import NodeLease, NodeStatus

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.directory.etcd.client import EtcdClient
    from orbit_net.model import NodeCapabilities, NodeInfo

_log: Final = logging.getLogger("orbit_net.directory")


_NOTICED: Final = 1.0
"""Seconds: a time service that only corrects a clock moves it by far less between two looks."""


class WallClock:
    """Compares the time of day with a clock that nobody sets."""

    __slots__ = ("_ahead",)

    def __init__(self, wall: float, steady: float) -> None:
        self._ahead = wall - steady

    def step(self, wall: float, steady: float) -> float:
        """Return by how many seconds the time of day was set since the last look; 0 where it only went on."""
        before, self._ahead = self._ahead, wall - steady
        step = self._ahead - before
        return step if abs(step) >= _NOTICED else 0.0


_MARGIN: Final = 0.1
"""Share of a lease that is not counted on: clocks go differently, and the last method has to come to its end."""

_STILL: Final = "this process stood still for too long"
"""What has happened when a lease is over and no renewal has failed."""

_CLAIMANTS: Final = 5
"""Tries to take the node's key from whoever has it, where several processes want it at once."""


class Membership:
    """Registers ``node`` at ``key`` and keeps it there; ``written`` is told of each word that etcd took, ``changed`` of
    STOPPED when the lease was lost and of the node's status when it is back.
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
        self._announced: NodeStatus | None = None  # the last status that etcd took
        self._old: set[int] = set()  # leases of ours that etcd may still have, and that are not to be used
        self._outdone = False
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
        """The lease by the clock of people, from before it was asked for; what is done goes by that of the loop."""
        if self.incarnation is None:
            return None
        length = timedelta(seconds=self._seconds)
        return NodeLease(self.node.id, self._renewed + length, self._renewed + length / 3)

    # --- coming ----------------------------------------------------------------------------------

    async def register(self, *, take_over: bool) -> None:
        """Write the node under a new lease; the earlier ones of this object are revoked before.

        With ``take_over``, whoever has the key loses it, and the lease with it: an earlier life of the same node.
        Raises :class:`LeaseExpired` when somebody else holds the key.
        """
        await self._revoke_old()
        asked, day = anyio.current_time(), datetime.now(UTC)
        lease = await self._client.grant(self._seconds)
        self._old.add(lease)  # until it is known that the node stands under it
        held = 0
        for _ in range(_CLAIMANTS):
            node = self.node
            answer = await self._client.transact(write_member(self._key, node, lease, held=held))
            found = None if answer.succeeded else first_pair(answer.responses[0].response_range)
            holder = 0 if found is None else found.lease
            # The second: the first try was carried out, its answer was lost with the endpoint, and the next one was
            # asked.
            if answer.succeeded or holder == lease:
                self._old.discard(lease)
                self.incarnation, self._renewed = Incarnation(lease, self._safe(asked)), day
                self._announced = node.status
                self._written(Member(node, lease, revision_of(answer) if found is None else found.mod_revision))
                await self._free(held)
                return
            if holder and not take_over:
                break
            held = holder
        await self._revoke_old()
        raise LeaseExpired(f"the node {self.node.id} is registered by another process")

    def _safe(self, asked: float) -> float:
        """Return until when a lease is safe that was asked for then: etcd counts from later than that."""
        return asked + self._seconds * (1 - _MARGIN)

    async def _free(self, held: int) -> None:
        """Revoke the lease that this life has taken over, so that nobody waits for the actors of the one before."""
        if held:
            self._old.add(held)
            try:
                await self._revoke_old()
            except OrbitError as error:
                text = "the actors of an earlier life of %s are not free yet: %s"
                _log.log(self._client.away.level(anyio.current_time()), text, self.node.id, error)

    async def _revoke_old(self) -> None:
        for lease in sorted(self._old):
            await self._client.revoke(lease)
            self._old.discard(lease)

    # --- staying ---------------------------------------------------------------------------------

    async def stay(self) -> None:
        """Keep the lease alive; when it is lost, say so, and register again. Returns when the node has stopped."""
        while not self.leaving and self.node.status is not NodeStatus.STOPPED:
            if self.incarnation is None:
                await self._come_back()
                continue
            self._trouble = _STILL
            with anyio.CancelScope(deadline=self.incarnation.until) as self._renewing:
                await self._renew(self.incarnation)
            self.lost(self._trouble)
        if self.incarnation is not None:  # it came back while it was told to go
            await self.leave()

    async def _renew(self, incarnation: Incarnation) -> None:
        """Prolong the lease again and again; return when etcd says that there is none any more."""
        # A third at the most, so that a silent endpoint leaves time to ask another before the lease is over.
        third = pause = self._seconds / 3
        clock = WallClock(time.time(), anyio.current_time())
        while True:
            await anyio.sleep(pause)
            asked, day = anyio.current_time(), datetime.now(UTC)
            self._mind(clock.step(time.time(), asked))
            try:
                await self._client.keep_alive(incarnation.lease, timeout=third)
                incarnation.prolong(self._safe(asked))
                self._renewing.deadline, self._renewed = incarnation.until, day
                self._trouble, pause = _STILL, third
                with anyio.move_on_after(third):  # what was cut off when it was to be told
                    await self._write_status()
                    await self._revoke_old()
            except LeaseExpired as error:
                self._trouble = str(error)
                return
            except OrbitError as error:
                text = "the lease of %s was not prolonged, and it is tried again: %s"
                _log.log(self._client.away.level(anyio.current_time()), text, self.node.id, error)
                self._trouble, pause = str(error), self._client.settings.pause

    def _mind(self, step: float) -> None:
        if step:
            _log.warning(
                "the clock of the machine of %s was set by %+.0f s, or the machine has slept. No lease goes by that "
                "clock, but none ages while a machine sleeps: have the stores of actors compare current_invocation()."
                "fence, and see to the time service",
                self.node.id,
                step,
            )

    def lost(self, reason: str) -> None:
        """Take notice that the lease is gone; no effect where it is known or meant."""
        if self.leaving or self.incarnation is None:
            return
        _log.warning(
            "the node %s has lost its lease: %s. Its actors end here and go on elsewhere, and it registers again by "
            "itself; see to the way to the directory, or to what holds this process up",
            self.node.id,
            reason,
        )
        self._end()
        self._changed(NodeStatus.STOPPED)

    def _end(self) -> None:
        """End the incarnation, before anybody can revoke its lease."""
        if self.incarnation is not None:
            self.incarnation.end()
            self._old.add(self.incarnation.lease)
            self.incarnation = None
            self._renewing.cancel()

    async def _come_back(self) -> None:
        # etcd was away for longer than the lease and is back, with the lease: it has given all leases their time anew.
        # Others would place actors here under it, which this node must not run. So it is revoked before anything else.
        #
        # But only leases that this process was granted. While it was cut off, somebody may have taken it for dead and
        # started the node anew: that process has taken the key over (take_over), and stands there under a lease of its
        # own. To revoke that one would end the actors of the living for the sake of the one that was given up.
        try:
            await self.register(take_over=False)
        except LeaseExpired as error:
            if not self._outdone:
                self._outdone = True
                _log.warning("%s; this one runs no actors until that one has gone: stop one of the two", error)
            await anyio.sleep(self._seconds / 3)
        except OrbitError as error:
            text = "the node %s is not registered, and it is tried again: %s"
            _log.log(self._client.away.level(anyio.current_time()), text, self.node.id, error)
            await anyio.sleep(self._client.settings.pause)
        else:
            self._outdone = False
            self._changed(self.node.status)

    # --- changing and going ----------------------------------------------------------------------

    async def set_status(self, status: NodeStatus) -> None:
        """Write a new status; STOPPED revokes the lease. After an error or a cancellation it is told with the next
        keepalive, or by asking again.
        """
        self.node = replace(self.node, status=status)
        if status is NodeStatus.STOPPED:
            await self.leave()
        else:
            await self._write_status()

    async def set_capabilities(self, capabilities: NodeCapabilities) -> None:
        """Write what the node offers from now on; after an error it is told as a status is."""
        self.node = replace(self.node, capabilities=capabilities)
        self._announced = None
        await self._write_status()

    async def _write_status(self) -> None:
        """Write the status, unless etcd has it already."""
        node, incarnation = self.node, self.incarnation
        if incarnation is None or self._announced is node.status:
            return
        lease = incarnation.lease
        answer = await self._client.transact(write_member(self._key, node, lease, held=lease))
        if answer.succeeded:
            self._announced = node.status
            self._written(Member(node, lease, revision_of(answer)))

    async def leave(self) -> None:
        """Revoke the lease, which frees everything that stands under it. After a cancellation it can be asked again."""
        self._end()
        try:
            await self._revoke_old()
        except OrbitError as error:
            _log.warning("the lease was not revoked and will run out: %s", error)
