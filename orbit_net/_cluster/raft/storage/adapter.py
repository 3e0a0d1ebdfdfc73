"""Checks a user's Raft storage, and adapts one that implements the first version of the ``Storage`` protocol."""

from __future__ import annotations

from dataclasses import replace
from threading import Lock
from typing import TYPE_CHECKING, Final

from orbit_net._base.contracts import Method, completed, implements
from orbit_net._base.deprecation import warn_deprecated
from orbit_net._cluster.raft.core.messages import Snapshot

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._cluster.raft.core.messages import Entry, HardState
    from orbit_net._cluster.raft.storage.memory import Recovered, Storage


_METHODS: Final = (
    Method("load"),
    Method("persist", ("hard_state", "snapshot", "entries")),
    Method("compact", ("snapshot", "first"), is_required=False),
    Method("close", is_required=False),
)


def check_storage(storage: object) -> None:
    """Raise :class:`ConfigurationError` if ``storage`` could not store a Raft log."""
    implements("storage", storage, "a Storage, such as DurableStorage(folder)", _METHODS)


def persist(
    storage: Storage, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]
) -> None:
    """Write to ``storage``. Raises :class:`TypeError` if its method has only returned a coroutine or a generator."""
    write: Callable[..., object] = storage.persist
    completed("persist()", write(hard_state, snapshot, entries))


def adapted(storage: Storage) -> Storage:
    """Return ``storage``, or an adapter for it if it has no ``snapshot`` attribute that holds a :class:`Snapshot`."""
    if isinstance(getattr(storage, "snapshot", None), Snapshot):
        return storage
    warn_deprecated("a Storage without the attribute snapshot", "the current Storage protocol")
    return _Adapter(storage)


class _Adapter:
    """Makes one call at a time, passes snapshot data as bytes, and keeps the last snapshot in memory."""

    def __init__(self, storage: Storage) -> None:
        self.blocking = storage.blocking
        self.snapshot = Snapshot()
        self._storage = storage
        self._lock = Lock()

    def load(self) -> Recovered:
        stored = self._storage.load()
        self.snapshot = stored.snapshot
        return stored

    def persist(self, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        whole = None if snapshot is None else _joined(snapshot)
        with self._lock:
            persist(self._storage, hard_state, whole, entries)
            if whole is not None:
                self.snapshot = whole

    def compact(self, snapshot: Snapshot, first: int) -> None:
        whole = _joined(snapshot)
        with self._lock:
            # A later snapshot from the leader may have been persisted while the pieces were joined.
            if whole.index > self.snapshot.index:
                compact: Callable[..., object] = self._storage.compact
                completed("compact()", compact(whole, first))
                self.snapshot = whole

    def close(self) -> None:
        self._storage.close()

    def __repr__(self) -> str:
        return repr(self._storage)


def _joined(snapshot: Snapshot) -> Snapshot:
    return replace(snapshot, data=b"".join(snapshot.data))  # type: ignore[arg-type]
