"""The iterator of ``ReplicatedKeyValue.watch``.

A watch follows the state, and needs no history. It keeps the value that it last yielded for each key, and the keys that
may have changed since. It reads a key's value only when it is about to yield it.

It is a class and not a generator function, which would end at the first cancelled wait and would have to be closed.
"""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol

import anyio

from orbit_net._base.aio.tasks import Signal
from orbit_net._transports.raft.key_value.json_values import is_same_json
from orbit_net._transports.raft.key_value.view import Pace
from orbit_net.errors import NotLeader, OutcomeUnknown, ProposalDropped

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from weakref import WeakSet

    from orbit_net._transports.raft.key_value.subscribers import Subscriber
    from orbit_net._transports.raft.node import RaftNode

TRANSIENT: Final = (NotLeader, OutcomeUnknown, ProposalDropped)
"""The errors of a running node that has no majority at present."""
_SPARE_KEYS: Final = 1_000
"""Changed keys that a watch keeps beyond the number that it has yielded. With more, it compares all keys instead, so
keys that come and go cost a slow reader no memory."""


async def pause_or_raise(node: RaftNode, error: Exception) -> None:
    """Wait before a retry after one of :data:`TRANSIENT`. Raise if the node has stopped, or cannot use the leader."""
    node.running()
    if isinstance(error, NotLeader) and not node.config.forward:
        raise error
    await anyio.sleep(node.config.heartbeat_interval)


class View(Protocol):
    """The keys and values of one node, as :class:`~.view.StoreView` describes them."""

    node: RaftNode
    changes_in_place: bool
    copy: Callable[[Any], Any]

    @property
    def is_settled(self) -> bool:
        """Whether the values may be read."""

    async def wait_settled(self) -> None:
        """Wait for that."""

    def value(self, key: str) -> Any:
        """Return a key's value, or None."""

    async def keys(self, prefix: str) -> list[str]:
        """Return the sorted keys that start with ``prefix``."""

    def subscribe(self, subscriber: Subscriber, key: str, *, is_prefix: bool) -> WeakSet[Subscriber]:
        """Add a subscriber, and return its group."""


class Watch(AsyncGenerator[tuple[str, Any], None]):
    """The values of ``key``, or of all keys with that prefix.

    Unless it ``confirms`` with a read index first, it starts with this node's values, which may be outdated.
    """

    def __init__(self, view: View, key: str, *, is_prefix: bool, confirms: bool = True) -> None:
        self._view = view
        self._key = key
        self._is_prefix = is_prefix
        self._must_confirm = confirms
        self._group: WeakSet[Subscriber] | None = None
        self._yielded: dict[str, Any] = {}
        self._due: deque[str] = deque()
        """The keys to compare next. Later changes wait in ``_touched``, so that a busy key delays no other."""
        self._touched: dict[str, None] = {}
        self._is_stale = True
        self._is_closed = False
        self._changed = Signal()

    def touch(self, keys: Mapping[str, None]) -> None:
        """Record that these keys may have changed."""
        if not self._is_stale:
            self._touched.update(keys)
            if len(self._touched) > len(self._yielded) + _SPARE_KEYS:
                self.invalidate()
        self._changed.set()

    def invalidate(self) -> None:
        """Record that any key may have changed, or that the node has stopped."""
        self._is_stale, self._touched = True, {}
        self._changed.set()

    async def asend(self, value: None, /) -> tuple[str, Any]:
        """Return the next change. No await follows its removal, so a cancellation loses none."""
        pace = Pace()
        await pace.pause()
        change = await self.next_change(pace, waits=True)
        assert change is not None
        return change

    async def next_change(self, pace: Pace, *, waits: bool) -> tuple[str, Any] | None:
        """Return the next change. Unless it ``waits``, return None after the keys that were queued together."""
        while not self._is_closed:
            self._view.node.running()
            if self._must_confirm:
                await self._confirm()
            elif not self._view.is_settled:
                await self._view.wait_settled()
            elif self._group is None:
                self._group = self._view.subscribe(self, self._key, is_prefix=self._is_prefix)
            elif self._due:
                if (change := self._change_of(self._due.popleft())) is not None:
                    return change
                if pace.is_due():
                    await pace.pause()
            elif self._is_stale:
                await self._queue_all()
            elif not waits:
                return None
            elif self._touched:
                self._due, self._touched = deque(self._touched), {}
            else:
                await self._changed.wait()
                if pace.is_due():  # one command may wake thousands of watches
                    await pace.pause()
        raise StopAsyncIteration

    async def _confirm(self) -> None:
        try:
            await self._view.node.read_index()
        except TRANSIENT as error:
            await pause_or_raise(self._view.node, error)
        else:
            self._must_confirm = False

    async def _queue_all(self) -> None:
        keys = await self._view.keys(self._key) if self._is_prefix else [self._key]
        self._due = deque(self._yielded)
        self._due.extend(key for key in keys if key not in self._yielded)
        self._is_stale = False

    def _change_of(self, key: str) -> tuple[str, Any] | None:
        value, last = self._view.value(key), self._yielded.get(key)
        if value is last or is_same_json(value, last):
            return None
        if value is None:
            del self._yielded[key]
        else:
            self._yielded[key] = self._view.copy(value) if self._view.changes_in_place else value
        return key, self._view.copy(value)

    async def athrow(self, error: Any, /, *_: Any) -> NoReturn:
        """End the watch, and raise ``error``. ``aclose()`` calls this."""
        if self._group is not None:
            self._group.discard(self)
        self._is_closed, self._group, self._yielded, self._due = True, None, {}, deque()
        self.invalidate()
        raise error

    def __repr__(self) -> str:
        return f"<Watch of {'the prefix' if self._is_prefix else 'the key'} {self._key!r}>"
