"""The header that an invocation of an ``Actor`` carries beside its arguments. No I/O.

The header lets the actor recognise a repeated call. If the program repeats a call, the actor recognises it by the
idempotency key.

The caller's runtime may also retry a call by itself. It sends each call in a *slot*, which carries one call at a time
and numbers its calls. The actor recognises the runtime's retry by its slot and sequence number.

A Raft group keeps one record for each *lane*, which carries one of the caller's calls at a time, to any actor. The
lane is the remainder of the sequence number.

The header also names the transaction that the call belongs to. Finally, it holds the *tags* of the arguments, which
record what their JSON does not show, such as an object's class.
"""

from __future__ import annotations

from json.encoder import encode_basestring_ascii as quote
from operator import attrgetter
from typing import Final, NamedTuple

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._transports.common.idempotency import MAX_KEY

LANES: Final = 1 << 20
"""The divisor of a sequence number: more than a caller can have in flight."""


class Header(NamedTuple):
    """Sent as a JSON array, which may lack trailing defaults. A receiver ignores further items.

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
        clock: For derived keys, the name of the caller whose clock gave ``sent``.
        origin: For a derived idempotency key, the digest of the call that has the caller's own key.
        tags: The JSON of the arguments' tags. It is not empty if a proxy has encoded arguments that have classes,
            or reads a result that has classes.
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
    clock: str = ""
    origin: str = ""
    tags: str = ""

    @property
    def caller(self) -> str:
        """The name of the process whose clock gave ``sent``. Its slots are ``name.index``."""
        return self.clock or self.slot.partition(".")[0]

    def from_proxy(self, tags: str) -> Header:
        """Return the header for a call of a proxy, whose arguments have these ``tags``."""
        return self._replace(tags=tags) if tags else self

    def text(self) -> str:
        """Return the wire form."""
        if self[3:] == _RARE:
            return f"[{quote(self.slot)},{self.sequence},{self.sent}]"
        # An OrbitNode of 0.14.0 marks the result of a call with tags only if the 14th item is true.
        return write_json((*self, bool(self.tags)))


NO_HEADER: Final = Header()
FROM_PROXY: Final = Header(tags="null")
"""The least header of a caller that reads marked results."""
_RARE: Final = NO_HEADER[3:]
_TYPES: Final = [*map(type, NO_HEADER)]
_names: Final = attrgetter("slot", "key", "transaction", "clock", "origin")
_numbers: Final = attrgetter("sequence", "sent", "started", "longest", "attempt")


def read_header(text: str) -> Header:
    """Parse a header. Raises :class:`ValueError`."""
    items = read_json(text)
    if not isinstance(items, list):
        raise ValueError("it is not an array")
    if len(items) == 3:  # hot path: the usual header
        slot, sequence, sent = items
        is_typed = type(slot) is str and type(sequence) is type(sent) is int
        if is_typed and len(slot) <= MAX_KEY and 0 <= sequence | sent < 1 << 63:
            return Header(slot, sequence, sent)
    header = Header(*items[: len(NO_HEADER)])
    if [*map(type, header)] != _TYPES or max(map(len, _names(header))) > MAX_KEY:
        raise ValueError("an item has the wrong type or size")
    numbers = _numbers(header)
    if min(numbers) < 0 or max(numbers) >= 1 << 63:
        raise ValueError("an item has the wrong type or size")
    return header
