"""The interface between the batching store and a database."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

from orbit_net._actors.state.store import CommitFailed, Conflict, Fenced, Record
from orbit_net._transports.common.unusable import Unusable as Unusable

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Mapping, Sequence

    from orbit_net._actors.state.store import Due, Write
    from orbit_net.errors import StorageError

Commit: TypeAlias = "Sequence[Write]"
Outcome: TypeAlias = "Sequence[int] | StorageError"
"""The versions after one commit, or its error."""

FORMAT: Final = 1
"""The version of the stored layouts. Each store records it."""
PAGE: Final = 96
"""Maximum records per read. Of the greatest size, they still fit a response of 64 MiB."""


class Locked(CommitFailed):
    """Another transaction holds a lock. A commit with this outcome was not applied, and may be sent again."""


class Rejected(CommitFailed):
    """The database has rejected a batch, perhaps for one of its rows or for its size. Nothing was applied."""


class Unconfirmed(Record):
    """A record that the database shows, but that may be less durable than an acknowledged commit."""

    __slots__ = ()


class StoreBackend(Protocol):
    """A database that executes batches. Every call ends within its timeout; failures are :class:`StorageError`."""

    name: str
    """The store's name in errors and logs. It contains no secret."""
    writers: int
    """The number of batches of commits that may be in flight."""

    async def prepare(self) -> None:
        """Create the layout, or check its format. It is repeated until it succeeds, before any other request."""

    async def aclose(self) -> None:
        """Close the connections."""

    async def read(self, actors: Sequence[str]) -> Mapping[str, Record]:
        """Return the records that exist, of at most :data:`PAGE` actors. Some may be :class:`Unconfirmed`."""

    async def read_confirmed(self, actors: Sequence[str]) -> Mapping[str, Record]:
        """Return the records that exist, once they are as durable as an acknowledged commit."""

    async def write(self, commits: Sequence[Commit]) -> Sequence[Outcome]:
        """Apply commits that have no actor in common. :class:`CommitFailed` means that none was applied."""

    async def due(self, until: int, after: Due | None, limit: int) -> Sequence[Due]:
        """Read the reminder index, as ``StateStore.due`` does."""

    async def scan(self, after: str, limit: int) -> Sequence[Record]:
        """Return the next records in the order of their IDs. Some may be :class:`Unconfirmed`."""

    def snapshot(self, after: str = "") -> AsyncGenerator[Sequence[Record]]:
        """Yield all records whose IDs are greater than ``after`` as they are at one moment, in pages."""


def rejection(commit: Commit, stored: Mapping[str, tuple[int, int]]) -> CommitFailed | None:
    """Return why a commit's conditions do not hold, or None. ``stored`` has each record's version and fencing token."""
    conflict = None
    for write in commit:
        version, fence = stored.get(write.actor, (0, 0))
        if fence > write.fence:
            return Fenced(f"{write.actor} was saved with fencing token {fence}, above {write.fence}")
        if version != write.version:
            conflict = Conflict(f"{write.actor} has version {version}, not {write.version}")
    return conflict


def check_format(name: str, found: object) -> None:
    """Raise :class:`Unusable` unless ``found`` is the format that this version reads."""
    if str(found) != str(FORMAT):
        raise Unusable(f"{name} has the format {found!r}, not {FORMAT}: use the version of orbit_net that wrote it")
