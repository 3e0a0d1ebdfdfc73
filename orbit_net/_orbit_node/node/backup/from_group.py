"""Converts the backup of a Raft group into the records of an ``OrbitNode``'s state store. Blocking.

A row of an actor is already its record, but without receipts: the group has those in one table. They are sorted by
actor in a temporary file, so only one actor's keys are in memory at a time.

The result depends only on the file. Each node is restored separately, and compares it with the shared store.
"""

from __future__ import annotations

from itertools import count, groupby
from typing import TYPE_CHECKING, Final

from orbit_net._actors.classes.records.clock_mark import mark_record
from orbit_net._actors.classes.records.document import Document
from orbit_net._actors.classes.records.receipts import Receipts, Table
from orbit_net._actors.replicated.keys import read_key_name, record_receipt
from orbit_net._actors.replicated.rows import CLOCK, RECORD
from orbit_net._actors.replicated.store import record_in
from orbit_net._actors.state.store import MAX_COMMIT_BYTES, MAX_STATE, Record
from orbit_net._base.strict_json import read_own_json, write_json
from orbit_net._operations.backup.embedded import GroupParts
from orbit_net._orbit_node.durable.turns.overflow import new_buckets
from orbit_net._orbit_node.node.backup.content import Backup
from orbit_net._orbit_node.node.backup.record_file import record_file
from orbit_net._orbit_node.node.backup.unmovable import check_only_actors
from orbit_net._transports.common.idempotency import ACTOR_KEYS
from orbit_net._transports.group.clock import LAG_ROW, lag_in
from orbit_net._transports.group.receipts import Receipt as GroupReceipt
from orbit_net._transports.transactions.replicated.rows import STATE, type_of_state

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping

    from orbit_net._actors.classes.records.receipts import Receipt
    from orbit_net._orbit_node.node.backup.record_file import RecordFile
    from orbit_net.proto.orbit.node import StatePart

_OWN_KEYS: Final = (MAX_COMMIT_BYTES - MAX_STATE) // 2
"""Bytes of keys in an actor's own record. They fit a commit beside any state, and the next save drops no result."""
_AROUND_NOTE: Final = 3
"""Bytes of the quotes and the comma of a receipt's note."""


def from_group(checksum: bytes, parts: Iterable[StatePart], records: RecordFile) -> Backup:
    """Return the backup of ``OrbitNode`` instances for the parts of a group's. Its actors are added to ``records``.

    Raises :class:`ConfigurationError` if the group has more than actors, and :class:`DecodeError`.
    """
    with record_file() as keys:
        content = _Content(records, keys)
        content.read(parts)
        for actor, receipts in content.receipts():
            records.extend(_with_keys(actor, records.get(actor), receipts))
    return Backup(checksum, actors=records, unsharded=True)


class _Content:
    """Sorts a group's rows into ``records``, and the receipts of its actors into ``keys``."""

    def __init__(self, records: RecordFile, keys: RecordFile) -> None:
        self._records = records
        self._keys = keys
        self._numbers = count()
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
        self._keys.extend([Record(f"{actor} {next(self._numbers)}", 0, 0, data)])

    def receipts(self) -> Iterator[tuple[str, dict[str, Receipt]]]:
        """Yield each actor that has keys, with their receipts."""
        for actor, stored in groupby(self._keys, key=lambda record: record.actor.partition(" ")[0]):
            items = (read_own_json(record.data.decode()) for record in stored)
            yield actor, {key: record_receipt(GroupReceipt(*fields), self._lag) for key, *fields in items}


def _with_keys(actor: str, record: Record | None, receipts: Mapping[str, Receipt]) -> list[Record]:
    """Return an actor's record with its newest keys, and the buckets with the others."""
    older = sorted(receipts, key=lambda key: (receipts[key].at, key))
    newest: list[str] = []
    size = 0
    while older:
        receipt = receipts[older[-1]]
        size += Table.of({older[-1]: receipt}).size + len(receipt.note) + _AROUND_NOTE
        if newest and size > _OWN_KEYS:  # a table without entries is not written, and would lose ``forgotten``
            break
        newest.append(older.pop())
    table = Table.of({key: receipts[key] for key in reversed(newest)})
    if older:  # the node looks into the buckets only while this time is recent
        table = table._replace(forgotten=receipts[older[-1]].at)
    own = Receipts(keys=table)
    if record is None:  # a group has no row for an actor that was deleted, or only read
        record = Record(actor, 0, 0, Document().text(1).encode())
        own = own.of_deleted_state()
    data = record.data.removesuffix(b"}") + own.fields().encode() + b"}"
    return [record._replace(data=data), *new_buckets(actor, {key: receipts[key] for key in older})]
