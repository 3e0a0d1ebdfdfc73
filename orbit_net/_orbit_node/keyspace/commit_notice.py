"""Commit notices: the leader's response to a forwarded request reports which Raft entry is committed.

A follower that has forwarded a write to the leader responds to its client only after it has applied that write itself.
So the follower needs the new commit index immediately. Announcing the index through Raft would cost a message to each
follower and a response from each, which doubles the messages of a write.

Instead, the index travels with the leader's response to the forwarded write. The follower requests a *notice* in the
metadata of the request, and the leader puts the notice into the trailers::

    orbit-commit: <cluster ID of the response header>:<term>:<index>

Suppose that a notice has term 3 and index 57. The follower waits until its own log has an entry of term 3 at index 57,
and then commits up to that index. This is safe because of the Log Matching property (Raft paper, §5.3): two logs that
share this entry are equal up to it.

A notice that is lost or ignored costs only time, because the leader also sends its commit index through Raft within two
ticks of Raft's timer.

If a follower requests no notice, the leader sends the commit index through Raft immediately.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from orbit_net._transports.raft.core.log import EntryId
from orbit_net.server import current_call
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.client import OutgoingCall

COMMIT: Final = "orbit-commit"
"""The metadata key that requests a notice, and the key of the notice in the trailers."""


class CommitNotices:
    """Sends commit notices on the leader, and receives them on a follower."""

    def __init__(self, raft: RaftNode, members: MemberList) -> None:
        self._raft = raft
        self._members = members

    def attach(self) -> bool:
        """Put a notice into the trailers of the current call, if it requests one. Return whether that was done."""
        call = current_call()
        notice = self._notice() if COMMIT in call.metadata else None
        if notice is None:
            return False
        call.trailing_metadata = [*call.trailing_metadata.items(), (COMMIT, notice)]
        return True

    def _notice(self) -> str | None:
        entry = self._raft.last_applied()
        return None if entry is None else f"{self._cluster_id()}:{entry.term}:{entry.index}"

    async def receive(self, call: OutgoingCall, proceed: Callable[[OutgoingCall], Awaitable[None]], /) -> None:
        """Pass the notice of a response to Raft. This is the interceptor of the channels to the leader."""
        call.on_end(partial(self._ended, call))
        await proceed(call)

    def _ended(self, call: OutgoingCall, status: Status, _message: str | None) -> None:
        trailers = call.trailing_metadata
        notice = trailers.get(COMMIT) if status is Status.OK and trailers is not None else None
        if notice is None or not self._is_from_leader(call):
            return
        try:
            cluster_id, term, index = map(int, str(notice).split(":"))
        except ValueError:
            return
        # A node of another cluster may have taken over the leader's address.
        if cluster_id == self._cluster_id():
            self._raft.started().learn_commit(EntryId(index, term))

    def _is_from_leader(self, call: OutgoingCall) -> bool:
        """Authenticate the server as Raft's own connections do: a false notice could commit an uncommitted entry."""
        security, leader = self._raft.recognition.security, self._raft.last_leader()
        if leader is None or call.peer is None:
            return False
        return security is None or security.accepts(call.peer, leader)

    def _cluster_id(self) -> int:
        return self._members.header(0).cluster_id

    def __repr__(self) -> str:
        return f"<CommitNotices of {self._raft.node_id}>"
