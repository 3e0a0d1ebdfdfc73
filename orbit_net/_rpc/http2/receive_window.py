"""One HTTP/2 flow-control receive window, of a stream or a connection (RFC 9113 §5.2, §6.9).

*Credit* is the number of bytes that the peer may send. It is returned to the peer only when the application consumes a
message, so a slow reader stops its sender.

That rule alone could cause a deadlock, for example when a task waits for a message that is larger than the window. So a
window can also *lend* credit beyond its size. To recover the loan, the window returns no credit for the next bytes that
are consumed. :mod:`.flow_control` decides when to lend.
"""

from __future__ import annotations

from typing import Final

from orbit_net._rpc.http2.frames import MAX_WINDOW

MAX_HELD: Final = 131_072
"""The most credit in bytes that is held back, since it is missing from the data in flight."""


class ReceiveWindow:
    """A window of ``size`` bytes. The peer may send ``available``; ``owed`` are consumed but not yet announced.

    Invariant: ``available + owed + (unconsumed bytes) == size + lent``. Credit is announced when it reaches half of the
    size or ``MAX_HELD``, so that small messages do not each cost a WINDOW_UPDATE. While ``is_held``, it is announced
    only when the peer has run out.
    """

    __slots__ = ("available", "is_held", "lent", "owed", "size")

    def __init__(self, size: int) -> None:
        self.size = size
        self.available = size
        self.owed = 0
        self.lent = 0
        self.is_held = False

    def charge(self, size: int) -> bool:
        """Charge ``size`` received bytes. Return False if they exceed the window; 0 bytes never do (§6.9.1)."""
        self.available -= size
        return self.available >= 0 or not size

    def credit(self, size: int) -> int:
        """Credit ``size`` consumed bytes. Return the increment to announce now, or 0."""
        self.owed += size
        # Repay lent credit first: the peer already has it. While some remains, a byte is kept to show progress with.
        if self.lent:
            repaid = self.lent if self.lent <= self.owed else max(self.owed - 1, 0)
            self.lent -= repaid
            self.owed -= repaid
        if (self.owed < MAX_HELD and self.owed * 2 < self.size) or (self.is_held and self.available > 0):
            return 0
        return self._announce()

    def lend(self, size: int) -> int:
        """Extend the window so that ``size`` more bytes can arrive. Return the increment to announce, or 0."""
        lacking = min(size, MAX_WINDOW) - self.available
        if lacking <= 0:
            return 0
        if self.is_held:
            lacking = max(lacking, self.owed)
        from_owed = min(self.owed, lacking)
        self.lent += lacking - from_owed
        self.owed -= from_owed
        self.available += lacking
        return lacking

    def resize(self, size: int) -> None:
        """Follow a change of our own SETTINGS_INITIAL_WINDOW_SIZE (RFC 9113 §6.9.2)."""
        # This may make the window negative, when the peer has sent more than the new
        # size: it waits then until enough was taken.
        self.available += size - self.size
        self.size = size

    def adjust(self, size: int) -> int:
        """Change the size without SETTINGS. Return the increment to announce, or 0.

        The peer keeps the credit that it has, so a reduction counts as lent.
        """
        change, self.size = size - self.size, size
        if change > 0:
            return self.credit(change)
        self.lent -= change
        return 0

    def _announce(self) -> int:
        increment = self.owed
        self.owed = 0
        self.available += increment
        return increment
