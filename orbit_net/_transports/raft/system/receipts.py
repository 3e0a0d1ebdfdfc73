"""The receipts of idempotency keys. Times are those of the leaders, in Unix milliseconds."""

from __future__ import annotations

import heapq
from typing import Final, NamedTuple

from orbit_net._base.strict_json import read_own_json
from orbit_net._transports.common.replication import Outcome, Verdict

MAX_RECEIPTS: Final = 1_000_000
"""Receipts at which new keys are refused. They need about 400 MB."""
MAX_RESULTS: Final = 268_435_456
"""Characters of all results at which new keys are refused: a quarter of the default limit of a snapshot."""
_EVICTIONS: Final = 100
"""Expired receipts that one new receipt evicts at most, so that the first after a long pause stalls nothing."""

REUSED: Final = "the idempotency key was already used for another request"


class Receipt(NamedTuple):
    """The first success of a key, in the entry at ``log_index``. ``result`` is JSON, or empty if it had none."""

    fingerprint: str
    expires: int
    log_index: int
    result: str

    def outcome(self, fingerprint: str) -> Outcome:
        """Return the outcome of a further request with this key."""
        if fingerprint != self.fingerprint:
            return Outcome(Verdict.KEY_REUSED, REUSED, self.log_index)
        return repetition(self.log_index, self.result)


NOT_STORED: Final = object()
"""The result of a repetition, if the first result was too large or no JSON value."""


def repetition(index: int, result: str) -> Outcome:
    """Return the outcome that repeats the entry at ``index``."""
    return Outcome(Verdict.REPEATED, read_own_json(result) if result else NOT_STORED, index)


class Receipts:
    """The receipts by the names of their keys. None is evicted before it has expired."""

    def __init__(self) -> None:
        self.by_name: dict[str, tuple[str, int, int, str]] = {}
        """The fields of each receipt. The garbage collector stops tracking a plain tuple, but not a named one."""
        self._expiries: list[tuple[int, str]] = []  # a heap
        self._size = 0

    def find(self, name: str, now: int) -> Receipt | None:
        """Return a key's receipt, unless it has expired."""
        fields = self.by_name.get(name)
        if fields is None:
            return None
        receipt = Receipt(*fields)
        return receipt if now < receipt.expires else None

    def is_full(self, now: int) -> bool:
        """Return whether a limit is reached, and no receipt has expired."""
        is_at_limit = len(self.by_name) >= MAX_RECEIPTS or self._size >= MAX_RESULTS
        return is_at_limit and now < self._expiries[0][0]

    def add(self, name: str, fingerprint: str, expires: int, index: int, result: str) -> None:
        """Add a receipt, or replace an expired one."""
        self._discard(name)
        self.by_name[name] = fingerprint, expires, index, result
        self._size += len(result)
        heapq.heappush(self._expiries, (expires, name))

    def evict(self, now: int) -> None:
        """Discard the receipts that have expired first."""
        evicted = 0
        while evicted < _EVICTIONS and self._expiries and self._expiries[0][0] <= now:
            expires, name = heapq.heappop(self._expiries)
            fields = self.by_name.get(name)
            # The expiry of a replaced receipt is in no snapshot, so it must not count.
            if fields is not None and Receipt(*fields).expires == expires:
                self._discard(name)
                evicted += 1

    def _discard(self, name: str) -> None:
        if (fields := self.by_name.pop(name, None)) is not None:
            self._size -= len(Receipt(*fields).result)
