"""Reads a record without its actor's class, part by part, so that a damaged part does not hide the others."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.tags import with_tags
from orbit_net._actors.classes.records.archive import archive_of, with_archive
from orbit_net._actors.classes.records.document import ARCHIVED, expecting_document, parse_record
from orbit_net._actors.classes.records.editable import to_editable
from orbit_net._actors.classes.records.receipts import FIELDS, read_receipts
from orbit_net._actors.classes.records.reminders import read_reminders

if TYPE_CHECKING:
    from orbit_net._actors.classes.records.reminders import Reminder
    from orbit_net._actors.state.store import Record, StateStore


STATE: Final = "the state"
REMINDER: Final = "the reminder"
"""The start of the name of each part with reminders."""


class Parts(NamedTuple):
    """The readable parts of a record.

    Attributes:
        state: Its fields ``schema``, ``state`` and ``tags``, as parsed JSON.
        reminders: The reminders, by name.
        receipts: Its fields with receipts, as parsed JSON, including the archived ones.
        unreadable: The cause for each other part, by its name in messages.
    """

    state: dict[str, Any]
    reminders: dict[str, Reminder]
    receipts: dict[str, Any]
    unreadable: dict[str, str]


def reminder_part(name: str) -> str:
    """Return the name of a reminder in :attr:`Parts.unreadable`."""
    return f"{REMINDER} {name!r}"


def read_contents(data: bytes) -> Parts:
    """Return the parts of a record, except its receipts."""
    try:
        return _contents(parse_record(data))
    except Mismatch as error:
        return _unreadable(error)


def _unreadable(error: Mismatch) -> Parts:
    return Parts({}, {}, {}, {"the record": str(error)})


def _contents(stored: dict[str, Any]) -> Parts:
    parts = Parts({}, {}, {}, {})
    if "state" in stored and type(stored.get("schema")) is int:
        parts.state.update({name: stored[name] for name in ("schema", "state", "tags") if name in stored})
    else:
        parts.unreadable[STATE] = "the record has no state, or no schema version"
    reminders = stored.get("reminders", {})
    if not isinstance(reminders, dict):
        parts.unreadable[f"{REMINDER}s"], reminders = "they are not an object", {}
    for name, fields in reminders.items():
        try:
            with expecting_document():
                parts.reminders.update(read_reminders({"reminders": {name: fields}}))
        except Mismatch:
            parts.unreadable[reminder_part(name)] = "a field is missing or has the wrong type"
    return parts


async def read_parts(store: StateStore, record: Record | None) -> Parts:
    """Return the parts of a record. Raises only the errors of the store, from which it may read the archive."""
    if record is None:
        return Parts({}, {}, {}, {})
    try:
        stored = parse_record(record.data)
    except Mismatch as error:
        return _unreadable(error)
    parts = _contents(stored)
    archive = await store.load(archive_of(record.actor)) if stored["format"] == ARCHIVED else None
    try:
        if stored["format"] == ARCHIVED:
            try:
                stored = with_archive(stored, archive)
            except Mismatch as error:  # the newer ones may still be readable
                parts.unreadable["the archived receipts"] = str(error)
        with expecting_document():
            read_receipts(stored)
        parts.receipts.update({name: stored[name] for name in FIELDS if name in stored})
    except Mismatch as error:
        parts.unreadable["the receipts"] = str(error)
    return parts


async def describe(store: StateStore, record: Record) -> str:
    """Return the JSON of ``GetStateResponse``."""
    parts = await read_parts(store, record)
    return json.dumps(shown_fields(parts, record.data))  # not strict_json: the wrappers may exceed its nesting limit


def shown_fields(parts: Parts, data: bytes) -> dict[str, Any]:
    """Return a record as an operator sees it. If a part is unreadable, that includes the raw ``data``."""
    state, reminders, _, unreadable = parts
    shown: dict[str, Any] = {}
    if state:
        shown = {"schema": state["schema"], "state": to_editable(with_tags(state["state"], state.get("tags")))}
    shown["reminders"] = {
        name: {
            "method": one.method,
            "arguments": to_editable(with_tags(one.arguments, one.tags)),
            "due": one.due,
            "next_attempt": one.next_attempt,
            "every": one.every,
            "failures": one.failures,
            "last_failure": one.error,
        }
        for name, one in reminders.items()
    }
    shown["problems"] = [f"{part} cannot be read: {cause}" for part, cause in unreadable.items()]
    if unreadable:
        shown["raw"] = data.decode(errors="backslashreplace")
    return shown
