"""Tells the leader that a follower is still restoring the snapshot that it was sent.

A follower acknowledges a snapshot once it is stored, but can serve nothing until its state machine has restored it.
Meanwhile it flags its responses as a newcomer's. The leader has admitted this log already, and never takes that back,
so the flag changes no quorum. It only delays a promotion, and makes the leader prefer another successor. A later leader
would wait with the admission, so it gets no such flag.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from orbit_net._transports.raft.core.messages import AppendEntriesResponse

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.raft.core.messages import Message


class RestoreNotice:
    """Passes messages to ``send`` while the snapshot at ``index``, from the leader of ``term``, is being restored."""

    def __init__(self, send: Callable[[Message], None], index: int, term: int) -> None:
        self.index = index
        self._send = send
        self._term = term

    def send(self, message: Message) -> None:
        """Send a message, with the flag if it is a response to that leader."""
        if isinstance(message, AppendEntriesResponse) and message.term == self._term:
            message = replace(message, newcomer=True)
        self._send(message)
