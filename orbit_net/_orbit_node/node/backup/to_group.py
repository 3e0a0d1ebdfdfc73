"""Converts the backup of ``OrbitNode`` instances into the first snapshot of a Raft group. Blocking.

The snapshot depends only on the file, so that voters which are restored separately have the same bytes. It therefore
keeps expired keys too, which the group ignores and evicts. It is complete before a node's folder is touched.
"""

from __future__ import annotations

import re
from contextlib import ExitStack, contextmanager
from functools import partial
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.archive import ARCHIVES, archive_of, with_archive
from orbit_net._actors.classes.records.clock_mark import MARK
from orbit_net._actors.classes.records.document import ARCHIVED, Document, expecting_document, parse_record
from orbit_net._actors.classes.records.receipts import FIELDS, receipts_in
from orbit_net._actors.classes.records.reminders import read_reminders
from orbit_net._actors.replicated.keys import group_receipt, key_name
from orbit_net._actors.replicated.rows import CLOCK, RECORD, due_row
from orbit_net._actors.state.store import SCHEMAS, is_actor
from orbit_net._base.strict_json import write_unicode_json
from orbit_net._operations.backup.embedded import MovedActors
from orbit_net._orbit_node.durable.background.sweeper import PROGRESS
from orbit_net._orbit_node.durable.turns.overflow import BUCKETS, buckets_of, read_bucket
from orbit_net._orbit_node.node.backup.actor_records import from_keyspace
from orbit_net._orbit_node.node.backup.content import collect_backup
from orbit_net._orbit_node.node.backup.record_file import PairFile, record_file, temporary_file_failed
from orbit_net._orbit_node.node.backup.unmovable import check_only_actors
from orbit_net._orbit_node.stores.etcd import StateKeys
from orbit_net._orbit_node.stores.identity import IDENTITY
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import frames_of, read_section, section_with
from orbit_net.errors import ConfigurationError, DecodeError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping
    from pathlib import Path

    from orbit_net._actors.classes.records.receipts import Receipt
    from orbit_net._actors.state.store import Record
    from orbit_net._operations.backup.file import BackupFile
    from orbit_net._orbit_node.node.backup.content import Backup
    from orbit_net._orbit_node.node.backup.record_file import RecordFile
    from orbit_net._transports.group.receipts import Receipt as GroupReceipt
    from orbit_net.proto.mvccpb import KeyValue

_STORE_KEY: Final = re.compile(rb"(.*?)/([^/:]+):state/(?:format|written|actors/.+|due/.+)")
"""A key of a state store, with its prefix and its namespace. The command has no configuration that names those."""
_LEASED_KEY: Final = re.compile(rb".*/[^/]+/(?:nodes/[^/]+|actors/.+)")
_FENCE_KEY: Final = re.compile(rb".*/[^/]+/fence")
_PIECE: Final = 131_072
"""Bytes of records that are converted together, and of a piece of the snapshot."""


@contextmanager
def to_group(path: Path, file: BackupFile) -> Iterator[MovedActors]:
    """Give an open backup's actors. Raises :class:`ConfigurationError` if it has more, and :class:`DecodeError`."""
    with ExitStack() as stack:
        with record_file() as records:
            with record_file() as bulk:
                _read(path, file, records, PairFile(bulk))
            table = _Table(records)
            try:
                snapshot = stack.enter_context(TemporaryFile())
                snapshot.writelines(section_with(table.frames(), has_machine=False))
                snapshot.seek(0)
            except OSError as error:
                raise temporary_file_failed(error) from error
        summary = {"actors": table.actors, "idempotency_keys": table.keys}
        yield MovedActors(file.checksum, iter(partial(snapshot.read, _PIECE), b""), table.schema_rows, summary)


def _read(path: Path, file: BackupFile, records: RecordFile, bulk: PairFile) -> None:
    """Add the records of a backup to ``records``, and refuse what cannot move."""
    backup = collect_backup(path, file, records, bulk)
    system = backup.system
    machine = None
    if backup.snapshot:
        system, machine = drain(read_section(backup.snapshot))
    check_only_actors(
        "a Raft group",
        participants={actor.addressable_type for section in backup.sections for actor in section.states},
        has_machine=any(machine or ()),
        other_keys=len(system.receipts.by_name),
        pairs=[pair.key.decode(errors="backslashreplace") for pair in backup.pairs() if not _is_of_the_nodes(pair)],
    )
    if backup.actors is None:
        records.extend(_in_keyspace(backup))


def _is_of_the_nodes(pair: KeyValue) -> bool:
    """Return whether a key belongs to a state store, or to the directory, which a group does not need."""
    if pair.lease:
        return _LEASED_KEY.fullmatch(pair.key) is not None
    if _FENCE_KEY.fullmatch(pair.key) and pair.value.isdigit():
        return True
    return _STORE_KEY.fullmatch(pair.key) is not None


def _in_keyspace(backup: Backup) -> Iterable[Record]:
    stores = {found.groups() for pair in backup.pairs() if (found := _STORE_KEY.fullmatch(pair.key))}
    if len(stores) > 1:
        names = ", ".join(sorted(b"/".join(store).decode(errors="backslashreplace") for store in stores))
        raise ConfigurationError(f"cannot restore the backup into a Raft group: it has several state stores ({names})")
    if not stores:
        return []
    prefix, namespace = stores.pop()
    return from_keyspace(backup, StateKeys(prefix.decode(), unquote(namespace)))


class _Table:
    """Turns ``records`` into the rows and the receipts of a group, and counts its actors and their keys."""

    def __init__(self, records: RecordFile) -> None:
        self.actors = 0
        self.keys = 0
        self.schema_rows: list[str] = []
        self._records = records
        self._rows: dict[str, str] = {}
        self._receipts: dict[str, GroupReceipt] = {}
        self._latest_since = 0

    def frames(self) -> Iterator[bytes]:
        """Yield the frames of the snapshot. Raises :class:`DecodeError`."""
        size = 0
        for added in self._add_all():
            size += added
            if size >= _PIECE:
                yield from frames_of(self._rows, self._receipts)
                self._rows.clear()
                self._receipts.clear()
                size = 0
        if self._latest_since:
            self._rows[CLOCK] = str(self._latest_since)
        yield from frames_of(self._rows, self._receipts)

    def _add_all(self) -> Iterator[int]:
        """Add the rows and the receipts one by one, and yield the approximate size of each."""
        for record in self._records:
            try:
                with expecting_document():
                    yield from self._add(record)
            except Mismatch as error:
                raise DecodeError(
                    f"cannot restore the backup into a Raft group: the record {record.actor} cannot be read: {error}. "
                    "Nothing was changed. Repair it on an OrbitNode with 'orbit-net state', and take a new backup"
                ) from None

    def _add(self, record: Record) -> Iterator[int]:
        name = record.actor
        if is_actor(name):
            stored = parse_record(record.data)
            if stored["format"] == ARCHIVED:
                stored = with_archive(stored, self._records.get(archive_of(name)))
            yield from self._add_keys(name, stored)
            yield self._add_actor(name, stored)
        elif name.startswith(SCHEMAS):
            self._rows[RECORD + name] = record.data.decode()
            self.schema_rows.append(RECORD + name)
            yield len(record.data)
        # Archives and buckets are read with their actors. The other three serve only their store.
        elif not (name.startswith((ARCHIVES, BUCKETS)) or name in (IDENTITY, MARK, PROGRESS)):
            raise Mismatch("this release does not know its kind")

    def _add_keys(self, actor: str, stored: Mapping[str, Any]) -> Iterator[int]:
        for key, receipt in self._keys_of(actor, stored):
            name = key_name(actor, key)
            converted = group_receipt(name, receipt)
            self._receipts[name] = converted
            self.keys += 1
            yield len(name) + len(converted.fingerprint) + len(converted.result)

    def _add_actor(self, actor: str, stored: dict[str, Any]) -> int:
        reminders = read_reminders(stored)
        if stored["state"] is None and not reminders:  # a group keeps no tombstone
            return 0
        self.actors += 1
        text = write_unicode_json({name: stored[name] for name in stored if name not in FIELDS})
        self._rows[RECORD + actor] = text
        due = Document(reminders=reminders).due
        if due is not None:
            since = max(reminder.since or 0 for reminder in reminders.values())
            self._rows[due_row(due, actor)] = str(since)
            self._latest_since = max(self._latest_since, since)
        return len(actor) + len(text)

    def _keys_of(self, actor: str, stored: Mapping[str, Any]) -> Iterator[tuple[str, Receipt]]:
        """Yield each key of an actor once, with its latest receipt."""
        if "keys" not in stored:  # a record loses this table only once all keys have expired
            return
        own = receipts_in("keys", stored["keys"])
        for key, receipt in _evicted(self._records.starting_with(buckets_of(actor))):
            if key not in own:
                yield key, receipt
        yield from own.items()


def _evicted(buckets: Iterable[Record]) -> Iterator[tuple[str, Receipt]]:
    """Yield each key of an actor's buckets, which are in the order of their IDs, with its latest receipt.

    A key that was used again after it had expired may be in several buckets. They all lie on one path of the trie.
    """
    path: dict[str, dict[str, Receipt]] = {}
    for bucket in buckets:
        for name in [name for name in path if not bucket.actor.startswith(name)]:
            yield from path.pop(name).items()
        receipts = read_bucket(bucket)
        for above in path.values():
            for key in above.keys() & receipts.keys():
                above[key] = max(above[key], receipts.pop(key), key=lambda receipt: receipt.at)
        path[bucket.actor] = receipts
    for receipts in path.values():
        yield from receipts.items()
