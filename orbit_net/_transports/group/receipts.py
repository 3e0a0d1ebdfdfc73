"""The receipts of idempotency keys. Times are those of :mod:`.clock`, in milliseconds."""

from __future__ import annotations

import heapq
from math import inf
from typing import Final, NamedTuple

from orbit_net._base.strict_json import read_own_json
from orbit_net._transports.common.idempotency import ACTOR_KEYS, DEFAULT_TTL, MIN_DEFAULT_TTL, REUSED
from orbit_net._transports.common.replication import NOT_STORED, Outcome, Verdict
from orbit_net._transports.group.entries import DIGESTS

MAX_RESULTS: Final = 268_435_456
"""The limit on the bytes of all large results: a quarter of the default limit of a snapshot."""
_SMALL: Final = 256
"""Bytes up to which a result, with its digests, stays as long as its key. Replacing it would free next to nothing."""
_NOT_KEPT: Final = (
    '["failed","the call was applied, but its result is no longer kept for a repetition","orbit_net: save in doubt",""]'
)
"""Replaces the result of an actor's call. It is an ordinary outcome, so that members of 0.14.0 report it too."""
_EVICTIONS: Final = 100
"""Receipts that an entry with one of its own evicts at most, so that the first after a long pause stalls nothing."""


class Receipt(NamedTuple):
    """The first success of a key, in the entry at ``log_index``.

    ``result`` is JSON, or empty if none is stored. The line with the key's further digests may follow it.
    """

    fingerprint: str
    expires: float
    log_index: int
    result: str

    def matches(self, fingerprint: str, digests: str = "") -> bool:
        """Return whether a request with this fingerprint and these further digests repeats the first one."""
        if fingerprint == self.fingerprint:
            return True
        _, _, stored = self.result.partition(DIGESTS)
        return not {self.fingerprint, *stored.split()}.isdisjoint([fingerprint, *digests.split()])

    def outcome(self, fingerprint: str, digests: str = "") -> Outcome:
        """Return the outcome of a further request with this key."""
        if not self.matches(fingerprint, digests):
            return Outcome(Verdict.KEY_REUSED, REUSED, self.log_index)
        return repetition(self.log_index, self.result)


def without_result(name: str, result: str) -> str:
    """Return what replaces the ``result`` in the receipt of the key ``name``."""
    if not name.startswith(ACTOR_KEYS):
        return ""
    _, mark, digests = result.partition(DIGESTS)
    return _NOT_KEPT + mark + digests


def repetition(index: int, result: str) -> Outcome:
    """Return the outcome that repeats the entry at ``index``."""
    return Outcome(Verdict.REPEATED, read_own_json(result) if result else NOT_STORED, index)


class Receipts:
    """The receipts by the names of their keys.

    A receipt stays whole until it expires, unless its key has the default time and has held for
    :data:`MIN_DEFAULT_TTL`. The oldest of those make room:

    - At ``limit`` receipts, they are evicted.
    - At :data:`MAX_RESULTS`, only their large results are. The keys stay, so that no request is applied twice.
    """

    def __init__(self) -> None:
        self.by_name: dict[str, tuple[str, float, int, str]] = {}
        """The fields of each receipt. The garbage collector stops tracking a plain tuple, but not a named one."""
        self._defaults: list[tuple[float, str]] = []
        """A heap of the expiries of the keys with the default time."""
        self._others: list[tuple[float, str]] = []
        self._large: list[tuple[float, str]] = []
        """A heap of those in ``_defaults`` that have a large result."""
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
        """Return whether a limit is reached, and nothing can be evicted."""
        if len(self.by_name) >= limit and self._due(now, limit) is None:
            return True
        if self._size < MAX_RESULTS or _is_first_older(self._large, now, MIN_DEFAULT_TTL):
            return False
        return not self._has_expired_other(now)

    def retention(self, now: int, limit: float) -> float:
        """Return the seconds for which keys with the default time hold at present."""
        expires = self._evicted_until
        if self._defaults and len(self.by_name) >= limit:
            expires = self._defaults[0][0]
        age = now - (expires - DEFAULT_TTL)
        return min(max(age, MIN_DEFAULT_TTL), DEFAULT_TTL) // 1_000

    def add(self, name: str, fingerprint: str, expires: float, index: int, result: str) -> None:
        """Add a receipt, or replace an expired one."""
        if name in self.by_name:
            self.discard(name)
        self.by_name[name] = fingerprint, expires, index, result
        size = _counted_size(result)
        self._size += size
        has_default_time = expires % 1 != 0
        heapq.heappush(self._defaults if has_default_time else self._others, (expires, name))
        if size and has_default_time:
            heapq.heappush(self._large, (expires, name))

    def evict(self, now: int, limit: float, *, room: int = 1) -> None:
        """Discard the receipts that have expired first, and old ones with the default time to make ``room``."""
        evicted = 0
        while evicted < _EVICTIONS + room - 1 and (heap := self._due(now, limit - room + 1)) is not None:
            if self._large and self._large[0] == heap[0]:
                heapq.heappop(self._large)
            expires, name = heapq.heappop(heap)
            if self._has(name, expires):
                self.discard(name)
                evicted += 1
                if expires > now:
                    self._evicted_until = expires
        # The size of the entries bounds this loop: it frees only what the latest ones have added.
        while self._size >= MAX_RESULTS and _is_first_older(self._large, now, MIN_DEFAULT_TTL):
            expires, name = heapq.heappop(self._large)
            if self._has(name, expires):
                self._evict_result(name)

    def discard(self, name: str) -> None:
        """Remove a key's receipt, if it has one."""
        if (fields := self.by_name.pop(name, None)) is not None:
            self._size -= _counted_size(Receipt(*fields).result)

    def _has(self, name: str, expires: float) -> bool:
        """Return whether an item of a heap is current. That of a replaced receipt is in no snapshot."""
        fields = self.by_name.get(name)
        return fields is not None and Receipt(*fields).expires == expires

    def _evict_result(self, name: str) -> None:
        fingerprint, expires, index, result = self.by_name[name]
        rest = without_result(name, result)
        self.by_name[name] = fingerprint, expires, index, rest
        self._size -= _counted_size(result) - _counted_size(rest)

    def _due(self, now: int, limit: float) -> list[tuple[float, str]] | None:
        """Return the heap whose first receipt is the next to be evicted, if any."""
        if self._has_expired_other(now):
            return self._others
        age = MIN_DEFAULT_TTL if len(self.by_name) >= limit else DEFAULT_TTL
        return self._defaults if _is_first_older(self._defaults, now, age) else None

    def _has_expired_other(self, now: int) -> bool:
        return bool(self._others) and self._others[0][0] <= now


def _is_first_older(heap: list[tuple[float, str]], now: int, age: float) -> bool:
    """Return whether a heap of keys with the default time has one that has held for ``age``."""
    return bool(heap) and now - (heap[0][0] - DEFAULT_TTL) >= age


def _counted_size(result: str) -> int:
    """Return the bytes with which a result counts towards :data:`MAX_RESULTS`."""
    size = len(result.encode())
    return size if size > _SMALL else 0
