"""The header of an invocation of an ``Actor``, with its keys and its transaction, and the rules of keys. No I/O.

The runtime's own retries use *slots*, as NFSv4.1 sessions do (RFC 8881 §2.10.6). A caller uses a slot for one call at a
time, with a growing sequence number, so an actor keeps one receipt per concurrent caller and not one per call.

A slot's receipt has the time of the call on the caller's clock, and the actor keeps the latest such time that it has
dropped. A repeated call with a later time therefore has not been applied, however wrong any clock is.

A first attempt cannot be judged by that time, which would reject callers with slow clocks. It can have been applied
only through its own retry, so the rare calls that were saved in a retry are also noted in a table, for a day.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._cluster.actors.durable.document import MAX_RESULT, Document, Receipt, Receipts
from orbit_net._cluster.actors.failure import refusal
from orbit_net._cluster.actors.reply_to import SAVE_IN_DOUBT, SETTLED
from orbit_net.model import InvocationFailure, InvocationValue

RELEASE: Final = "_orbit_release"
"""The method by which the root of a transaction reports its outcome to a participant."""
REMIND: Final = "_orbit_remind"
"""The method that fires an actor's earliest reminder if it is due, and returns whether another one is."""

MAX_KEY: Final = 256
"""Maximum characters of an idempotency key."""
_KEYS: Final = 1_000
_KEY_RETENTION: Final = 24 * 3_600_000
_SLOTS: Final = 256
_SLOT_RETENTION: Final = 120_000


class Header(NamedTuple):
    """Sent as a JSON array, without its trailing defaults. A receiver ignores further items.

    Attributes:
        slot: The caller's retry slot; empty if the call is not retried.
        sequence: The number of this call in its slot.
        sent: When the first attempt was sent, in milliseconds since the epoch on the caller's clock.
        repeated: Whether an earlier attempt may exist.
        key: The idempotency key, or empty.
        derived: Whether the keys derive from those of the calling turn.
        transaction: The ID of the transaction to join, or empty.
        started: When the transaction was first attempted, in milliseconds since the epoch. The older one wins.
        longest: Milliseconds that its longest earlier attempt took.
        attempt: The number of its earlier attempts.
    """

    slot: str = ""
    sequence: int = 0
    sent: int = 0
    repeated: bool = False
    key: str = ""
    derived: bool = False
    transaction: str = ""
    started: int = 0
    longest: int = 0
    attempt: int = 0

    def text(self) -> str:
        """Return the wire form."""
        return write_json(self[:3] if self[3:] == _RARE else self)


NO_HEADER: Final = Header()
_RARE: Final = NO_HEADER[3:]
_TYPES: Final[tuple[Any, ...]] = tuple(map(type, NO_HEADER))


def read_header(text: str) -> Header:
    """Parse a header. Raises :class:`ValueError`."""
    items = read_json(text)
    if not isinstance(items, list):
        raise ValueError("it is not an array")
    for item, kind in zip(items, _TYPES, strict=False):
        if type(item) is not kind or (len(item) > MAX_KEY if kind is str else not 0 <= item < 1 << 63):
            raise ValueError("an item has the wrong type or size")
    return Header(*items[: len(_TYPES)])


def earlier_outcome(document: Document, header: Header, fingerprint: str) -> InvocationValue | InvocationFailure | None:
    """Return the response to a call that must not run (again), or None."""
    receipt = document.keys.get(header.key) if header.key else None
    if receipt is not None and receipt.request != fingerprint:
        return refusal("the idempotency key was already used with another method or other arguments", SETTLED)
    if receipt is None and header.slot:
        receipt = document.slots.get(header.slot)
        sequence = -1 if receipt is None else int(receipt.request)
        if sequence > header.sequence:
            return refusal("the caller has made a later call since, so this one is not repeated", SAVE_IN_DOUBT)
        if sequence < header.sequence:
            receipt = None
    if receipt is None:
        if header.repeated and header.sent <= document.slots.forgotten:
            return refusal("an earlier attempt may have been applied, and its receipt was dropped", SAVE_IN_DOUBT)
        if _may_be_overtaken(document, header):
            return refusal("a later attempt may have been applied, and its receipt was dropped", SAVE_IN_DOUBT)
        return None
    if receipt.failure is not None:
        return refusal(receipt.failure, SETTLED)
    if receipt.result is None:
        return refusal("an earlier attempt was applied, but its result was too large to keep", SAVE_IN_DOUBT)
    return InvocationValue(receipt.result)


def _may_be_overtaken(document: Document, header: Header) -> bool:
    """Return whether a retry of this call may have been saved, although its slot has no receipt of it."""
    retry = document.retries.get(header.slot)
    if retry is not None:
        return int(retry.request) >= header.sequence
    return 0 < header.sent <= min(document.retries.forgotten, document.slots.forgotten)


def with_success(
    document: Document, header: Header, fingerprint: str, result: str, now: int, *, changed: bool
) -> Document | None:
    """Return the document to save after a call that succeeded, or None if nothing needs saving.

    A repeated call is recorded even if it changed nothing: that prevents its first attempt from being saved later.
    """
    if not (changed or header.repeated or (header.key and not header.derived)):
        return None
    kept = result if len(result) <= MAX_RESULT else None
    state, reminders, keys, slots, retries = document
    if header.key:
        keys = keys.added(header.key, Receipt(now, fingerprint, kept), limit=_KEYS, expired=now - _KEY_RETENTION)
    if header.slot:
        slots = _with_slot(slots, header, kept, None, now)
        if header.repeated:
            retries = _with_retry(retries, header, now)
    return Document(state, reminders, keys, slots, retries)


def with_failure(document: Document, header: Header, reason: str, now: int) -> Document:
    """Return the document that makes the failure of a repeated call final for all its attempts."""
    slots = _with_slot(document.slots, header, None, reason, now)
    return document._replace(slots=slots, retries=_with_retry(document.retries, header, now))


def _with_retry(retries: Receipts, header: Header, now: int) -> Receipts:
    # Never a future time: once dropped, it would reject the first attempts of all callers with correct clocks.
    receipt = Receipt(min(header.sent, now), header.sequence, None)
    return retries.added(header.slot, receipt, limit=_SLOTS, expired=now - _KEY_RETENTION)


def _with_slot(slots: Receipts, header: Header, result: str | None, failure: str | None, now: int) -> Receipts:
    receipt = Receipt(header.sent, header.sequence, result, failure)
    return slots.added(header.slot, receipt, limit=_SLOTS, expired=now - _SLOT_RETENTION)
