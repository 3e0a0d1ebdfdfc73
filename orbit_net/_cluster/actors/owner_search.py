"""Invocations of one actor whose node is being looked for."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.actors.question import Received, dropped

if TYPE_CHECKING:
    from orbit_net._cluster.actors.reply_to import ReplyTo
    from orbit_net.model import Invocation, NodeId


class OwnerSearch:
    """Keeps them in the order in which they came, with the deliveries that each has behind it.

    ``declined`` are the nodes that have sent the first one on.
    """

    __slots__ = ("declined", "waiting")

    def __init__(self, declined: tuple[NodeId, ...]) -> None:
        self.declined = declined
        self.waiting: list[tuple[Invocation, ReplyTo, int]] = []

    def add(self, invocation: Invocation, reply_to: ReplyTo, attempts: int) -> None:
        """Put one at the end."""
        if isinstance(reply_to, Received):
            reply_to.keeper = self
        self.waiting.append((invocation, reply_to, attempts))

    def let_go(self) -> None:
        """Keep none that nobody waits for."""
        waiting, self.waiting = self.waiting, [one for one in self.waiting if one[1].wanted]
        for _, reply_to, _ in waiting:
            if not reply_to.wanted:
                dropped(reply_to)

    def __repr__(self) -> str:
        return f"<OwnerSearch: {len(self.waiting)} invocations>"
