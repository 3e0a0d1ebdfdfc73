"""The messages between a forwarding member and the Raft leader."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._transports.raft.core.messages import Context


@dataclass(slots=True)
class ForwardRequest:
    """Commands, or a request for a read index, for the leader of ``term`` only. With neither it is a handshake.

    ``session`` is random for each start of the sender, and ``number`` increases within a session.
    ``accepts_unlogged`` is false for a member of 0.14.0, which needs an entry for each command.
    """

    term: int
    sender: str
    target: str
    session: int = field(repr=False)
    number: int
    commands: Sequence[tuple[bytes, Context]] = field(default=(), repr=False)
    is_read: bool = False
    accepts_unlogged: bool = True


@dataclass(slots=True)
class ForwardResponse:
    """The response to the request with this ``session`` and ``number``.

    ``outcomes`` has a log index and an error for each command, or one pair for a read. Index 0 is a rejection, which is
    temporary if the error is empty. ``refusal`` is the reason for rejecting the whole request.

    ``taken`` is the number of parts in the last appended entry, if that has left others. ``shares_keys`` is false if
    the leader rejects a shared request with idempotency keys, as 0.14.0 does until every member has connected to it.

    ``unlogged`` is the entry of the only command, if that has changed nothing and was not appended. The index of its
    outcome is then that of the last entry that it has seen.
    """

    session: int = field(repr=False)
    number: int
    outcomes: Sequence[tuple[int, str]] = ()
    refusal: str = ""
    taken: int = 0
    shares_keys: bool = True
    unlogged: bytes = field(default=b"", repr=False)
