"""How much of a node coordinators may take up with what they leave undecided."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._cluster.transactions.core.history import Name


class DoubtBudget:
    """Shares ``votes`` in doubt, and the ``size`` of their states, among coordinators: each may have what is free.

    So one that never decides takes up one half, two take up a third each, and there is always room for the next one
    (Choudhury and Hahne, *Dynamic queue length thresholds for shared-memory packet switches*, 1998).
    """

    __slots__ = ("_free_size", "_free_votes", "_taken")

    def __init__(self, votes: int, size: int) -> None:
        self._free_votes = votes
        self._free_size = size
        self._taken: dict[str, list[int]] = {}

    def is_spent(self, name: Name) -> bool:
        """Whether there is no room for another vote of the coordinator of a transaction."""
        taken = self._taken.get(name[1].coordinator.key)
        return taken is not None and (taken[0] >= self._free_votes or taken[1] >= self._free_size)

    def take(self, name: Name, state: str | None, votes: int = 1) -> None:
        """Count a vote, or, with ``votes`` of -1, count it no more.

        It is never refused here: what was promised before a restart has to be kept.
        """
        # By the key alone, whose hash is known: nodes of two namespaces with one key share.
        key = name[1].coordinator.key
        taken = self._taken.setdefault(key, [0, 0])
        size = votes * (len(state or "") + len(getattr(name[0].key, "key", "")))
        taken[0] += votes
        taken[1] += size
        self._free_votes -= votes
        self._free_size -= size
        if not taken[0]:
            del self._taken[key]

    def __repr__(self) -> str:
        votes = sum(votes for votes, _ in self._taken.values())
        return f"<DoubtBudget, {votes} votes of {len(self._taken)} coordinators>"
