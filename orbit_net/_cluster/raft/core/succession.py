"""To whom leaders hand over leadership (thesis §3.10)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.raft.core.messages import TimeoutNow

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._cluster.raft.core.messages import VoteRequest


class Succession:
    """What ``node`` has heard of it, or has said as the leader.

    Who hears a leader votes for nobody, but for the one to whom that leader hands over. A candidate says of itself that
    it is the one; whoever believed that would depose any leader by it. So the leader tells everybody.
    """

    __slots__ = ("_heir", "_node")

    def __init__(self, node: str) -> None:
        self._node = node
        self._heir = 0, ""  # the term of the leader, and who stands in the next one

    def begin(self, term: int, heir: str, members: Iterable[str]) -> list[TimeoutNow]:
        """Return what the leader of ``term`` tells the ``members``."""
        self._heir = term, heir
        return [TimeoutNow(term, self._node, member, successor=heir) for member in sorted(members)]

    def hear(self, message: TimeoutNow) -> bool:
        """Take note of what the leader says; return whether it is this node that has to stand."""
        heir = message.successor or message.target
        self._heir = message.term, heir
        return heir == self._node

    def includes(self, request: VoteRequest) -> bool:
        """Whether that is the candidacy that the leader has asked for."""
        return request.transfer and self._heir == (request.term - 1, request.sender)

    def __repr__(self) -> str:
        return f"<Succession: {self._heir[1] or 'nobody'} after term {self._heir[0]}>"
