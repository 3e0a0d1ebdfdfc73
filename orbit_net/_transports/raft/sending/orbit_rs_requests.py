"""The Raft requests of :mod:`orbit_net.orbit_rs`, which have the constructors of Orbit-RS."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net._transports.raft.core import messages
from orbit_net.model import NodeId  # noqa: TC001 - for typing.get_type_hints()

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._transports.raft.core.messages import Entry


@set_module("orbit_net.orbit_rs")
class VoteRequest(messages.VoteRequest):
    """RequestVote with Orbit-RS's constructor, which has no recipient: the transport gets that separately.

    Use it only for sending; :func:`dataclasses.replace` does not work on it.
    """

    __slots__ = ()

    def __init__(self, term: int, candidate_id: NodeId | str, last_log_index: int, last_log_term: int) -> None:
        super().__init__(term, str(candidate_id), "", last_log_index, last_log_term)


@set_module("orbit_net.orbit_rs")
class AppendEntriesRequest(messages.AppendEntriesRequest):
    """AppendEntries with Orbit-RS's constructor, which has no recipient, so one request can go to several nodes.

    Use it only for sending; :func:`dataclasses.replace` does not work on it.
    """

    __slots__ = ()

    def __init__(
        self,
        term: int,
        leader_id: NodeId | str,
        prev_log_index: int,
        prev_log_term: int,
        entries: Iterable[Entry] = (),
        leader_commit: int = 0,
    ) -> None:
        super().__init__(term, str(leader_id), "", prev_log_index, prev_log_term, tuple(entries), leader_commit)
