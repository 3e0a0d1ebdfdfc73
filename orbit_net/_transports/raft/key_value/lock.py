"""The lease behind ``ReplicatedKeyValue.lock``. It uses ``CompareAndSet``, and needs no task on the leader.

The lock's key has a record with the holder's random ID, its ``ttl`` and a number that differs in each write. The holder
renews the record, and deletes it at the end. A waiter watches the key, and replaces a record that its node has seen
unchanged for ``ttl``.

No two blocks overlap, because both sides measure the same ``ttl`` on their own clocks: the holder from before it sent a
record, and a waiter from after its node has applied that record. A holder draws its fencing token from the group's
counter while it has the lease, and so before any later holder does.

The waiters of one node queue in memory, and only the first contends. So a release causes at most one write per node.

The leader sees a release first, and the releasing node knows of it at once. So a node that has been passed over joins
the lock's queue in the group's table. The others then leave a free lock to the first node in it, for a short time. The
entry that draws a token removes its node from the queue, together with one that has missed its turn. A node whose
last waiter is cancelled draws a token only for that.
"""

from __future__ import annotations

import logging
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Any, Final, TypeAlias
from uuid import uuid4
from weakref import WeakKeyDictionary, WeakValueDictionary

import anyio

from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.log.escape import quoted
from orbit_net._base.lru import BoundedDict
from orbit_net._base.validation import invalid_argument
from orbit_net._transports.group.client import SystemClient
from orbit_net._transports.group.lock_queues import queue_of
from orbit_net._transports.raft.key_value.watch import TRANSIENT, Watch, pause_or_raise
from orbit_net.errors import ConfigurationError, OrbitError

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable

    from orbit_net._transports.raft.key_value.view import StoreView

    Swap: TypeAlias = Callable[[str, Any, Any], Awaitable[bool]]

_log: Final = logging.getLogger("orbit_net.raft")

_HELD: Final = 0.9
"""The share of ``ttl`` after which an unrenewed block is cancelled. The rest is for its cleanup and for clock drift."""
_RENEWAL: Final = 0.2
"""The share of ``ttl`` between two renewals. A renewal then has 70 % of it to outlast an election."""
_LATE: Final = 0.5
"""The share of ``ttl`` after which an acquisition is renewed before its block starts."""
_LATE_ATTEMPTS: Final = 3
"""Late acquisitions in a row which show that ``ttl`` is too short for the group."""
_RELEASE_TIMEOUT: Final = 1.0
"""Seconds for which a release delays its caller. After that, the lock expires by itself."""
_MAX_NAME: Final = 1_024
"""Characters of a name. A write that is too large for Raft would be retried for ever."""
_TURN: Final = 0.5
"""The share of the shortest election timeout for which a free lock is left to the first node in its queue."""
_MAX_SIGHTINGS: Final = 10_000
"""Locks for which a node retains the age of the record. An evicted one only takes longer to expire."""


@dataclass
class _Queue:
    """The local tasks that want one lock. ``task`` is the ID of the one that contends or holds."""

    mutex: anyio.Lock = field(default_factory=anyio.Lock)
    task: int | None = None


@dataclass
class _NodeLocks:
    """The state that one node's callers share, by the lock's name.

    ``sightings`` has another holder's record and when it was first seen, so that short waits add up to its ``ttl``.
    For a free lock, it has the queue in place of a record.
    """

    queues: WeakValueDictionary[str, _Queue] = field(default_factory=WeakValueDictionary)
    sightings: BoundedDict[str, tuple[Any, float]] = field(default_factory=lambda: BoundedDict(_MAX_SIGHTINGS))


_by_view: Final[WeakKeyDictionary[StoreView, _NodeLocks]] = WeakKeyDictionary()


@asynccontextmanager
async def hold_lock(view: StoreView, swap: Swap, name: str, ttl: float) -> AsyncGenerator[int]:
    """Hold a lock during the block, and yield its token. ``swap`` compares and sets."""
    if len(name) > _MAX_NAME:
        raise invalid_argument("name", name, f"a string of at most {_MAX_NAME} characters")
    view.node.running()
    locks = _by_view.setdefault(view, _NodeLocks())
    queue = locks.queues.setdefault(name, _Queue())
    task = anyio.get_current_task().id
    if queue.task == task:
        raise ConfigurationError(f"cannot take the lock {quoted(name)}: this task holds it, and it is not re-entrant")
    async with queue.mutex:
        queue.task = task
        lease = _Lease(view, swap, name, ttl, locks.sightings)
        try:
            token = await lease.acquire()
            async with lease.renewing():
                yield token
        finally:
            queue.task = None
            await lease.release(keeps_place=queue.mutex.statistics().tasks_waiting > 0)


class _Lease:
    """One caller's acquisition, renewals and release of a lock."""

    def __init__(
        self, view: StoreView, swap: Swap, name: str, ttl: float, sightings: BoundedDict[str, tuple[Any, float]]
    ) -> None:
        self._view = view
        self._swap = swap
        self._name = name
        self._ttl = ttl
        self._sightings = sightings
        self._watch = Watch(view, name, is_prefix=False, confirms=False)  # each write compares with the true value
        self._id = uuid4().hex
        self._writes = 0
        self._needs_release = False
        self._first_holder: str | None = None
        """The ID in the first record that this lease has had to wait for."""
        self._dequeued = [str(view.node.node_id)]
        self._confirmed_at = -inf
        """The time before the last successful write was sent."""
        self._loss: str | None = None
        self._cause: Exception | None = None

    def _record(self) -> dict[str, Any]:
        return {"lock": self._id, "ttl": self._ttl, "write": self._writes}

    def _stored(self) -> Any:
        return self._view.copy(self._view.value(self._name))

    def _is_own(self, stored: Any) -> bool:
        return isinstance(stored, dict) and stored.get("lock") == self._id

    async def _write(self, stored: Any) -> bool:
        """Replace ``stored`` with a new record of this lease, and return whether that has succeeded."""
        self._writes += 1
        self._needs_release = True
        sent_at = anyio.current_time()
        if not await self._swap(self._name, stored, self._record()):
            self._needs_release = self._is_own(self._stored())  # an earlier write may have arrived after all
            return False
        self._confirmed_at = sent_at
        return True

    async def _wait_for_change(self, deadline: float) -> None:
        with anyio.CancelScope(deadline=deadline):
            await anext(self._watch)

    # --- acquiring -------------------------------------------------------------------------------

    async def acquire(self) -> int:
        """Wait for the lock, and return its token."""
        for _ in range(_LATE_ATTEMPTS):
            await self._take()
            token = await self._draw_token()
            if anyio.current_time() < self._confirmed_at + _LATE * self._ttl:
                return token
        raise TimeoutError(
            f"cannot hold the lock {quoted(self._name)}: two Raft writes take over half of ttl={self._ttl:g}; raise it"
        )

    async def _take(self) -> None:
        while True:
            try:
                stored = self._stored()
                if not (stored is None or _is_record(stored)):
                    await self._refuse_other_value()
                elif self._is_passed_over(stored):
                    await self._join_queue()
                elif anyio.current_time() < (expiry := self._expiry_of(stored)):
                    await self._wait_for_change(expiry)
                else:
                    missed = self._queue()[:1] if stored is None else []
                    if await self._write(stored):
                        self._dequeued += missed
                        self._sightings.pop(self._name, None)
                        return
            except TRANSIENT as error:
                await pause_or_raise(self._view.node, error)

    def _queue(self) -> list[str]:
        return queue_of(self._view.node.system.table.get, self._name)

    def _is_passed_over(self, stored: Any) -> bool:
        """Return whether the lock has gone from one other holder to the next, and this node has yet to queue."""
        if stored is None or self._is_own(stored):
            return False
        self._first_holder = self._first_holder or stored["lock"]
        if stored["lock"] == self._first_holder:
            return False
        return str(self._view.node.node_id) not in self._queue()

    async def _join_queue(self) -> None:
        node = self._view.node
        await SystemClient(node).join_queue(self._name, node.config.proposal_timeout)

    async def _draw_token(self) -> int:
        node, has_warned = self._view.node, False
        while True:
            try:
                return await SystemClient(node).next_token(self._name, self._dequeued, node.config.proposal_timeout)
            except TRANSIENT as error:
                if not (node.system.is_enabled or has_warned):  # as during an upgrade, which may need an operator
                    _log.warning("%s waits for the lock %s: %s", node.node_id, quoted(self._name), error)
                    has_warned = True
                await pause_or_raise(node, error)

    async def _refuse_other_value(self) -> None:
        await self._view.node.read_index()  # this node's value may be outdated
        stored = self._stored()
        if not (stored is None or _is_record(stored)):
            raise ConfigurationError(
                f"cannot take the lock {quoted(self._name)}: the key of that name has a value that is no lock; choose "
                "another name, or delete the key"
            )

    def _expiry_of(self, stored: Any) -> float:
        """Return the time from which this lease may replace a record, or take the free lock."""
        if stored is not None:
            return -inf if self._is_own(stored) else self._seen_since(stored) + float(stored["ttl"])
        node, queue = self._view.node, self._queue()
        if not queue or queue[0] == str(node.node_id):
            return -inf
        return self._seen_since(queue) + _TURN * node.config.election_timeout[0]

    def _seen_since(self, value: Any) -> float:
        seen, since = self._sightings.get(self._name, (None, 0.0))
        if seen != value:
            since = anyio.current_time()
            self._sightings[self._name] = value, since
        return since

    # --- holding ---------------------------------------------------------------------------------

    @asynccontextmanager
    async def renewing(self) -> AsyncGenerator[None]:
        """Renew the lock during the block. If it is lost, cancel the block and raise :class:`TimeoutError`."""
        tasks = TaskOwner("a lock").open_nowait()  # a task group would wrap the block's errors
        try:
            with anyio.CancelScope(deadline=self._deadline()) as block:
                tasks.start_soon(self._keep, block)
                yield
            # A block that has not awaited for too long has missed its cancellation.
            is_expired = block.cancelled_caught or anyio.current_time() >= self._deadline()
        finally:
            with anyio.CancelScope(shield=True):
                await tasks.aclose()
        if self._loss is not None or is_expired:
            self._needs_release = False  # without a majority, the release would only delay the error
            reason = self._loss or f"it was not renewed in time for its ttl of {self._ttl:g} s"
            raise TimeoutError(f"the lock {quoted(self._name)} is lost: {reason}") from self._cause

    def _deadline(self) -> float:
        return self._confirmed_at + _HELD * self._ttl

    async def _keep(self, block: anyio.CancelScope) -> None:
        try:
            while not self._view.is_settled or self._is_own(self._stored()):
                if not self._view.is_settled:
                    await self._view.wait_settled()
                elif anyio.current_time() < (due := self._confirmed_at + _RENEWAL * self._ttl):
                    await self._wait_for_change(due)
                else:
                    await self._renew()
                    block.deadline = self._deadline()
            self._loss = "its key was deleted or overwritten"
        except Exception as error:  # noqa: BLE001 - a state machine may raise anything, which becomes the cause
            self._loss, self._cause = f"its renewal failed with {type(error).__name__}", error
        block.cancel()

    async def _renew(self) -> None:
        try:
            await self._write(self._stored())
        except TRANSIENT as error:  # also without forwarding, because this node may become the leader again
            self._cause = error
            await anyio.sleep(self._view.node.config.heartbeat_interval)
        else:
            self._cause = None

    async def release(self, *, keeps_place: bool) -> None:
        """Delete the record if this lease may have one, also in a cancelled task.

        The node leaves the lock's queue too, unless it ``keeps_place`` for its next waiter.
        """
        await self._watch.aclose()
        node = self._view.node
        with anyio.move_on_after(_RELEASE_TIMEOUT, shield=True), suppress(OrbitError):
            if self._needs_release:
                await self._delete_record()
            if not keeps_place and str(node.node_id) in self._queue():
                await SystemClient(node).next_token(self._name, [str(node.node_id)], _RELEASE_TIMEOUT)

    async def _delete_record(self) -> None:
        # An interrupted write is applied before this one or never. In that case the record is an earlier one.
        if not await self._swap(self._name, self._record(), None) and self._is_own(stored := self._stored()):
            await self._swap(self._name, stored, None)


def _is_record(value: Any) -> bool:
    match value:
        case {"lock": str(), "ttl": int() | float(), "write": int()}:
            return True
    return False
