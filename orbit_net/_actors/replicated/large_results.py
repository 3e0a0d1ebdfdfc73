"""Keeps the recent results that are too large for a lane's row, so that a retry still gets its result. No I/O.

Each member sees such a result in the entry of its call, and keeps it in memory. The row has only its digest. A member
applies the entry of a retry after that of the first attempt, so it has the result by then, unless it has discarded it.
"""

from __future__ import annotations

from collections import OrderedDict
from hashlib import blake2b
from typing import TYPE_CHECKING, Any, Final

from orbit_net._actors.classes.records.receipts import MAX_RESULT, size_of
from orbit_net._actors.replicated.rows import LANE

if TYPE_CHECKING:
    from collections.abc import Mapping

_MAX_CHARACTERS: Final = 32 * 1_024 * 1_024
"""At least 32 results of the largest size, or 2,000 of the smallest."""


def digest_of(result: str) -> str:
    """Return the name under which a result is kept."""
    return blake2b(result.encode(errors="surrogatepass"), digest_size=16).hexdigest()


def _results_in(result: Any) -> list[Any]:
    """Return the result of each request in that of an entry. A shared entry lists them, each after its verdict."""
    if not isinstance(result, list):
        return [result]
    return [outcome[1] for outcome in result if isinstance(outcome, list) and len(outcome) > 1]


class LargeResults:
    """One member's results by their digests. The oldest make room for new ones."""

    def __init__(self) -> None:
        self._results: OrderedDict[str, str] = OrderedDict()
        self._size = 0

    def note(self, result: Any, writes: Mapping[str, str | None]) -> None:
        """Keep those results in the ``result`` of an applied entry to which its lanes' rows refer."""
        large = [each for each in _results_in(result) if isinstance(each, str) and size_of(each) > MAX_RESULT]
        if not large:
            return
        lanes = "".join(text for row, text in writes.items() if text and row.startswith(LANE))
        if not lanes:  # only reads, which a retry makes again
            return
        for text in large:
            digest = digest_of(text)
            if digest in lanes:
                self._add(digest, text)

    def _add(self, digest: str, result: str) -> None:
        self._size -= len(self._results.pop(digest, ""))
        self._results[digest] = result
        self._size += len(result)
        while self._size > _MAX_CHARACTERS:
            _, oldest = self._results.popitem(last=False)
            self._size -= len(oldest)

    def find(self, digest: str) -> str | None:
        """Return a result, if it is still kept."""
        return self._results.get(digest)
