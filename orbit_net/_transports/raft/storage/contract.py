"""Checks that a Raft storage keeps the contract of the ``Storage`` protocol."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.contracts import Method, completed, implements
from orbit_net._transports.raft.core.messages import Snapshot
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from pathlib import Path

    from orbit_net._transports.raft.core.messages import Entry, HardState
    from orbit_net._transports.raft.core.outcome_history import OutcomeRecord
    from orbit_net._transports.raft.core.outcomes import Conflict
    from orbit_net._transports.raft.storage.memory import Storage


_METHODS: Final = (
    Method("load"),
    Method("persist", ("hard_state", "snapshot", "entries")),
    Method("compact", ("snapshot", "first"), is_required=False),
    Method("close", is_required=False),
)


def check_storage(storage: object) -> None:
    """Raise :class:`ConfigurationError` if ``storage`` could not store a Raft log."""
    implements("storage", storage, "a Storage, such as DurableStorage(folder)", _METHODS)
    if not isinstance(getattr(storage, "snapshot", None), Snapshot):
        raise ConfigurationError(
            f"{type(storage).__name__} is not a Storage: its attribute snapshot must be the latest stored Snapshot, "
            "and Snapshot() until there is one"
        )


def persist(
    storage: Storage, hard_state: HardState | None, snapshot: Snapshot | None, entries: Sequence[Entry]
) -> None:
    """Write to ``storage``. Raises :class:`TypeError` if its method has only returned a coroutine or a generator."""
    write: Callable[..., object] = storage.persist
    completed("persist()", write(hard_state, snapshot, entries))


def directory_of(storage: object) -> Path | None:
    """Return the folder for the temporary files of a node with ``storage``, or None for that of the system."""
    return getattr(storage, "directory", None)


def conflict_of(storage: Storage) -> Conflict | None:
    """Return the last conflict that a loaded storage has recorded. Blocks, and raises :class:`StorageError`."""
    read: Callable[[], Conflict | None] = getattr(storage, "_read_conflict", lambda: None)
    return read()


def outcomes_of(storage: Storage) -> OutcomeRecord | None:
    """Return the outcomes that a loaded storage has recorded. Blocks, and raises :class:`StorageError`."""
    read: Callable[[], OutcomeRecord | None] = getattr(storage, "_read_outcomes", lambda: None)
    return read()


def outcome_writer(storage: Storage) -> Callable[[OutcomeRecord], None] | None:
    """Return the method by which ``storage`` records outcomes, unless it is a program's own."""
    return getattr(storage, "_write_outcomes", None)
