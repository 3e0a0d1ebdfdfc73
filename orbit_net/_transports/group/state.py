"""A member's replica of the system state, which applies system entries."""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._base.strict_json import read_own_json, write_exact_keys, write_unicode_json
from orbit_net._transports.common.replication import Outcome, Verdict
from orbit_net._transports.group.entries import DIGESTS, RECEIPTS, decode, digests_in
from orbit_net._transports.group.receipts import Receipts, repetition
from orbit_net.errors import StateMachineFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping

MAX_RESULT: Final = 262_144
"""Bytes of a state machine's result that a receipt stores. A repetition's entry must be able to carry them."""
_LARGE: Final = 16_384
"""Bytes of an entry from which it may have a result that only memory keeps."""


class KeyedCommand(NamedTuple):
    """A command for the program's state machine, whose result needs a receipt with this ``stamp``."""

    command: bytes
    stamp: list[Any]


class SystemState:
    """The table and the receipts. ``is_enabled`` is whether the log has had a system entry.

    Args:
        max_keys: The limit on the receipts.
        stamped: Called with the key time of each entry that has new receipts.
    """

    def __init__(self, max_keys: float = inf, stamped: Callable[[int], None] = lambda now: None) -> None:
        self.max_keys = max_keys
        self._stamped = stamped
        self.is_enabled = False
        self.write_listeners: list[Callable[[Mapping[str, str | None] | None], None]] = []
        """Get the writes of each entry before they are applied, and None before a snapshot replaces the table."""
        self.large_entry_listeners: list[Callable[[Any, Mapping[str, str | None]], None]] = []
        """Get the result and the writes of each entry of over :data:`_LARGE` bytes."""
        self.table: dict[str, str] = {}
        self.receipts = Receipts()

    def replace_with(self, other: SystemState) -> None:
        """Take over the state of a snapshot."""
        for listener in self.write_listeners:
            listener(None)
        self.is_enabled, self.table, self.receipts = other.is_enabled, other.table, other.receipts

    def apply(self, index: int, entry: bytes) -> Outcome | KeyedCommand | None:
        """Apply a committed system entry. Raises :class:`StateMachineFailed` if this release cannot."""
        try:
            _, kind, *fields = decode(entry)
            self.is_enabled = True
            match kind:
                case "writes":
                    if len(entry) > _LARGE:
                        _, result, writes, *_ = fields
                        for listener in self.large_entry_listeners:
                            listener(result, writes)
                    return self._write(index, entry, *fields)
                case "command":
                    return self._admit(*fields)
                case "repeat":
                    return repetition(*fields)
                case "refusal":
                    verdict, reason = fields
                    return Outcome(Verdict(verdict), reason, index)
                case "enable":
                    return None
            raise ValueError("it is of an unknown kind")
        except (ValueError, TypeError, AttributeError) as error:
            raise StateMachineFailed(
                f"cannot apply the system entry {index}: {error}. If a newer version of orbit_net wrote it, use that"
            ) from error

    def _write(
        self,
        index: int,
        entry: bytes,
        is_success: bool,
        result: Any,
        writes: dict[str, str | None],
        stamp: list[Any] | None,
        receipts: list[Any] | None = None,
    ) -> Outcome:
        table = self.table
        for listener in self.write_listeners:
            listener(writes)
        for row, text in writes.items():
            if text is None:
                table.pop(row, None)
            else:
                table[row] = text
        if stamp is not None:
            self._add_receipt(index, stamp, DIGESTS.join([write_unicode_json(result), *digests_in(entry)]))
        if receipts is not None:
            mark, now, added = receipts
            if mark != RECEIPTS:
                raise ValueError("its receipts have an unknown format")
            self._add_receipts(index, now, added)
        return Outcome(Verdict.SUCCEEDED if is_success else Verdict.FAILED, result, index)

    def _admit(self, stamp: list[Any], may_be_used: bool, command: str) -> Outcome | KeyedCommand:
        """Return the command, unless it repeats one that was still in flight when the leader appended it.

        In all other cases the leader has decided. A replica's own receipts could differ from the others', if its state
        machine skips replayed commands.
        """
        name, fingerprint, now, _ = stamp
        if may_be_used and (receipt := self.receipts.find(name, now)) is not None:
            return receipt.outcome(fingerprint)
        # A leader of 0.14.0 may have evicted a key that this replica still has. All must treat a later copy alike.
        self.receipts.discard(name)
        return KeyedCommand(command.encode(), stamp)

    def record(self, index: int, keyed: KeyedCommand, result: Any) -> Outcome:
        """Store the result that the state machine has returned for a command."""
        self._add_receipt(index, keyed.stamp, _stored(result))
        return Outcome(Verdict.SUCCEEDED, result, index)

    def _add_receipt(self, index: int, stamp: list[Any], result: str) -> None:
        name, fingerprint, now, expires = stamp
        self._add_receipts(index, now, [(name, fingerprint, expires, result)])

    def _add_receipts(self, index: int, now: int, receipts: Collection[tuple[str, str, float, str]]) -> None:
        self.receipts.evict(now, self.max_keys, room=len(receipts))
        for name, fingerprint, expires, result in receipts:
            self.receipts.add(name, fingerprint, expires, index, result)
        self._stamped(now)


def unlogged_outcome(index: int, entry: bytes) -> Outcome | KeyedCommand | None:
    """Return the outcome of an entry that changes nothing, and so is the same on any replica."""
    return SystemState().apply(index, entry)


def _stored(result: Any) -> str:
    """Return a result's JSON, or nothing if a repetition could not get an equal value."""
    try:
        text = write_exact_keys(result, write_unicode_json)
    except (TypeError, ValueError):
        return ""
    return text if len(text.encode()) <= MAX_RESULT and read_own_json(text) == result else ""
