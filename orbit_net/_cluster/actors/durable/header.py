"""The header of an invocation of an ``Actor``, with its keys and its transaction, and the rules of keys. No I/O.

The runtime's own retries use *slots*, as NFSv4.1 sessions do (RFC 8881 §2.10.6). A caller uses a slot for one call at a
time, with a growing sequence number, so an actor keeps one receipt per concurrent caller and not one per call.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._cluster.actors.durable.document import MAX_RESULT, Document, Receipt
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
_CLOCK_SKEW: Final = 30_000
"""Milliseconds by which the clocks of two nodes may differ."""


class Header(NamedTuple):
    """Sent as a JSON array, without its trailing defaults. A receiver ignores further items.

    Attributes:
        slot: The caller's retry slot; empty if the call is not retried.
        sequence: The number of this call in its slot.
        age: Milliseconds since the first attempt, or -1 if this is the first.
        key: The idempotency key, or empty.
        derived: Whether the keys derive from those of the calling turn.
        transaction: The ID of the transaction to join, or empty.
        started: When the transaction was first attempted, in milliseconds since the epoch. The older one wins.
        longest: Milliseconds that its longest earlier attempt took.
        attempt: The number of its earlier attempts.
    """

    slot: str = ""
    sequence: int = 0
    age: int = -1
    key: str = ""
    derived: bool = False
    transaction: str = ""
    started: int = 0
    longest: int = 0
    attempt: int = 0

    def text(self) -> str:
        """Return the wire form."""
        return write_json(self[:2] if self[2:] == NO_HEADER[2:] else self)


NO_HEADER: Final = Header()
_TYPES: Final[tuple[Any, ...]] = tuple(map(type, NO_HEADER))


def read_header(text: str) -> Header:
    """Parse a header. Raises :class:`ValueError`."""
    items = read_json(text)
    if not isinstance(items, list):
        raise ValueError("it is not an array")
    for item, kind in zip(items, _TYPES, strict=False):
        if type(item) is not kind or (len(item) > MAX_KEY if kind is str else not -1 <= item < 1 << 63):
            raise ValueError("an item has the wrong type or size")
    return Header(*items[: len(_TYPES)])


def earlier_outcome(
    document: Document, header: Header, fingerprint: str, now: int
) -> InvocationValue | InvocationFailure | None:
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
        forgotten = (document.keys if header.key else document.slots).forgotten
        if header.age >= 0 and forgotten and forgotten >= now - header.age - _CLOCK_SKEW:
            return refusal("an earlier attempt may have been applied, and its receipt was dropped", SAVE_IN_DOUBT)
        return None
    if receipt.failure is not None:
        return refusal(receipt.failure, SETTLED)
    if receipt.result is None:
        return refusal("an earlier attempt was applied, but its result was too large to keep", SAVE_IN_DOUBT)
    return InvocationValue(receipt.result)


def with_success(
    document: Document, header: Header, fingerprint: str, result: str, now: int, *, changed: bool
) -> Document | None:
    """Return the document to save after a call that succeeded, or None if nothing needs saving.

    A repeated call is recorded even if it changed nothing: that prevents its first attempt from being saved later.
    """
    if not (changed or (header.slot and header.age >= 0) or (header.key and not header.derived)):
        return None
    kept = result if len(result) <= MAX_RESULT else None
    state, reminders, keys, slots = document
    if header.key:
        keys = keys.added(header.key, Receipt(now, fingerprint, kept), limit=_KEYS, retention=_KEY_RETENTION)
    if header.slot:
        slots = slots.added(header.slot, Receipt(now, header.sequence, kept), limit=_SLOTS, retention=_SLOT_RETENTION)
    return Document(state, reminders, keys, slots)


def with_failure(document: Document, header: Header, reason: str, now: int) -> Document:
    """Return the document that makes the failure of a repeated call final for all its attempts."""
    receipt = Receipt(now, header.sequence, None, reason)
    return document._replace(slots=document.slots.added(header.slot, receipt, limit=_SLOTS, retention=_SLOT_RETENTION))
