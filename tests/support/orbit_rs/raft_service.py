"""The Raft gRPC service of the Orbit-RS double, and its outgoing calls."""

from __future__ import annotations

import anyio

from orbit_net.client import Channel
from orbit_net.errors import OrbitError
from orbit_net.proto.orbit.consensus import (
    AppendEntriesRequestProto,
    AppendEntriesResponseProto,
    VoteRequestProto,
    VoteResponseProto,
)
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase, RaftConsensusStub
from orbit_net.raft import AppendEntriesRequest, AppendEntriesResponse, Entry, VoteRequest, VoteResponse

__all__ = ["OrbitRsConsensus"]


class OrbitRsConsensus(RaftConsensusBase):
    """Serves an :class:`OrbitRsRaft`. Ignores fields numbered 100 and above, and implements only two RPCs.

    ``commands`` records the commands of all received entries. With :meth:`run` it also starts elections; ``addresses``
    maps peer names to addresses.
    """

    def __init__(self, raft, addresses=None):
        self.raft = raft
        self.addresses = dict(addresses or {})
        self.commands = []

    async def request_vote(self, request):
        """Answer a candidate; a pre-vote is a vote here."""
        message = VoteRequest(
            request.term, request.candidate_id, self.raft.name, request.last_log_index, request.last_log_term
        )
        [answer] = self.raft.step(message, anyio.current_time())
        return VoteResponseProto(term=answer.term, vote_granted=answer.granted, voter_id=self.raft.name)

    async def append_entries(self, request):
        self.commands += [entry.command for entry in request.entries]
        message = AppendEntriesRequest(
            request.term,
            request.leader_id,
            self.raft.name,
            request.prev_log_index,
            request.prev_log_term,
            tuple(Entry(entry.term, entry.index, entry.command.encode()) for entry in request.entries),
            request.leader_commit,
        )
        [answer] = self.raft.step(message, anyio.current_time())
        return AppendEntriesResponseProto(
            term=answer.term, success=answer.success, follower_id=self.raft.name, last_log_index=answer.last_log_index
        )

    async def run(self):
        """Run the timers until cancelled."""
        async with anyio.create_task_group() as tasks:
            while True:
                for message in self.raft.tick(anyio.current_time()):
                    tasks.start_soon(self._ask, message, tasks)
                await anyio.sleep_until(self.raft.due)

    async def _ask(self, message, tasks):
        address = self.addresses.get(message.target)
        if address is None:
            return
        try:
            async with Channel(address) as channel:
                answer = await self._call(RaftConsensusStub(channel), message)
        except OrbitError:
            return
        for further in self.raft.step(answer, anyio.current_time()):
            tasks.start_soon(self._ask, further, tasks)

    async def _call(self, stub, message):
        name, timeout = self.raft.name, 2.0
        if isinstance(message, VoteRequest):
            vote = VoteRequestProto(term=message.term, candidate_id=name)
            said = await stub.request_vote(vote, timeout=timeout)
            return VoteResponse(said.term, said.voter_id, name, said.vote_granted)
        heartbeat = AppendEntriesRequestProto(term=message.term, leader_id=name)
        said = await stub.append_entries(heartbeat, timeout=timeout)
        return AppendEntriesResponse(said.term, said.follower_id, name, said.success)
