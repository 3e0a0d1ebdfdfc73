"""The protocol between durable actors and the store that keeps their records.

A store holds one record per actor and does not interpret it. State, reminders and idempotency keys are all in the
record's ``data``, so they are always saved together.

A record is never removed: an actor that deletes its state writes a small tombstone instead. So a record's version
number never starts over. If a commit is delayed until after a deletion, it fails its version check, and cannot bring
the deleted state back.

What every store does
---------------------

- A commit is atomic, and durable before it is acknowledged. Its size is limited.
- Concurrent saves and loads are sent in batches, but each succeeds or fails on its own.
- If the store rejects a transaction's commit because of one actor's record, it does not report which record. So the
  caller's error lists all actors of that transaction.
- If the store rejects a save that a reminder has caused, there is no caller, so the error is only logged.
- A store in a newer format is rejected and left unchanged.

A request to the store ends within ``state.timeout``. That time starts when the request is sent. Before that, the
request may wait behind other requests for up to about another ``state.timeout``.

After a failed save, the node knows that nothing was saved in these cases:

- SQLite and PostgreSQL: the failure or timeout came before ``COMMIT`` was sent, the database rejected a row, or
  SQLite's disk is full.
- The key space and etcd: there was no connection, or the request was rejected. If the store is full, the node must also
  find the record unchanged, because etcd applies the request that fills it, and still reports an error.

Otherwise the outcome is unknown. With the key space and etcd, resending the request may succeed or show that it was
applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple, Protocol

from orbit_net._base.contracts import Method, implements
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_WRITES: Final = 32
"""Maximum actors in one commit. At three operations each, it fits etcd's default of 128 per transaction."""
MAX_COMMIT_BYTES: Final = 576 * 1_024
"""Maximum total ``data`` of one commit. With the IDs and in base64, it fits the key space's Raft command of 1 MiB."""
MAX_STATE: Final = 512 * 1_024
"""Maximum bytes of the state and reminders in one commit. The store's limit leaves room for the rest of the records."""
SCHEMAS: Final = "#schema/"
"""The start of the ID of each record with the schemas of a type."""
MAX_ID: Final = 2_048
"""Maximum length of an actor ID, which consists of printable ASCII without spaces."""


def is_actor(name: str) -> bool:
    """Return whether a record's ID is that of an actor. Those of the runtime's own records start with ``#``."""
    return not name.startswith("#")


class Record(NamedTuple):
    """The stored record of one actor.

    Attributes:
        actor: The actor's ID, such as ``Wallet/ann``. IDs are ordered bytewise.
        version: A positive 64-bit number, chosen by the store, that grows with each write of this record.
        fence: The fencing token of the last write, from 0 to 2**63 - 1.
        data: A JSON document in UTF-8, to be returned byte for byte.
        due: The time of the earliest reminder, in milliseconds since the epoch (0 to 2**63 - 1); None without one.
    """

    actor: str
    version: int
    fence: int
    data: bytes
    due: int | None = None


class Write(NamedTuple):
    """One actor's part of a commit: a condition, and optionally a new record.

    Attributes:
        actor: The actor's ID.
        version: The version that the stored record must have; 0 if there must be no record.
        fence: The writer's fencing token. The stored one must not be greater. It is stored with ``data``.
        data: The new data. None only checks the condition and leaves the whole record as it is.
        due: The new record's ``due``.
        previous_due: The ``due`` of the record at ``version``, so that a store can remove its index entry unread.
    """

    actor: str
    version: int
    fence: int
    data: bytes | None
    due: int | None = None
    previous_due: int | None = None


class Due(NamedTuple):
    """An entry of the reminder index. Entries are ordered as tuples."""

    due: int
    actor: str


class CommitFailed(StorageError):
    """The commit was not applied, and never will be."""


class Conflict(CommitFailed):
    """The commit was rejected, because a record does not have the expected version."""


class Fenced(CommitFailed):
    """The commit was rejected, because a record has a greater fencing token. It takes precedence over a conflict."""


class CommitUnknown(StorageError):
    """The commit may have been applied, or may still be applied later, as a whole and subject to its conditions."""


def check_store(store: object) -> None:
    """Raise :class:`ConfigurationError` unless an argument can work as a :class:`StateStore`."""
    methods = (
        Method("load", ("actor",), is_plain=False, is_required=False),
        Method("commit", ("writes",), is_plain=False, is_required=False),
    )
    implements("store", store, "a StateStore object", methods)


class StateStore(Protocol):
    """A linearizable store of actor records, shared by all nodes of a cluster.

    Its owner opens and closes it. Many tasks call it concurrently. Every call ends within the store's own timeout, and
    may be cancelled; a cancelled commit has an unknown outcome. Failed reads raise :class:`StorageError`.
    """

    async def load(self, actor: str) -> Record | None:
        """Return an actor's record, with every commit that was acknowledged before; None if it never had one.

        The record is as durable as an acknowledged commit, even if the commit that wrote it had an unknown outcome.
        """

    async def commit(self, writes: Sequence[Write]) -> Sequence[int]:
        """Check all conditions and apply all writes, atomically and durably; return each record's version afterwards.

        ``writes`` has 1 to :data:`MAX_WRITES` distinct actors, and at most :data:`MAX_COMMIT_BYTES` of data. All may be
        mere checks. A check of a missing record must be serializable too, against a concurrent creation. Concurrent
        commits may share a batch, but each succeeds or is rejected by itself, and they may name the same actor.

        A store must not report a rejection after resending a commit whose first attempt may have been applied.

        Raises:
            Fenced: A stored fencing token is greater than its write's.
            Conflict: A stored version differs from its write's.
            CommitFailed: It was certainly not applied for another reason, such as no connection or a full disk.
            CommitUnknown: The outcome is unknown. The runtime treats any other exception likewise.
        """

    async def due(self, until: int, *, after: Due | None = None, limit: int) -> Sequence[Due]:
        """Return, in order, the first ``limit`` index entries with ``due <= until`` that are greater than ``after``.

        The cost must not depend on the number of later entries. Fewer than ``limit`` means that there are no more.
        """

    async def scan(self, *, after: str = "", limit: int) -> Sequence[Record]:
        """Return, in order, at most ``limit`` records whose IDs are greater than ``after``; none only at the end.

        Successive pages need not be one snapshot. To copy a record, commit its ``fence``, ``data`` and ``due``.
        """
