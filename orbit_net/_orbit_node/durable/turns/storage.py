"""One activation's cached record, and its loads and commits.

An activation caches its actor's record, so that turns need not read the store. But a new activation cannot trust its
cache yet. A commit of the previous activation, or of a transaction, may still be on its way to the store, and change
the record after it was read.

So a new activation reads the record again for each call, until it has written the record itself. That write changes the
record's version, which makes the store reject any late commit. From then on the cache is *trusted*, and turns run
without a read.

The cache stops being trusted whenever another writer may have changed the record. That happens, for example, when the
outcome of a transaction is unknown.

Calls can share a read, if they all arrived before it started. Suppose that calls 1 and 2 are queued when a read starts,
and call 3 arrives during the read. Calls 1 and 2 use that read. Call 3 needs another, because a commit may have
finished just before call 3 was made.

An activation could instead write the record as soon as it starts, just to make late commits fail. But then even an
actor that is only read would cost a write.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._actors.actor_stats import emit_save
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.state import COMPLETE
from orbit_net._actors.classes.records.archive import archive_of, fitted, state_size, with_archive
from orbit_net._actors.classes.records.document import (
    ARCHIVED,
    Snapshot,
    parse_record,
    read_document,
    state_digest,
)
from orbit_net._actors.classes.schema.guard import cause_of
from orbit_net._actors.state.ids import former_id, id_of, stored_under_former_id
from orbit_net._actors.state.listing import is_tombstone
from orbit_net._actors.state.store import (
    MAX_COMMIT_BYTES,
    MAX_ID,
    MAX_STATE,
    MAX_WRITES,
    CommitFailed,
    Conflict,
    Fenced,
    Write,
)
from orbit_net._base.observe.topics import observed
from orbit_net._orbit_node.durable.turns import overflow
from orbit_net._orbit_node.durable.turns.transaction import NO_RECORD, UNKNOWN, Entry
from orbit_net._transports.streams.failure import refusal
from orbit_net._transports.streams.reply_to import CONFLICT, SAVE_FAILED, SAVE_IN_DOUBT, STALE
from orbit_net.model import Failure

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.records.document import Document
    from orbit_net._actors.classes.records.receipts import Receipt
    from orbit_net._actors.state.store import Record
    from orbit_net._orbit_node.durable.turns.host import Host
    from orbit_net._orbit_node.durable.turns.transaction import Transaction
    from orbit_net.directory import ActorClaim
    from orbit_net.model import AddressableReference, InvocationFailure

_log: Final = logging.getLogger("orbit_net.messaging")

_ABSENT: Final = Snapshot()
_SWEEP_COMMITS: Final = 3
"""The most commits with which a sweep changes one record and its archive."""


class Storage:
    """The record of one activation. An actor without state has an empty one, which is never loaded or written."""

    __slots__ = (
        "_absent_id",
        "_claim",
        "_definition",
        "_fresh",
        "_host",
        "_reference",
        "_trusted_until",
        "actor",
        "broken",
        "loads",
        "snapshot",
        "trusted",
    )

    def __init__(
        self, host: Host, definition: ActorDefinition, reference: AddressableReference, claim: ActorClaim | None
    ) -> None:
        self._host = host
        self._definition = definition
        self._reference = reference
        self._claim = claim
        self.actor = id_of(reference)
        self.snapshot = _ABSENT
        self.trusted = not definition.stateful
        self.broken = False
        """Whether the activation must end: it is superseded, its record is unreadable, or a save has failed."""
        self.loads = 0
        """The number of refreshes started."""
        self._absent_id = ""
        """A former ID of the actor that is known to have no record."""
        self._fresh = 0
        """The refresh that gave the snapshot, or 0 if the record may have changed since."""
        self._trusted_until: int | None = None
        """For a record with receipts of deleted state, the time from which the :mod:`sweeper` may write it."""

    @property
    def may_be_swept(self) -> bool:
        """Whether a trusted snapshot's version can be outdated, whatever the clock of the node that sweeps."""
        return self._trusted_until is not None

    def is_current(self, loads: int) -> bool:
        """Return whether the snapshot serves a call that arrived when :attr:`loads` had this value."""
        if self._trusted_until is not None and self._host.now() >= self._trusted_until:
            self._trusted_until = None
            self.distrust()
        return self.trusted or self._fresh > loads

    def distrust(self) -> None:
        """Record that someone else may write, or may have written, the record."""
        self.trusted, self._fresh = not self._definition.stateful, 0

    async def refresh(self) -> Failure | InvocationFailure | None:
        """Update the snapshot, or return the response for a turn that cannot start."""
        self.loads += 1
        loaded = await self.load()
        if not isinstance(loaded, Snapshot):
            return loaded
        self.snapshot, self._fresh = loaded, self.loads
        return None

    async def load(self) -> Snapshot | Failure | InvocationFailure:
        """Return the stored record without caching it, or the response for a turn that cannot start."""
        reference = self._reference
        if len(self.actor) > MAX_ID:
            return refusal(f"the actor's type and key take {len(self.actor)} bytes in the store; the limit is {MAX_ID}")
        record = await self._read(self.actor)
        if record is None:
            return _ABSENT
        if isinstance(record, Failure):
            return record
        if self._claim is not None and record.fence > self._claim.fence:
            self.broken = True
            reason = f"it was saved with fencing token {record.fence}, and this activation has {self._claim.fence}"
            self._host.log_store_failure("load", reference, reason)
            return Failure(f"the activation of {reference} is superseded: {reason}")
        if record.version == self.snapshot.version:
            return self.snapshot
        try:
            stored = parse_record(record.data)
            if stored["format"] == ARCHIVED:
                if isinstance(archive := await self._read(archive_of(self.actor)), Failure):
                    return archive
                stored = with_archive(stored, archive)
            digest = state_digest(stored) if stored.get("deleted") or self.snapshot.digest else b""
            document = read_document(stored, self._definition)
        except Exception as error:  # noqa: BLE001 - an upgrade step may raise anything
            self.broken = True
            _log.error("the stored state of %s cannot be read", reference, exc_info=True)
            cause = error if isinstance(error, Mismatch) else f"an upgrade step raised {type(error).__name__}"
            return refusal(f"the stored state of {reference} cannot be read, and is left as it is: {cause}")
        if document.state is not None and document.state.unknown:
            try:
                await self._host.schemas.explain(self._host.store, reference.addressable_type, document.state.unknown)
            except Exception as error:  # noqa: BLE001 - the store may be a user's
                return self._unavailable(error)
        return Snapshot(record.version, record.fence, document, digest)

    async def check_former_id(self, called: AddressableReference) -> Failure | InvocationFailure | None:
        """Return the response for a turn that must not start, because its key's :func:`former_id` has a record."""
        former = former_id(called)
        if former is None or former == self._absent_id or not self._definition.stateful:
            return None
        record = await self._read(former)
        if isinstance(record, Failure):
            return record
        if record is not None and not is_tombstone(record):
            return refusal(stored_under_former_id(former))
        self._absent_id = former
        return None

    async def _read(self, name: str) -> Record | Failure | None:
        try:
            return await self._host.store.load(name)
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            return self._unavailable(error)

    def _unavailable(self, error: Exception) -> Failure:
        self._host.log_store_failure("load", self._reference, cause_of(error))
        return Failure(f"failed to load the state of {self._reference}: {cause_of(error)}")

    async def find_evicted(self, key: str) -> Receipt | Failure | InvocationFailure | None:
        """Return the receipt of a key that the record has evicted, or the response for a turn that cannot start."""
        try:
            return await overflow.find(self._host.store, self.actor, key, self._host.now())
        except Mismatch as error:
            return refusal(f"the call may be a repetition, and was not run: {error}")
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            return self._unavailable(error)

    async def keep_evicted(self, receipts: Mapping[str, Receipt]) -> InvocationFailure | None:
        """Store the receipts of the keys that the next save evicts. Return the failure, if any."""
        committed = self.snapshot.document.receipts.keys
        for key, receipt in receipts.items():
            stored = committed.get(key)
            if stored is None or stored.at != receipt.at:
                return refusal(f"nothing was saved: the transaction calls {self._reference} with too many keys")
        try:
            await overflow.keep(self._host.store, self.actor, receipts, self._host.now())
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            cause = error if isinstance(error, Mismatch) else cause_of(error)
            return self._failed(f"the state was not saved: {cause}", SAVE_FAILED)
        return None

    def _write(self, snapshot: Snapshot, document: Document | None) -> Write:
        """Return the write that replaces ``snapshot`` with ``document``; without one, the check that it is current."""
        self._host.schemas.written.add(self._reference.addressable_type)
        # Without leases there are no tokens. Keeping the stored one lets a record move between kinds of cluster.
        fence = snapshot.fence if self._claim is None else self._claim.fence
        data, due = (
            (None, None) if document is None else (document.text(self._definition.version).encode(), document.due)
        )
        return Write(self.actor, snapshot.version, fence, data, due, snapshot.document.due)

    def entry(self, snapshot: Snapshot, document: Document | None, lock: str = "", turns: int = 0) -> Entry:
        """Return this actor's part of another's transaction."""
        if not self._definition.stateful:
            return Entry(self.actor, NO_RECORD, 0, None, None, None, lock, turns)
        actor, version, fence, data, due, previous_due = self._write(snapshot, document)
        return Entry(actor, version, fence, None if data is None else data.decode(), due, previous_due, lock, turns)

    def adopt(self, document: Document, version: int) -> None:
        """Record that the store has committed this activation's write."""
        fence = self.snapshot.fence if self._claim is None else self._claim.fence
        if document.state is not None and document.state.defaults is not COMPLETE:
            document = document._replace(state=document.state._replace(defaults=COMPLETE))
        self.snapshot, self.trusted = Snapshot(version, fence, document), True
        receipts = document.receipts.of_deleted_state() if document.state is None else document.receipts
        self._trusted_until = receipts.expiry if receipts.deleted else None
        if document.reminders:
            self._host.expect_reminder(document.due or 0)
            since = (one.since or 0 for one in document.reminders.values() if one.retry is None or one.failures)
            self._host.note_scheduling(max(since, default=0))

    async def shrink(self, transaction: Transaction) -> None:
        """Take receipts out of the entries that a participant passes on, if they exceed a commit and so a message."""
        entries = transaction.entries
        if sum(len(entry.data or "") for entry in entries.values()) > MAX_COMMIT_BYTES:
            with suppress(Exception):  # the root tries again, and reports the error
                for write in await fitted(self._host.store, [entry.write() for entry in entries.values()]):
                    if write.data is not None:
                        entries[write.actor] = entries[write.actor]._replace(data=write.data.decode())

    async def save(self, document: Document | None, transaction: Transaction | None = None) -> InvocationFailure | None:
        """Commit a new document, if any, together with a transaction's entries. Return the failure, if any."""
        if transaction is None or not transaction.entries:
            if document is None:
                return None
            writes = [self._write(self.snapshot, document)]
            size = len(writes[0].data or b"")
        else:
            entries = transaction.entries.values()
            writes = [entry.write() for entry in entries if entry.actor != self.actor and entry.version != NO_RECORD]
            if self._definition.stateful:
                writes.append(self._write(self.snapshot, document))
            if not writes:
                transaction.committed({})
                return None
            size = sum(len(write.data or b"") for write in writes)
        if len(writes) > MAX_WRITES:
            return refusal(f"nothing was saved: the transaction has {len(writes)} actors; the limit is {MAX_WRITES}")
        if size > MAX_STATE:
            try:
                writes = await self._fitted(writes, size, transaction)
            except Mismatch as error:
                return refusal(f"nothing was saved: {error}")
            except Exception as error:  # noqa: BLE001 - the store may be a user's
                return self._rejected(
                    error if isinstance(error, CommitFailed) else CommitFailed(cause_of(error)), writes, transaction
                )
        return await self._commit(writes, document, transaction)

    async def _fitted(self, writes: list[Write], size: int, transaction: Transaction | None) -> list[Write]:
        """Return large writes in a form that fits a commit. Raises :class:`Mismatch`, and the errors of the store."""
        if (state := sum(state_size(write.data) for write in writes if write.data is not None)) > MAX_STATE:
            raise Mismatch(f"the state and reminders take {state} bytes; the limit is {MAX_STATE}")
        if size > MAX_COMMIT_BYTES:
            if transaction is None:
                writes = await self._archive_receipts(writes[0])
            else:
                writes = await fitted(self._host.store, writes)
            if (size := sum(len(write.data or b"") for write in writes)) > MAX_COMMIT_BYTES:
                raise Mismatch(f"the state with its type tags takes {size} bytes; the limit is {MAX_COMMIT_BYTES}")
        return writes

    async def _archive_receipts(self, write: Write) -> list[Write]:
        """Fit this actor's own write into a commit, even if a sweep has changed its records."""
        for _ in range(_SWEEP_COMMITS):
            try:
                return await fitted(self._host.store, [write])
            except Conflict:
                if (swept := await self._version_after_sweep()) is None:
                    raise
                write = write._replace(version=swept)
        return await fitted(self._host.store, [write])

    def _rejected(self, error: CommitFailed, writes: list[Write], transaction: Transaction | None) -> InvocationFailure:
        """Return the response for writes that were certainly not applied."""
        if not isinstance(error, (Conflict, Fenced)):
            if transaction is not None:
                transaction.outcomes = {}
            # The store does not report which record of a commit it has rejected.
            owners = f" of the transaction ({', '.join(one.actor for one in writes)})" if len(writes) > 1 else ""
            return self._failed(f"the state{owners} was not saved: {error}", SAVE_FAILED)
        if transaction is None:
            return self._failed(f"the state was not saved, because another writer has changed it: {error}", STALE)
        # Any of its actors may be the stale one, so all read their records again.
        self.distrust()
        transaction.outcomes = {write.actor: UNKNOWN for write in writes}
        return refusal(f"the transaction was aborted: {error}", CONFLICT)

    async def _commit(
        self, writes: list[Write], document: Document | None, transaction: Transaction | None
    ) -> InvocationFailure | None:
        """Commit ``writes``, of which this actor's is the last."""
        # Assume the worst first, since the commit may be cancelled.
        trusted, outcome = self.trusted, "unknown"
        self.distrust()
        if transaction is not None:
            transaction.outcomes = {write.actor: UNKNOWN for write in writes}
        started = self._host.timers.now()
        try:
            try:
                versions = await self._host.store.commit(writes)
            except Conflict:
                # A transaction is attempted again anyway.
                if transaction is not None or (swept := await self._version_after_sweep()) is None:
                    raise
                writes = [self._write(self.snapshot, document)._replace(version=swept)]
                if len(writes[0].data or b"") > MAX_COMMIT_BYTES:  # the sweep may have emptied the archive
                    writes = await self._archive_receipts(writes[0])
                versions = await self._host.store.commit(writes)
            if transaction is not None:
                transaction.committed({write.actor: one for write, one in zip(writes, versions, strict=True)})
            version, outcome = versions[len(writes) - 1], "saved"
        except CommitFailed as error:
            outcome = "fenced" if isinstance(error, Fenced) else "conflict" if isinstance(error, Conflict) else "failed"
            return self._rejected(error, writes, transaction)
        except Exception as error:  # noqa: BLE001 - the store may be a user's
            return self._failed(f"the state may or may not have been saved: {cause_of(error)}", SAVE_IN_DOUBT)
        finally:
            if observed.actors is not None:
                emit_save(self._reference, len(writes), self._host.timers.now() - started, outcome)
        if document is None:
            self.trusted = trusted
        else:
            self.adopt(document, version)
        return None

    async def _version_after_sweep(self) -> int | None:
        """Return the record's version if at most a sweep has changed it since the snapshot, and otherwise None."""
        before = self.snapshot.document
        if not self.snapshot.version or (before.state is not None and not before.receipts.deleted):
            return None
        loaded = await self.load()
        if not isinstance(loaded, Snapshot) or loaded.fence != self.snapshot.fence:
            return None
        return loaded.version if loaded.is_swept_form_of(self.snapshot) else None

    def _failed(self, reason: str, platform: str) -> InvocationFailure:
        self.broken = True
        self._host.log_store_failure("save", self._reference, reason)
        return refusal(reason, platform)
