"""The actors' external database, which rejects stale fencing tokens and detects overlapping writers."""

from __future__ import annotations

import time
from dataclasses import dataclass, field


@dataclass
class Book:
    """The pages of one actor by their numbers; ``owner`` is the node that has read it last, under ``fence``."""

    fence: int = 0
    owner: str = ""
    saved: float = 0.0
    pages: dict[int, str] = field(default_factory=dict)


class Ledger:
    """``wrong`` lists fencing violations; ``refused`` counts rejected stale requests."""

    def __init__(self) -> None:
        self.books: dict[str, Book] = {}
        self.wrong: list[str] = []
        self.refused = 0

    async def claim(self, key: str, fence: int, node: str) -> int | None:
        """Fence off older activations and return the page count, or None for a stale activation."""
        book = self.books.setdefault(key, Book())
        if fence < book.fence:
            self.refused += 1
            return None
        if fence == book.fence:
            self.wrong.append(f"two activations of {key} have the fence {fence}")
        book.fence, book.owner = fence, node
        return len(book.pages)

    async def save(self, key: str, fence: int, number: int, page: str, began: float) -> bool:
        """Store a page. The turn's start time is on the system-wide monotonic clock."""
        book = self.books[key]
        if fence < book.fence:
            self.refused += 1
            return False
        if began < book.saved:
            self.wrong.append(f"two saved turns of {key} overlap by {book.saved - began:.3f} s")
        book.saved = time.monotonic()
        book.pages[number] = page
        return True

    def lost(self, acknowledged: dict[str, set[str]]) -> list[str]:
        """Describe the acknowledged pages that are missing."""
        return [
            f"{page} of {key} was acknowledged and is lost"
            for key, pages in acknowledged.items()
            for page in sorted(pages - set(self.books[key].pages.values()))
        ]

    def owned(self, node: str) -> int:
        """Return how many books a node has read last."""
        return sum(book.owner == node for book in self.books.values())
