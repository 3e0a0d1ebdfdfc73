"""The stored form of an actor: its ID, and one JSON document with its state, reminders and receipts. No I/O.

docs/cluster/durable-actors.md describes the format. All times are milliseconds since the epoch.
"""

from __future__ import annotations

from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from urllib.parse import quote, unquote

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._cluster.actors.durable.values import Converters, Mismatch, within
from orbit_net.model import AddressableReference, Int32Key, Int64Key, NoKey, StringKey

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from orbit_net._cluster.actors.durable.schema import Schema

FORMAT: Final = 1

MAX_RESULT: Final = 16_384
"""Maximum characters of a result that a receipt keeps."""
_MAX_RECEIPT_TEXT: Final = 128 * 1_024
"""Maximum characters of one table of receipts, so that most of a record is left to the state."""
_SMALL_RESULT: Final = 32
"""Characters of a result that is kept as long as its receipt."""
_EMPTY: Final[Mapping[str, Any]] = MappingProxyType({})


def id_of(reference: AddressableReference) -> str:
    """Return an actor's ID in the store: ``Type/text``, ``Type/#64-bit``, ``Type/##32-bit``, or ``Type``."""
    name, key = _quoted(reference.addressable_type), reference.key
    if isinstance(key, StringKey):
        return f"{name}/{_quoted(key.key)}"
    return name if isinstance(key, NoKey) else f"{name}/{'#' if isinstance(key, Int64Key) else '##'}{key.key}"


def reference_of(actor: str) -> AddressableReference:
    """Invert :func:`id_of`. Raises :class:`ValueError`."""
    quoted, slash, key = actor.partition("/")
    name = unquote(quoted, errors="surrogatepass")
    if key.startswith("#"):
        return AddressableReference(name, (Int32Key if key.startswith("##") else Int64Key)(int(key.lstrip("#"))))
    return AddressableReference(name, StringKey(unquote(key, errors="surrogatepass")) if slash else NoKey())


def _quoted(text: str) -> str:
    return quote(text, safe="@:+=,", errors="surrogatepass")


class Reminder(NamedTuple):
    """A stored reminder. ``arguments`` are JSON values, and ``failures`` counts the failed attempts since ``due``."""

    method: str
    arguments: list[Any]
    due: int
    every: int | None = None
    failures: int = 0
    retry: int | None = None

    @property
    def next_attempt(self) -> int:
        """The next firing time."""
        return self.due if self.retry is None else self.retry


class Receipt(NamedTuple):
    """The outcome of a call with a key.

    ``request`` identifies the call: a digest of method and arguments for an idempotency key, or the sequence number
    for a retry slot. ``result`` is JSON text. Both it and ``failure`` are None if the result was too large to keep.
    """

    at: int
    request: str | int
    result: str | None
    failure: str | None = None


def _receipt_text(name: str, receipt: Receipt) -> str:
    return write_json({name: receipt})[1:-1]


class Receipts:
    """An immutable table of receipts, oldest first. ``forgotten`` is the time of the newest one that was dropped."""

    __slots__ = ("_entries", "_size", "forgotten")

    def __init__(self, entries: Mapping[str, tuple[Receipt, str]] = _EMPTY, size: int = 0, forgotten: int = 0) -> None:
        self._entries = entries  # each with its text, which every save would otherwise encode again
        self._size = size
        self.forgotten = forgotten

    @classmethod
    def of(cls, receipts: Mapping[str, Receipt], forgotten: int) -> Receipts:
        """Return a table of stored receipts."""
        entries = {name: (receipt, _receipt_text(name, receipt)) for name, receipt in receipts.items()}
        return cls(entries, sum(len(text) for _, text in entries.values()), forgotten)

    def get(self, name: str) -> Receipt | None:
        """Return a receipt, or None."""
        entry = self._entries.get(name)
        return None if entry is None else entry[0]

    def added(self, name: str, receipt: Receipt, *, limit: int, expired: int) -> Receipts:
        """Return the table with a receipt, and without those up to the time ``expired`` or beyond ``limit``."""
        entries, forgotten, text = dict(self._entries), self.forgotten, _receipt_text(name, receipt)
        size = self._size + len(text) - len(entries.pop(name, (None, ""))[1])
        if size > _MAX_RECEIPT_TEXT:  # drop results first: a receipt without one still prevents a second run
            for other, (old, old_text) in entries.items():
                if len(old.result or "") > _SMALL_RESULT:
                    short = old._replace(result=None)
                    entries[other] = short, _receipt_text(other, short)
                    size += len(entries[other][1]) - len(old_text)
                    if size <= _MAX_RECEIPT_TEXT:
                        break
        entries[name] = receipt, text
        while len(entries) > 1:
            oldest = next(iter(entries))
            at = entries[oldest][0].at
            if len(entries) <= limit and size <= _MAX_RECEIPT_TEXT and at > expired:
                break
            size -= len(entries.pop(oldest)[1])
            forgotten = max(forgotten, at)
        return Receipts(entries, size, forgotten)

    def field(self, name: str) -> str:
        """Return the table as a field of the document, with a leading comma; nothing if it is empty."""
        if not self._entries:
            return ""
        receipts = ",".join([text for _, text in self._entries.values()])
        return f',"{name}":{{"forgotten":{self.forgotten},"receipts":{{{receipts}}}}}'


class Document(NamedTuple):
    """The immutable content of a record. ``state`` is JSON text of the current schema, or None without state."""

    state: str | None = None
    reminders: Mapping[str, Reminder] = _EMPTY
    keys: Receipts = Receipts()
    """By the callers' idempotency keys."""
    slots: Receipts = Receipts()
    """By the retry slots of the callers' runtimes."""
    retries: Receipts = Receipts()
    """By slot, the last call that was saved in a repeated attempt. Its first attempt may still be on its way."""

    @property
    def due(self) -> int | None:
        """The time of the earliest reminder, or None."""
        return min(one.next_attempt for one in self.reminders.values()) if self.reminders else None

    def text(self, schema_version: int) -> str:
        """Return the document as JSON."""
        reminders = ""
        if self.reminders:
            reminders = f',"reminders":{write_json({name: one._asdict() for name, one in self.reminders.items()})}'
        head = f'{{"format":{FORMAT},"schema":{schema_version},"state":{self.state or "null"}'
        receipts = f"{self.keys.field('keys')}{self.slots.field('slots')}{self.retries.field('retries')}"
        return f"{head}{reminders}{receipts}}}"


class Snapshot(NamedTuple):
    """A document as the store has it; version 0 if there is no record."""

    version: int = 0
    fence: int = 0
    document: Document = Document()


_read_reminder: Final[Callable[[Any], Reminder]] = Converters().of(Reminder).decode
_read_receipts: Final[Callable[[Any], dict[str, Receipt]]] = Converters().of(dict[str, Receipt]).decode


def read_document(data: bytes, schema: Schema) -> Document:
    """Parse a record, and upgrade its state. Raises :class:`Mismatch`, or the error of the upgrade hook."""
    try:
        stored = read_json(data)
        if stored["format"] != FORMAT:
            raise Mismatch(f"it has format {stored['format']!r:.20}, and this release reads only format {FORMAT}")
        state, version = stored["state"], int(stored["schema"])
        reminders = {
            name: within("reminders", _read_reminder, [fields[field] for field in Reminder._fields])
            for name, fields in stored.get("reminders", _EMPTY).items()
        }
        keys, slots, retries = (
            Receipts.of(within(name, _read_receipts, stored[name]["receipts"]), int(stored[name]["forgotten"]))
            if name in stored
            else Receipts()
            for name in ("keys", "slots", "retries")
        )
    except Mismatch:
        raise
    except (ValueError, TypeError, KeyError, AttributeError) as error:
        raise Mismatch("it is not a JSON document of an actor") from error
    return Document(None if state is None else schema.upgraded(state, version), reminders, keys, slots, retries)
