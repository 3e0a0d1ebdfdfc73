"""One node's view of a key-value store: the keys that have changed, and the keys with a prefix.

The view observes the store's dict and not its commands, so it also sees what a subclass or a wrapping state machine
writes. A ``CopyOnWriteDict`` records the keys that were assigned, deleted, or read with a mutable value. After each
turn of Raft's driver, the view passes those keys to the subscribers and to a sorted index. The first prefix read builds
that index, in steps.

If a restore has replaced the dict, the subscribers compare all their keys. A plain dict, as in a subclass with its own
``snapshot()``, records nothing. Its subscribers compare after each batch of commands, and a prefix read scans it.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, cast

from anyio.lowlevel import checkpoint

from orbit_net._base.sorted_keys import SortedKeys, end_of
from orbit_net._rpc.transport.fair_queue import LARGE, current_fair_queue
from orbit_net._transports.raft.key_value.copy_on_write import CopyOnWriteDict, frozen_value, peek
from orbit_net._transports.raft.key_value.store import copier_for
from orbit_net._transports.raft.key_value.subscribers import Subscriber, Subscribers
from orbit_net._transports.raft.state_machine import companion_of_apply

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from weakref import WeakSet

    from orbit_net._transports.raft.key_value.store import KeyValueStore
    from orbit_net._transports.raft.node import RaftNode

_STEP: Final = 1_000
"""Keys that are processed between two yields to the event loop. They take a few milliseconds."""


class Pace:
    """Divides a long loop into steps, and shares the event loop fairly among many such loops."""

    def __init__(self) -> None:
        self._queue = current_fair_queue()
        self._count = 0

    def is_due(self) -> bool:
        """Count one key, and return whether the caller must await :meth:`pause` first."""
        self._count += 1
        return self._count >= _STEP or self._queue.is_full(LARGE)

    async def pause(self) -> None:
        """Let other tasks run."""
        self._count = 0
        await checkpoint()
        if self._queue.is_full(LARGE):
            await self._queue.wait(Pace, LARGE)


class StoreView:
    """The changes and the key index of ``store`` on ``node``. All clients of that pair share one: see :meth:`of`."""

    def __init__(self, node: RaftNode, store: KeyValueStore) -> None:
        self.node = node
        self.store = store
        is_built_in = node.state_machine is store and companion_of_apply(store, "_check_known") is not None
        self.changes_in_place = not is_built_in
        """Whether a command may change a value without replacing it."""
        self.copy = copier_for(node.state_machine)
        """Returns a copy of a stored value, which its receiver may change."""
        self._recording: CopyOnWriteDict[str, Any] | None = None
        self._touched: dict[Any, None] = {}
        self._applied = 0
        self._index: SortedKeys[str] | None = None
        self._unindexed: list[dict[Any, Any]] = []
        self._subscribers = Subscribers()

    @staticmethod
    def of(node: RaftNode, store: KeyValueStore) -> StoreView:
        """Return the view of ``store`` on ``node``."""
        owner = StoreView, id(store)  # a subclass may be unhashable
        if owner not in node.turn_listeners:
            node.turn_listeners[owner] = StoreView(node, store)
        return cast("StoreView", node.turn_listeners[owner])

    @property
    def is_settled(self) -> bool:
        """Whether the store has no part of a restore or of a failed command."""
        driver = self.node.started()
        return not (driver.is_restoring or driver.is_in_doubt)

    async def wait_settled(self) -> None:
        """Wait for :attr:`is_settled`. Raises if the node stops."""
        await self.node.wait_until(lambda: self.is_settled, inf)

    def value(self, key: str) -> Any:
        """Return this node's value of a key, or None. The caller must not change it."""
        return peek(self.store.values, key)

    # --- changes ---------------------------------------------------------------------------------

    def subscribe(self, subscriber: Subscriber, key: str, *, is_prefix: bool) -> WeakSet[Subscriber]:
        """Add a subscriber, and return its group. It must keep that group: the view has only weak references."""
        self._catch_up()
        return self._subscribers.add(subscriber, key, is_prefix=is_prefix)

    def __call__(self) -> None:
        """Publish the changes of a turn of the driver."""
        if self.node.started().stopped:
            self._record(None)
        elif self.is_settled:
            self._catch_up()

    def _catch_up(self) -> None:
        values = self.store.values
        recording = values if type(values) is CopyOnWriteDict else None
        applied, self._applied = self._applied, self.node.started().applied
        if recording is not self._recording or (recording is None and applied != self._applied):
            self._record(recording)
        elif self._touched:
            keys = [key for key in list(self._touched) if isinstance(key, str)]  # another thread may be reading
            self._touched.clear()
            self._update_index(keys)
            self._subscribers.publish(keys)

    def _record(self, values: CopyOnWriteDict[str, Any] | None) -> None:
        """Start again with another dict, of which nothing is known."""
        if self._recording is not None:
            self._recording.record_touched(None)
        self._recording, self._touched, self._index, self._unindexed = values, {}, None, []
        if values is not None:
            values.record_touched(self._touched)
        self._subscribers.invalidate()

    # --- prefixes --------------------------------------------------------------------------------

    async def keys(self, prefix: str) -> list[str]:
        """Return the sorted keys that start with ``prefix``, as they are when it returns. Raises if the node stops."""
        pace = Pace()
        while True:
            self.node.running()
            if not self.is_settled:
                await self.wait_settled()
                continue
            self._catch_up()
            if self._recording is None:
                stored: Iterable[object] = self.store.values  # a subclass may have keys of other types
                return sorted(key for key in stored if isinstance(key, str) and key.startswith(prefix))
            if self._index is None:
                self._index = SortedKeys("")
                self._unindexed = [part for part in self._recording.freeze() if part]
            if not self._unindexed:
                return self._index.between(prefix, end_of(prefix))
            self._index_more(pace)
            await pace.pause()

    def _index_more(self, pace: Pace) -> None:
        is_due = False
        while self._unindexed and not is_due:
            for key in self._unindexed.pop():
                is_due = pace.is_due()
                if isinstance(key, str):
                    self._update_index([key])

    def _update_index(self, keys: list[str]) -> None:
        index, values = self._index, self.store.values
        if index is None:
            return
        for key in keys:
            if key not in index:
                if key in values:
                    index.add(key)
            elif key not in values:
                index.remove(key)

    async def read(self, prefix: str) -> dict[str, Any]:
        """Return copies of the values of all keys with ``prefix``, as they were at one moment."""
        keys = await self.keys(prefix)
        if self._recording is not None:
            return await self._copies(keys, partial(frozen_value, self._recording.freeze()))
        # A plain dict cannot be frozen. Comparing is far quicker than copying, so one step corrects earlier copies.
        copies: dict[str, Any] = {}
        if len(keys) > _STEP:
            copies = await self._copies(keys, self.value)
            keys = await self.keys(prefix)
        values, found = self.store.values, {}
        for key in keys:
            if (value := values[key]) is not None:
                found[key] = copy if (copy := copies.get(key)) == value else self.copy(value)
        return found

    async def _copies(self, keys: list[str], value_of: Callable[[str], Any]) -> dict[str, Any]:
        pace = Pace()
        found = {}
        for key in keys:
            if pace.is_due():
                await pace.pause()
            if (value := value_of(key)) is not None:
                found[key] = self.copy(value)
        return found
