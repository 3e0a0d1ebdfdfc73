"""Forwards etcd writes and linearizable reads to the Raft leader.

A node makes internal requests to the key space, for its directory and its state store. A follower sends these requests
straight to the leader, so the follower's interceptors and ``authorize`` do not see them. Only while the leader is
unknown or unreachable do the requests pass through the follower's own server.

A node responds only after it has applied the revision that its response names. So a client can immediately read at that
revision from the same node.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar

from grpclib.exceptions import GRPCError

from orbit_net._operations.etcd.errors import TOO_LARGE
from orbit_net._operations.etcd.leader_route import LeaderRoute, header_of, is_forwarded
from orbit_net._orbit_node.keyspace.commit_notice import COMMIT
from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net.errors import (
    NotLeader,
    OutcomeUnknown,
    RaftError,
    RpcError,
)
from orbit_net.proto.etcdserverpb import CompactionRequest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from orbit_net._base.validation import Timeout
    from orbit_net._operations.etcd.member_list import MemberList
    from orbit_net._orbit_node.keyspace.commit_notice import CommitNotices
    from orbit_net._orbit_node.keyspace.core.commands import KeyspaceRequest
    from orbit_net._orbit_node.keyspace.core.keyspace import Keyspace
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._transports.raft.node import RaftNode
    from orbit_net.client import CallOptions, Channel


Answer = TypeVar("Answer")

_QUOTES: Final = 2
"""Bytes of the JSON quotes around a command."""


class KeyspaceRoute(LeaderRoute):
    """Runs the requests of a key space on the leader.

    No response has a revision that this node has not applied: clients read at that revision next, from the same node.

    It is also the :class:`~orbit_net._orbit_node.etcd.settings.OwnMember` of the node's own clients.
    """

    def __init__(
        self,
        raft: RaftNode,
        keyspace: Keyspace,
        members: MemberList,
        factory: ChannelFactory,
        notices: CommitNotices,
    ) -> None:
        super().__init__(raft, members, factory, lambda: keyspace.revision)
        self._keyspace = keyspace
        self._notices = notices
        self._metadata[COMMIT] = "1"

    async def propose(
        self, request: KeyspaceRequest, there: Callable[[Channel, CallOptions], Awaitable[Answer]]
    ) -> Answer:
        """Replicate a write request. ``there(channel, options)`` forwards it if this node is not the leader."""
        command = encode_request(request)
        if len(command.value) + _QUOTES > self._raft.config.core.max_bytes:
            raise GRPCError(*TOO_LARGE)

        async def here() -> Answer:
            applied = await self._raft.propose(command, forward=False)
            answer: Answer = self._members.sign(applied.result)
            return answer

        answer = await self._lead_and_apply(here, there)
        if isinstance(request, CompactionRequest):  # a compaction creates no revision to wait for
            revision = request.revision
            await self._wait(lambda: self._keyspace.versions.compacted >= revision)
        return answer

    async def read(
        self, read: Callable[[], Answer], there: Callable[[Channel, CallOptions], Awaitable[Answer]]
    ) -> Answer:
        """Run a linearizable read on the leader, and wait until this node has applied its revision."""

        async def here() -> Answer:
            await self._raft.read_index(forward=False)
            await self.wait_consistent()
            return self._members.sign(read())

        return await self._lead_and_apply(here, there)

    async def wait_consistent(self, timeout: Timeout = None) -> None:
        """Wait until no command is partly applied. Raises :class:`RaftError` on a timeout or when the node stops."""
        while self._keyspace.versions.busy:
            await self._wait(lambda: not self._keyspace.versions.busy, timeout)

    async def _wait(self, condition: Callable[[], bool], timeout: Timeout = None) -> None:
        if not condition():
            await self._raft.wait_until(condition, timeout)

    async def _lead_and_apply(
        self, here: Callable[[], Awaitable[Answer]], there: Callable[[Channel, CallOptions], Awaitable[Answer]]
    ) -> Answer:
        """Get the leader's response, and wait until this node has applied its revision."""
        answer = await self.run(here, there, None)
        # The member that has forwarded the request waits for the commit index.
        if is_forwarded() and not self._notices.attach():
            self._raft.started().announce_commit()
        revision = header_of(answer).revision
        await self._wait(lambda: self._keyspace.revision >= revision)
        return answer

    # --- OwnMember -------------------------------------------------------------------------------

    async def send_to_leader(
        self, request: Callable[[Channel, CallOptions], Awaitable[Answer]], timeout: float
    ) -> Answer:
        """Send a request of this node to the leader, with the errors that its client would get from this member."""
        leader = self._raft.last_leader()
        if leader is None or leader == self._raft.node_id or not self._is_open:
            raise NotLeader
        try:
            return await self._send(leader, request, min(timeout, self._raft.config.limit(None)))
        except GRPCError as error:
            raise RpcError(error.status, error.message, error.details) from error

    async def wait_applied(self, revision: int, timeout: float) -> bool:
        """Wait until this member has applied a revision. Return False after ``timeout`` seconds, or if it stops."""
        limit = min(timeout, self._raft.config.limit(None))
        if limit > 0:
            with suppress(RaftError, OutcomeUnknown):
                await self._wait(lambda: self._keyspace.revision >= revision, limit)
        return self._keyspace.revision >= revision
