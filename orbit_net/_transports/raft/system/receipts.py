"""The receipts of idempotency keys. Times are those of :mod:`.clock`, in milliseconds."""

from __future__ import annotations

import heapq
from math import inf
from typing import Final, NamedTuple

from orbit_net._base.strict_json import read_own_json
from orbit_net._transports.common.idempotency import DEFAULT_TTL, MIN_DEFAULT_TTL, REUSED
from orbit_net._transports.common.replication import Outcome, Verdict

MAX_RESULTS: Final = 268_435_456
"""The limit on the characters of all results: a quarter of the default limit of a snapshot."""
_EVICTIONS: Final = 100
"""Receipts that an entry with one of its own evicts at most, so that the first after a long pause stalls nothing."""


class Receipt(NamedTuple):
    """The first success of a key, in the entry at ``log_index``. ``result`` is JSON, or empty if it had none."""

    fingerprint: str
    expires: float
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
    """The receipts by the names of their keys.

    None is evicted before it has expired, with one exception. At a limit, the oldest key with the default time makes
    room, once it has held for :data:`MIN_DEFAULT_TTL`. ``limit`` is the number of receipts at which that starts.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, tuple[str, float, int, str]] = {}
        """The fields of each receipt. The garbage collector stops tracking a plain tuple, but not a named one."""
        self._defaults: list[tuple[float, str]] = []
        """A heap of the expiries of the keys with the default time."""
        self._others: list[tuple[float, str]] = []
        self._size = 0
        self._evicted_until = -inf
        """The expiry of the last receipt that was evicted early."""

    def find(self, name: str, now: int) -> Receipt | None:
        """Return a key's receipt, unless it has expired."""
        fields = self.by_name.get(name)
        if fields is None:
            return None
        receipt = Receipt(*fields)
        return receipt if now < receipt.expires else None

    def is_full(self, now: int, limit: float) -> bool:
        """Return whether a limit is reached, and no receipt can be evicted."""
        return self._is_at_limit(limit) and self._due(now, limit) is None

    def retention(self, now: int, limit: float) -> float:
        """Return the seconds for which keys with the default time hold at present."""
        expires = self._evicted_until
        if self._defaults and self._is_at_limit(limit):
            expires = self._defaults[0][0]
        age = now - (expires - DEFAULT_TTL)
        return min(max(age, MIN_DEFAULT_TTL), DEFAULT_TTL) // 1_000

    def add(self, name: str, fingerprint: str, expires: float, index: int, result: str) -> None:
        """Add a receipt, or replace an expired one."""
        if name in self.by_name:
            self._discard(name)
        self.by_name[name] = fingerprint, expires, index, result
        self._size += len(result)
        has_default_time = expires % 1 != 0
        heapq.heappush(self._defaults if has_default_time else self._others, (expires, name))

    def evict(self, now: int, limit: float, *, room: int = 1) -> None:
        """Discard the receipts that have expired first, and old ones with the default time to make ``room``."""
        evicted = 0
        while evicted < _EVICTIONS + room - 1 and (heap := self._due(now, limit - room + 1)) is not None:
            expires, name = heapq.heappop(heap)
            fields = self.by_name.get(name)
            # The expiry of a replaced receipt is in no snapshot, so it must not count.
            if fields is not None and Receipt(*fields).expires == expires:
                self._discard(name)
                evicted += 1
                if expires > now:
                    self._evicted_until = expires

    def _due(self, now: int, limit: float) -> list[tuple[float, str]] | None:
        """Return the heap whose first receipt is the next to be evicted, if any."""
        if self._others and self._others[0][0] <= now:
            return self._others
        if not self._defaults:
            return None
        age = now - (self._defaults[0][0] - DEFAULT_TTL)
        if age >= DEFAULT_TTL or (age >= MIN_DEFAULT_TTL and self._is_at_limit(limit)):
            return self._defaults
        return None

    def _is_at_limit(self, limit: float) -> bool:
        return len(self.by_name) >= limit or self._size >= MAX_RESULTS

    def _discard(self, name: str) -> None:
        if (fields := self.by_name.pop(name, None)) is not None:
            self._size -= len(Receipt(*fields).result)
