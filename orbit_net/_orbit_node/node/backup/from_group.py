"""Converts the backup of a Raft group into the records of an ``OrbitNode``'s state store. Blocking.

A row of an actor is already its record, but without receipts: the group has those in one table. They are sorted by
actor and age in a temporary file. The newest go into the actor's record, and the others are sorted again for buckets.

The result depends only on the file. Each node is restored separately, and compares it with the shared store.
"""

from __future__ import annotations

from itertools import chain, groupby, islice
from typing import TYPE_CHECKING, Final, NamedTuple

from orbit_net._actors.classes.records.clock_mark import mark_record
from orbit_net._actors.classes.records.document import Document
from orbit_net._actors.classes.records.receipts import Receipt, Receipts, Table
from orbit_net._actors.replicated.keys import read_key_name, record_receipt
from orbit_net._actors.replicated.rows import CLOCK, RECORD
from orbit_net._actors.replicated.store import record_in
from orbit_net._actors.state.store import MAX_COMMIT_BYTES, MAX_STATE, Record, is_actor
from orbit_net._base.strict_json import read_own_json, write_json
from orbit_net._operations.backup.embedded import GroupParts
from orbit_net._orbit_node.durable.turns.overflow import new_buckets, path_of, read_bucket
from orbit_net._orbit_node.node.backup.content import Backup
from orbit_net._orbit_node.node.backup.record_file import record_file
from orbit_net._orbit_node.node.backup.unmovable import check_only_actors
from orbit_net._transports.common.idempotency import ACTOR_KEYS
from orbit_net._transports.group.clock import LAG_ROW, lag_in
from orbit_net._transports.group.receipts import Receipt as GroupReceipt
from orbit_net._transports.transactions.replicated.rows import STATE, type_of_state

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from orbit_net._orbit_node.node.backup.record_file import RecordFile
    from orbit_net.proto.orbit.node import StatePart

_OWN_KEYS: Final = (MAX_COMMIT_BYTES - MAX_STATE) // 2
"""Bytes of keys in an actor's own record. They fit a commit beside any state, and the next save drops no result."""
_AROUND_NOTE: Final = 3
"""Bytes of the quotes and the comma of a receipt's note."""
_CHUNK: Final = 500
"""Keys that are sorted into buckets together."""
_END_OF_TIME: Final = 10**18


class Converted(NamedTuple):
    """A group's backup as one of ``OrbitNode`` instances. ``summary`` counts what the group had."""

    backup: Backup
    summary: Mapping[str, int]


def from_group(checksum: bytes, parts: Iterable[StatePart], records: RecordFile) -> Converted:
    """Return the backup of ``OrbitNode`` instances for the parts of a group's. Its actors are added to ``records``.

    Raises :class:`ConfigurationError` if the group has more than actors, and :class:`DecodeError`.
    """
    with record_file() as keys, record_file() as older:
        content = _Content(records, keys)
        content.read(parts)
        for actor, receipts in content.receipts():
            records.extend(_with_keys(actor, records.get(actor), receipts, older))
    summary = {"actors": content.actors, "idempotency_keys": content.keys}
    return Converted(Backup(checksum, actors=records, unsharded=True), summary)


class _Content:
    """Sorts a group's rows into ``records``, and the receipts of its actors into ``keys``."""

    def __init__(self, records: RecordFile, keys: RecordFile) -> None:
        self.actors = 0
        self.keys = 0
        self._records = records
        self._keys = keys
        self._lag = 0
        self._participants: set[str] = set()
        self._other_keys = 0

    def read(self, parts: Iterable[StatePart]) -> None:
        """Read all parts, and refuse what cannot move."""
        group = GroupParts(parts)
        group.read(self._add_rows, self._add_receipt)
        for _, hosted in group.sections.values():
            self._participants.update(actor.addressable_type for actor in hosted.states)
        check_only_actors(
            "an OrbitNode",
            participants=self._participants,
            has_machine=group.has_machine_data,
            other_keys=self._other_keys,
        )

    def _add_rows(self, rows: Iterable[tuple[str, str]]) -> None:
        """Keep the records. A store builds its own index of reminders, and the other rows serve only this group."""
        found = []
        for row, text in rows:
            if row.startswith(RECORD):
                found.append(record_in(row, text))
                self.actors += is_actor(row.removeprefix(RECORD))
            elif row == CLOCK:
                found.append(mark_record(int(text)))
            elif row == LAG_ROW:
                self._lag = lag_in(text)
            elif row.startswith(STATE):
                self._participants.add(type_of_state(row))
        self._records.extend(filter(None, found))

    def _add_receipt(self, name: str, fingerprint: str, expires: float, index: int, result: str) -> None:
        if not name.startswith(ACTOR_KEYS):
            self._other_keys += 1
            return
        actor, key = read_key_name(name)
        data = write_json([key, fingerprint, expires, index, result], may_be_deep=False).encode()
        # The space sorts before each character of an ID, so an actor's keys are adjacent.
        age = _END_OF_TIME - int(expires)
        self._keys.extend([Record(f"{actor} {age:019} {self.keys}", 0, 0, data)])
        self.keys += 1

    def receipts(self) -> Iterator[tuple[str, Iterator[tuple[str, Receipt]]]]:
        """Yield each actor that has keys, with those and their receipts, the newest first."""
        for actor, stored in groupby(self._keys, key=lambda record: record.actor.partition(" ")[0]):
            items = (read_own_json(record.data.decode()) for record in stored)
            yield actor, ((key, record_receipt(GroupReceipt(*fields), self._lag)) for key, *fields in items)


def _with_keys(
    actor: str, record: Record | None, receipts: Iterator[tuple[str, Receipt]], older: RecordFile
) -> Iterator[Record]:
    """Yield an actor's record with its newest keys, and the buckets with the others, which ``older`` sorts."""
    newest: dict[str, Receipt] = {}
    forgotten = 0
    size = 0
    for key, receipt in receipts:
        size += Table.of({key: receipt}).size + len(receipt.note) + _AROUND_NOTE
        if newest and size > _OWN_KEYS:  # a table without entries is not written, and would lose ``forgotten``
            forgotten = receipt.at  # the node looks into the buckets only while this time is recent
            yield from _buckets(actor, _by_hash(actor, chain([(key, receipt)], receipts), older))
            break
        newest[key] = receipt
    own = Receipts(keys=Table.of(dict(reversed(newest.items())))._replace(forgotten=forgotten))
    if record is None:  # a group has no row for an actor that was deleted, or only read
        record = Record(actor, 0, 0, Document().text(1).encode())
        own = own.of_deleted_state()
    yield record._replace(data=record.data.removesuffix(b"}") + own.fields().encode() + b"}")


def _by_hash(actor: str, receipts: Iterable[tuple[str, Receipt]], file: RecordFile) -> Iterator[tuple[str, Receipt]]:
    """Yield an actor's keys in the order of their paths in the trie of buckets."""
    for key, receipt in receipts:
        data = write_json([key, *receipt], may_be_deep=False).encode()
        file.extend([Record(f"{actor} {path_of(key)}", 0, 0, data)])
    for record in file.starting_with(f"{actor} "):
        key, *fields = read_own_json(record.data.decode())
        yield key, Receipt(*fields)


def _buckets(actor: str, receipts: Iterator[tuple[str, Receipt]]) -> Iterator[Record]:
    """Yield the buckets for the result of :func:`_by_hash`. One that is repeated replaces its earlier form.

    Further keys can meet only the buckets on the path to the last one, so only those are built again.
    """
    on_path: dict[str, Receipt] = {}
    while chunk := dict(islice(receipts, _CHUNK)):
        buckets = list(new_buckets(actor, on_path | chunk))
        yield from buckets
        on_path = {}
        for bucket in buckets:
            if buckets[-1].actor.startswith(bucket.actor):
                on_path |= read_bucket(bucket)
