"""The outlier detection algorithm (gRFC A50). Does no I/O; time and randomness are arguments."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from random import Random

    from orbit_net._rpc.client.balancer.config import OutlierDetection


Key = TypeVar("Key")


class Record:
    """One backend's call counts since the last sweep, and its ejection state."""

    __slots__ = ("ejected_at", "failed", "multiplier", "succeeded")

    def __init__(self) -> None:
        self.succeeded = 0
        self.failed = 0
        self.multiplier = 0
        self.ejected_at: float | None = None

    def count(self, *, ok: bool) -> None:
        """Count a call that has ended."""
        if ok:
            self.succeeded += 1
        else:
            self.failed += 1


class Outliers(Generic[Key]):
    """The records of all backends, evaluated by :meth:`sweep` once per interval."""

    def __init__(self, settings: OutlierDetection) -> None:
        self.settings = settings
        self.records: dict[Key, Record] = {}
        self.found: list[tuple[Record, str, str | None]] = []
        """The last sweep's outliers: record, rule, and the reason for skipping the ejection (None if ejected)."""

    def keep(self, keys: Iterable[Key]) -> None:
        """Keep a record for exactly these ``keys``."""
        self.records = {key: self.records.get(key) or Record() for key in keys}

    def is_ejected(self, key: Key) -> bool:
        """Return whether a backend is ejected."""
        record = self.records.get(key)
        return record is not None and record.ejected_at is not None

    @property
    def ejected(self) -> list[Key]:
        """The ejected backends."""
        return [key for key, record in self.records.items() if record.ejected_at is not None]

    def sweep(self, now: float, random: Random) -> list[Key]:
        """Eject outliers, end expired ejections, and return the backends whose ejection state changed."""
        before = set(self.ejected)
        # Snapshot and reset the counts, so that both rules see the same interval (gRFC A50).
        counts = [(record, record.succeeded, record.failed) for record in self.records.values()]
        for record in self.records.values():
            record.succeeded = record.failed = 0
        self.found = []
        if (rule := self.settings.success_rate) is not None:
            suspects = _success_rate_outliers(counts, rule.request_volume, rule.minimum_hosts, rule.stdev_factor)
            self._eject(suspects, "success_rate", rule.enforcement, now, random)
        if (failing := self.settings.failure_percentage) is not None:
            suspects = _failure_percentage_outliers(
                counts, failing.request_volume, failing.minimum_hosts, failing.threshold
            )
            self._eject(suspects, "failure_percentage", failing.enforcement, now, random)
        self._uneject(now)
        return [key for key in self.records if (key in before) != self.is_ejected(key)]

    def _eject(self, suspects: list[Record], rule: str, enforcement: int, now: float, random: Random) -> None:
        ejected = len(self.ejected)
        for record in suspects:
            if record.ejected_at is not None:
                continue
            # Check the cap before each ejection: if a shared dependency fails, ejecting every backend would turn
            # partial failure into total failure (gRFC A50).
            if ejected * 100 >= self.settings.max_ejected_percent * len(self.records):
                self.found.append((record, rule, "limit"))
            elif random.random() * 100 < enforcement:
                record.ejected_at = now
                record.multiplier += 1
                ejected += 1
                self.found.append((record, rule, None))
            else:
                self.found.append((record, rule, "enforcement"))

    def _uneject(self, now: float) -> None:
        settings = self.settings
        # The maximum is at least the base ejection time (gRFC A50).
        longest = max(settings.base_ejection, settings.max_ejection)
        for record in self.records.values():
            # The multiplier grows with each ejection, and decays with each interval without one.
            if record.ejected_at is None:
                record.multiplier = max(0, record.multiplier - 1)
            elif now >= record.ejected_at + min(settings.base_ejection * record.multiplier, longest):
                record.ejected_at = None


_Counts = tuple[Record, int, int]


def _busy(counts: list[_Counts], volume: int, hosts: int) -> list[_Counts]:
    """Return the backends with at least ``volume`` calls, or none if fewer than ``hosts`` qualify."""
    # Require one call even if volume is 0, to avoid dividing by zero.
    busy = [one for one in counts if one[1] + one[2] >= max(volume, 1)]
    return busy if len(busy) >= hosts else []


def _success_rate_outliers(counts: list[_Counts], volume: int, hosts: int, factor: int) -> list[Record]:
    rates = [(record, ok / (ok + failed)) for record, ok, failed in _busy(counts, volume, hosts)]
    if not rates:
        return []
    mean = math.fsum(rate for _, rate in rates) / len(rates)
    stdev = math.sqrt(math.fsum((rate - mean) ** 2 for _, rate in rates) / len(rates))
    # The factor is in thousandths: 1900 is 1.9 standard deviations (gRFC A50).
    return _suspects(rates, lambda rate: rate < mean - stdev * factor / 1_000)


def _failure_percentage_outliers(counts: list[_Counts], volume: int, hosts: int, threshold: int) -> list[Record]:
    rates = [(record, 100 * failed / (ok + failed)) for record, ok, failed in _busy(counts, volume, hosts)]
    return _suspects(rates, lambda rate: rate > threshold)


def _suspects(rates: list[tuple[Record, float]], bad: Callable[[float], bool]) -> list[Record]:
    return [record for record, rate in rates if bad(rate)]
