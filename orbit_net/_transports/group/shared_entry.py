"""The entry that several requests share: each is evaluated after the writes of those before it. Sans-IO.

Its result lists their outcomes. Null is a success without a result. Any other is a verdict and a result, which for a
repetition is followed by the index of the first entry. The verdict null is that of an invalid request.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import write_unicode_json
from orbit_net._transports.common.replication import Outcome, Verdict
from orbit_net._transports.group.entries import ENVELOPE, RECEIPTS, digests_line, encode
from orbit_net._transports.group.receipts import Receipt, repetition
from orbit_net.errors import ProposalDropped

if TYPE_CHECKING:
    from orbit_net._transports.common.idempotency import IdempotencyKey
    from orbit_net._transports.common.replication import Evaluation, Read

_SUCCEEDED: Final = Verdict.SUCCEEDED.value
_FAILED: Final = Verdict.FAILED.value
_REPEATED: Final = Verdict.REPEATED.value
_VERDICTS: Final = {verdict.value: verdict for verdict in Verdict}
"""Hot path: calling the enum takes five times as long."""
_ESCAPED: Final = 6
"""The most bytes for one character of a string in JSON. One byte of a string that is itself JSON needs two."""
_AROUND: Final = 64
"""The most bytes around the strings of one outcome, write or receipt."""


class SharedEntry:
    """Collects the entry at ``index``, of at most ``limit`` bytes. ``read`` sees the entries before it.

    ``now`` is the key time.

    Attributes:
        receipts: Those of the keys that it uses up, by name.
    """

    def __init__(self, index: int, limit: int, now: int, read: Read) -> None:
        self.now = now
        self.limit = limit
        self.outcomes: list[Any] = []
        self.writes: dict[str, str | None] = {}
        self.receipts: dict[str, Receipt] = {}
        self._index = index
        self._size = ENVELOPE
        self._read = read

    @property
    def has_room(self) -> bool:
        """Whether a further request probably fits. One that does not has been evaluated in vain."""
        return 2 * self._size <= self.limit

    def read(self, row: str) -> str | None:
        """Return the text of a row after the requests so far."""
        return self.writes[row] if row in self.writes else self._read(row)

    def add(self, evaluation: Evaluation, key: IdempotencyKey | None) -> bool:
        """Add an evaluated request, unless it may not fit beside the others. Return whether it is added."""
        is_success, result, writes = evaluation
        receipt = ""
        if key is not None and is_success:
            receipt = write_unicode_json(result) + digests_line(key)
            size = 2 * _AROUND + _ESCAPED * (len(key.name) + len(key.fingerprint)) + 3 * len(receipt.encode())
        elif type(result) is str and result.isascii() and result.isprintable():  # hot path: no need to encode it
            size = _AROUND + 2 * len(result)
        else:
            size = _AROUND + len(write_unicode_json(result).encode())
        for row, written in writes.items():
            size += _AROUND + _ESCAPED * len(row)
            if written is not None:
                size += (2 if written.isascii() else _ESCAPED) * len(written)
        verdict = _SUCCEEDED if is_success else _FAILED
        outcome = None if is_success and result is None else (verdict, result)
        if not self._append(outcome, size):
            return False
        if writes:
            self.writes |= writes
        if key is not None and receipt:
            self.receipts[key.name] = Receipt(key.fingerprint, self.now + key.ttl, self._index, receipt)
        return True

    def answer(self, verdict: Verdict | None, text: str, first_index: int = 0) -> bool:
        """Add a request that has not run, like :meth:`add`. ``text`` is the reason, or the JSON of a repetition."""
        return self._append((verdict and verdict.value, text, first_index), _AROUND + _ESCAPED * len(text))

    def _append(self, outcome: Any, size: int) -> bool:
        if self.outcomes and self._size + size > self.limit:
            return False
        self._size += size
        self.outcomes.append(outcome)
        return True

    def encode(self, identity: str) -> bytes:
        """Return the entry. It exceeds the limit only if it has a single request."""
        fields = "writes", True, self.outcomes, self.writes, None
        if not self.receipts:
            return encode(identity, *fields)
        receipts = [(name, each.fingerprint, each.expires, each.result) for name, each in self.receipts.items()]
        return encode(identity, *fields, (RECEIPTS, self.now, receipts))


def can_repeat(result: str, limit: int) -> bool:
    """Return whether an entry of at most ``limit`` bytes can carry a receipt's result, which it escapes once more."""
    room = limit - ENVELOPE - _AROUND
    return _ESCAPED * len(result) <= room or len(write_unicode_json(result).encode()) <= room


def outcomes_in(shared: Outcome) -> list[Outcome | ProposalDropped]:
    """Return the outcome of each request in that of their entry."""
    plain = Outcome(Verdict.SUCCEEDED, None, shared.log_index)
    return [plain if each is None else _outcome(shared.log_index, *each) for each in shared.result]


def _outcome(index: int, verdict: str | None, result: Any, first_index: int = 0) -> Outcome | ProposalDropped:
    if verdict is None:
        return ProposalDropped(result)
    if verdict == _REPEATED:
        return repetition(first_index, result)
    return Outcome(_VERDICTS[verdict], result, index)
