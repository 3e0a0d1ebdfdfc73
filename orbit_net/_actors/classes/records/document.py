"""The stored form of an actor: one JSON document with its state, reminders and receipts. No I/O.

docs/internals/formats.md has an example. All times are milliseconds since the epoch, and empty sections are left
out. The fields are:

- ``state``: The actor's state. It is null if the state was deleted or never changed.
- ``tags`` (optional): The tags of the state, which record what JSON does not show. See encoding/tags.py.
- ``reminders``: The reminders, by name. Each has these fields, among others:

  - ``retry``: The time of the reminder's next attempt, if that time differs from ``due``.
  - ``since`` (optional): The time at which the reminder's next attempt was scheduled.
  - ``tags`` of a reminder (optional): The tags of the reminder's arguments.
  - ``error`` (optional): The reminder's last failure.

- ``keys``: The table of receipts by idempotency key. Each receipt has a time, a digest of the call, the result as JSON
  text, and an error.
- ``notes`` (optional): In ``keys``, further digests of each call, in the same order as the receipts.
- ``slots``: The table of receipts for automatic retries, with one receipt per concurrent caller. These receipts have
  the call's sequence number in place of a digest. The table keeps up to 256 receipts, for two minutes.
- ``retries``: The table of calls that were saved in a retry. If the first attempt of such a call arrives late, the
  actor finds the call here and rejects that attempt. The table keeps up to 256 calls, for 24 hours.
- ``forgotten``: In each of ``keys``, ``slots`` and ``retries``, the time of the newest receipt that the table has
  dropped.
- ``recent`` (optional): A substitute for ``forgotten``, which is used while a wrong clock has left ``forgotten`` in the
  future.
- ``-``: A dummy entry that a sweep leaves in ``slots`` or ``retries``. Without an entry, the table would be left out of
  the record, and its ``forgotten`` would be lost.
- ``deleted`` (optional): The time up to which receipts belong to deleted state.
- ``leads`` (optional): For each caller, how far its clock was ahead of the node's. Up to 256 callers have an entry of
  their own, and all further callers share one entry.
"""

from __future__ import annotations

from contextlib import contextmanager
from hashlib import sha256
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.tags import with_tags
from orbit_net._actors.classes.records.receipts import Receipts, read_receipts
from orbit_net._actors.classes.records.reminders import Reminder, read_reminders
from orbit_net._base.strict_json import read_json, write_unicode_json

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._actors.classes.encoding.state import StoredState

FORMAT: Final = 1
"""A reader of this format ignores the fields that it does not know, so optional ones can be added."""
ARCHIVED: Final = 2
"""Format 1, but most receipts are in a second record: see :mod:`archive`."""
_MALFORMED: Final = ValueError, TypeError, KeyError, AttributeError
_NO_RECEIPTS: Final = Receipts()
_NO_DOCUMENT: Final = "it is not a JSON document of an actor"


class Document(NamedTuple):
    """The immutable content of a record. ``state`` is None if it was deleted or never changed."""

    state: StoredState | None = None
    reminders: Mapping[str, Reminder] = MappingProxyType({})
    receipts: Receipts = _NO_RECEIPTS

    @property
    def due(self) -> int | None:
        """The time of the earliest reminder, or None."""
        return min(one.next_attempt for one in self.reminders.values()) if self.reminders else None

    def with_reminder(self, name: str, reminder: Reminder | None) -> Document:
        """Return the document with a reminder added, replaced or removed."""
        reminders = dict(self.reminders)
        if reminder is None:
            reminders.pop(name, None)
        else:
            reminders[name] = reminder
        return Document(self.state, reminders, self.receipts)

    def text(self, schema_version: int) -> str:
        """Return the document as JSON."""
        state, reminders, receipts = self
        if state is None:
            body = "null"
        elif state.tags:
            body = f'{state.text},"tags":{state.tags}'
        else:
            body = state.text
        if reminders:
            body += f',"reminders":{write_unicode_json({name: one.fields() for name, one in reminders.items()})}'
        if receipts is not _NO_RECEIPTS:
            body += receipts.fields()
        return f'{{"format":{FORMAT},"schema":{schema_version},"state":{body}}}'


class Snapshot(NamedTuple):
    """A document as the store has it; version 0 if there is no record."""

    version: int = 0
    fence: int = 0
    document: Document = Document()
    digest: bytes = b""
    """The :func:`state_digest` of a loaded record, if a sweep may change that record."""

    def is_swept_form_of(self, before: Snapshot) -> bool:
        """Return whether the record is the same as ``before``, except that it may lack receipts."""
        new = self.document
        old = before.document
        if before.digest:
            is_same_state = self.digest == before.digest
        else:
            states = [None if one is None else (one.text, one.tags) for one in (new.state, old.state)]
            is_same_state = states[0] == states[1]
        return is_same_state and new.reminders == old.reminders and new.receipts.add_nothing_to(old.receipts)


def state_digest(stored: Mapping[str, Any]) -> bytes:
    """Return a hash of the state in a parsed record.

    Upgraded states cannot be compared, because a default or an upgrade step may give a new value each time.
    """
    return sha256(ascii([stored.get(name) for name in ("schema", "state", "tags")]).encode()).digest()


@contextmanager
def expecting_document() -> Iterator[None]:
    """Turn the errors of reading a malformed record into :class:`Mismatch`."""
    try:
        yield
    except Mismatch:
        raise
    except _MALFORMED as error:
        raise Mismatch(_NO_DOCUMENT) from error


def parse_record(data: bytes | str) -> dict[str, Any]:
    """Return the JSON object of a record. Raises :class:`Mismatch`."""
    try:  # hot path: a scan reads each row, and a context manager would take longer than that
        stored: dict[str, Any] = read_json(data)
        version = stored["format"]
    except _MALFORMED as error:
        raise Mismatch(_NO_DOCUMENT) from error
    if version not in (FORMAT, ARCHIVED):
        raise Mismatch(f"it has format {version!r:.20}, and this release reads only 1 and 2")
    return stored


def stored_state(stored: Mapping[str, Any]) -> tuple[Any, int]:
    """Return the tagged JSON of a parsed record's state, and its schema version. Raises :class:`Mismatch`."""
    try:
        state = stored["state"]
        if "tags" in stored:
            state = with_tags(state, stored["tags"])
        return state, int(stored["schema"])
    except Mismatch:
        raise
    except _MALFORMED as error:
        raise Mismatch(_NO_DOCUMENT) from error


def read_document(stored: Mapping[str, Any], definition: ActorDefinition) -> Document:
    """Convert a parsed record, and upgrade its state. Raises :class:`Mismatch`, or the error of an upgrade step."""
    state, version = stored_state(stored)
    with expecting_document():
        reminders, receipts = read_reminders(stored), read_receipts(stored)
    if receipts == _NO_RECEIPTS:  # as in a Raft group, which then need not look at them again
        receipts = _NO_RECEIPTS
    return Document(None if state is None else definition.upgraded(state, version), reminders, receipts)
