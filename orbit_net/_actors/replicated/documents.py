"""Converts between the rows of actors and documents of the leader's classes. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._actors.classes.records.document import Document, expecting_document, parse_record, read_document
from orbit_net._actors.classes.records.reminders import CLOCK_STEP
from orbit_net._actors.replicated.rows import CLOCK, RECORD, due_row
from orbit_net._base.lru import BoundedDict

if TYPE_CHECKING:
    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._transports.common.replication import Read

EMPTY: Final = Document()
_SMALL: Final = 2_048
"""Characters of a row of which many are cached. So the cache needs at most about 100 MB."""


class NewerSchema(Exception):
    """A row has a later ``schema_version`` than the leader's class."""

    def __init__(self, version: int) -> None:
        super().__init__(version)
        self.version = version


@dataclass(slots=True)
class _Cached:
    text: str
    document: Document


class Documents:
    """Caches the documents of recent texts, since checking a text costs as much as the rest of a call."""

    def __init__(self) -> None:
        self._small: BoundedDict[str, _Cached] = BoundedDict(16_384)
        self._large: BoundedDict[str, _Cached] = BoundedDict(32)

    def clear(self) -> None:
        """Discard the cache, because a definition has changed."""
        self._small.clear()
        self._large.clear()

    def _cache_for(self, text: str) -> BoundedDict[str, _Cached]:
        return self._small if len(text) <= _SMALL else self._large

    def read(self, row: str, text: str | None, definition: ActorDefinition) -> Document:
        """Return a row's document. Raises :class:`NewerSchema`, :class:`Mismatch` or the error of an upgrade step."""
        if text is None:
            return EMPTY
        cached = self._small.get(row) if len(text) <= _SMALL else self._large.get(row)
        if cached is not None and cached.text == text:  # the text tells, since an uncommitted write may be lost
            return cached.document
        stored = parse_record(text)
        with expecting_document():
            version = int(stored["schema"])
        # Reminders without a state need no conversion, so any version can read them.
        if version > definition.version and stored.get("state") is not None:
            raise NewerSchema(version)
        document = read_document(stored, definition)
        self._cache_for(text)[row] = _Cached(text, document)
        return document

    def writes(
        self, row: str, before: Document, after: Document, definition: ActorDefinition, read: Read
    ) -> dict[str, str | None]:
        """Return the rows that replace an actor's document."""
        text = None
        if after.state is not None or after.reminders:
            text = after.text(definition.version)
            self._cache_for(text)[row] = _Cached(text, after)
        writes = {row: text}
        # The removal comes first: the actor's new entry in the reminder index may have the same name.
        if before.reminders and before.due is not None:
            writes[due_row(before.due, row.removeprefix(RECORD))] = None
        if after.reminders and after.due is not None:
            since = max(each.since or 0 for each in after.reminders.values())
            writes[due_row(after.due, row.removeprefix(RECORD))] = str(since)
            if since > int(read(CLOCK) or 0) + CLOCK_STEP:
                writes[CLOCK] = str(since)
        return writes
