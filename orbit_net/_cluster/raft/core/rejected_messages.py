"""What no honest node says, and is refused whoever says it."""

from __future__ import annotations

from typing import Final

FURTHEST: Final = 2**32
"""How much further than this node's a term may be: one that stands without pre-vote four times a second, as those of
Orbit-RS do, needs 34 years alone for so many."""

HIGHEST: Final = 2**62
"""Terms and indexes stay below it, whatever happens: there has to be a next one."""


class RejectedMessages:
    """Counts them; ``last`` says what the last one was."""

    __slots__ = ("count", "last")

    def __init__(self) -> None:
        self.count = 0
        self.last = ""

    def add(self, sender: str, reason: str) -> None:
        """Take note of one."""
        self.count += 1
        self.last = f"{sender} {reason}"

    def leaps(self, sender: str, term: int, own: int, *, forsaken: bool) -> bool:
        """Whether a node of the term ``own`` refuses to go on to ``term``, because it is too far away.

        One mad node must not take the others along, nor use up the terms. But where they are ``forsaken``, and may have
        no majority without it, they do follow it: half of the terms are left then.
        """
        if term - own <= FURTHEST and term < HIGHEST:
            return False
        if forsaken and term < HIGHEST // 2:
            return False
        self.add(sender, f"speaks of term {term}, and this node is in {own}")
        return True

    def __repr__(self) -> str:
        return f"<Refusals: {self.count}>"
