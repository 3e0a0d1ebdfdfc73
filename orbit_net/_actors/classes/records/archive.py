"""Keeps receipts out of a commit that would be too large with them.

An actor's record holds all its receipts (the stored results of its calls), which can take some hundred kilobytes. A
transaction writes up to 32 records, which together may be too large for one commit.

In that case, the node first copies the stored receipts of some actors elsewhere. Each such actor has a second record
for the copy, its *archive*. The commit can then leave those receipts out of the actor's main record.

A main record without its archived receipts has ``"format":2``, which means that a reader must load the archive too. The
next save that is small enough puts all receipts back into the main record, with the usual ``"format":1``.

Writing an archive is harmless if the commit never follows, because the archive holds all receipts that the actor has
stored so far. A reader thus finds the same receipts before and after. To ensure that, the archive is written only if
the main record is unchanged since it was read.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.records.document import ARCHIVED, FORMAT, expecting_document, parse_record
from orbit_net._actors.classes.records.receipts import TABLES, size_of
from orbit_net._actors.state.store import MAX_COMMIT_BYTES, Conflict, Write
from orbit_net._base.aio.gather import gather
from orbit_net._base.strict_json import write_unicode_json

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._actors.state.store import Record, StateStore

ARCHIVES: Final = "#receipts/"
"""The start of each archive's ID."""
_SMALL: Final = 1_024
"""Bytes of receipts that are not worth a write of the archive."""


def archive_of(actor: str) -> str:
    """Return the ID of an actor's archive. No actor's ID starts with ``#``."""
    return f"{ARCHIVES}{blake2b(actor.encode(), digest_size=16).hexdigest()}"


def with_archive(stored: dict[str, Any], archive: Record | None) -> dict[str, Any]:
    """Return a parsed record of format 2 with all its receipts. Raises :class:`Mismatch`."""
    if archive is None:
        raise Mismatch("the record with its earlier receipts is missing")
    older, whole = parse_record(archive.data), {**stored, "format": FORMAT}
    with expecting_document():
        for name in TABLES:
            if name in stored:
                newer = _entries(stored[name])
                kept = {key: one for key, one in _entries(older.get(name)).items() if key not in newer}
                entries = kept | newer
                # A save may bring back receipts that a sweep has removed. They expire only at the front of the table.
                expiring = {key: one for key, one in entries.items() if one[0][0] <= stored.get("deleted", 0)}
                whole[name] = _table(stored[name], expiring | entries)
    return whole


def state_size(data: bytes) -> int:
    """Return the bytes of a record's state and reminders. Raises :class:`Mismatch`."""
    stored = parse_record(data)
    for reminder in stored.get("reminders", {}).values():
        reminder.pop("error", None)  # the runtime's, so it must not take an actor over its limit
    return sum(size_of(write_unicode_json(stored[name])) for name in ("state", "reminders") if name in stored)


async def fitted(store: StateStore, writes: Sequence[Write]) -> list[Write]:
    """Archive receipts until the writes fit one commit, if that is possible. Raises the errors of the store."""
    result, excess = list(writes), sum(len(one.data or b"") for one in writes) - MAX_COMMIT_BYTES
    receipts = {index: len(one.data) - state_size(one.data) for index, one in enumerate(writes) if one.data}
    chosen = []
    for index in sorted(receipts, key=receipts.__getitem__, reverse=True):
        # With a margin, since the newer receipts stay.
        if excess > -MAX_COMMIT_BYTES // 8 and receipts[index] > _SMALL and writes[index].version:
            chosen.append((index,))
            excess -= receipts[index]

    async def shrink(index: int) -> None:
        result[index] = await _archived(store, writes[index])

    if chosen:
        await gather(shrink, chosen)
    return result


async def _archived(store: StateStore, write: Write) -> Write:
    """Make the archive hold the stored receipts of an actor, and return the write without them."""
    new, name = parse_record(write.data or b""), archive_of(write.actor)
    if new["format"] == ARCHIVED:
        return write
    record, archive = await store.load(write.actor), await store.load(name)
    if record is None or record.version != write.version:
        raise Conflict(f"{write.actor} was changed concurrently")
    old = parse_record(record.data)
    if old["format"] == ARCHIVED:
        if archive is not None and size_of(write_unicode_json([old.get(table) for table in TABLES])) <= _SMALL:
            return write._replace(data=_without(new, parse_record(archive.data)))
        old = with_archive(old, archive)
    tables = {"format": FORMAT, "actor": write.actor} | {table: old[table] for table in TABLES if table in old}
    data = write_unicode_json(tables).encode()
    check = Write(write.actor, write.version, write.fence, None)
    await store.commit([check, Write(name, 0 if archive is None else archive.version, 0, data)])
    return write._replace(data=_without(new, old))


def _without(stored: Mapping[str, Any], archived: Mapping[str, Any]) -> bytes:
    """Return a record of format 2 that lacks the archived receipts. One whose result was dropped since counts too."""
    rest = {**stored, "format": ARCHIVED}
    for name in TABLES:
        if name in stored:
            older = _entries(archived.get(name))
            entries = _entries(stored[name]).items()
            newer = {key: one for key, one in entries if key not in older or older[key][0][:2] != one[0][:2]}
            rest[name] = _table(stored[name], newer)
    return write_unicode_json(rest).encode()


def _entries(table: Mapping[str, Any] | None) -> dict[str, tuple[Any, str]]:
    """Return the receipts of a parsed table, each with its note."""
    if table is None:
        return {}
    receipts = table["receipts"]
    notes = table.get("notes") or [""] * len(receipts)
    return dict(zip(receipts, zip(receipts.values(), notes, strict=True), strict=True))


def _table(table: Mapping[str, Any], entries: Mapping[str, tuple[Any, str]]) -> dict[str, Any]:
    """Return a parsed table with other receipts."""
    notes = [note for _, note in entries.values()]
    rest = {name: value for name, value in table.items() if name != "notes"}
    return (
        rest | {"receipts": {key: one for key, (one, _) in entries.items()}} | ({"notes": notes} if any(notes) else {})
    )
