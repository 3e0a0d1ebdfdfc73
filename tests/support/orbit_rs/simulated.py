"""Orbit-RS nodes for the Raft simulation."""

from __future__ import annotations

from random import Random

import anyio

from orbit_net._transports.raft.convert import append_response_from_proto, vote_response_from_proto
from orbit_net._transports.raft.core.log import RaftLog
from orbit_net.model import NodeId
from orbit_net.proto.orbit.consensus import AppendEntriesResponseProto, VoteResponseProto
from orbit_net.raft import AppendEntriesRequest, AppendEntriesResponse, Ready, Role, Snapshot, VoteRequest, VoteResponse
from support.orbit_rs.raft import OrbitRsRaft
from support.simulation.raft.cluster import Cluster
from support.simulation.raft.member import Member
from support.simulation.raft.peer_stream import PeerStream

__all__ = ["MixedCluster", "OrbitRsMember", "SimulatedOrbitRs"]


class _Core:
    """Adapts :class:`OrbitRsRaft` to the RaftCore interface. Clients never propose to it."""

    role = Role.FOLLOWER

    def __init__(self, raft):
        self.raft = raft
        self.log = RaftLog(Snapshot())
        self._now = 0
        self._messages = []

    @property
    def term(self):
        return self.raft.term

    @property
    def has_ready(self):
        return bool(self._messages)

    def ready(self):
        messages, self._messages = self._messages, []
        return Ready(messages=tuple(messages))

    def tick(self):
        self._now += 1
        self._messages += self.raft.tick(self._now)

    def step(self, message):
        if isinstance(message, VoteRequest) and message.pre_vote:
            # Our transport answers this in its place.
            self._messages.append(
                VoteResponse(message.term, self.raft.name, message.sender, granted=True, pre_vote=True, keeps_log=False)
            )
            return
        self._messages += [_as_read(answer, message) for answer in self.raft.step(message, self._now)]


def _as_read(answer, request):
    """Return an answer as our node reads it from the wire, where the peer has left our fields out."""
    if isinstance(request, VoteRequest):
        proto = VoteResponseProto(term=answer.term, vote_granted=answer.granted, voter_id=answer.sender)
        return _renamed(vote_response_from_proto(proto, answer.target), answer)
    if isinstance(request, AppendEntriesRequest):
        proto = AppendEntriesResponseProto(term=answer.term, success=answer.success, follower_id=answer.sender)
        return _renamed(append_response_from_proto(proto, answer.target, request), answer)
    return answer


def _renamed(message, answer):
    """The simulation's names have no namespace, which reading adds."""
    object.__setattr__(message, "sender", answer.sender)
    return message


class OrbitRsMember:
    """A member of a :class:`support.raftnet.Net`; its clock is that of the ticks that it gets."""

    def __init__(self, name, peers, *, seed=1, election=(10, 20), heartbeat=3):
        self.name = name
        self.core = _Core(OrbitRsRaft(name, peers, random=Random(seed), election=election, heartbeat=heartbeat))

    def collect(self, *, persist=True):
        """Return the outgoing messages; there is nothing to persist."""
        return list(self.core.ready().messages)


class SimulatedOrbitRs(Member):
    """A member of a simulated cluster that keeps nothing: no log, and neither term nor vote over a crash."""

    async def _live(self):
        config, network = self.cluster.variant.config, self.cluster.world.network
        ticks = config.in_ticks()
        patience = ticks.election_ticks, ticks.election_ticks + ticks.election_spread
        peers = sorted(self.cluster.addresses.keys() - {self.name})
        raft = OrbitRsRaft(
            self.name, peers, random=self.cluster.world.random, election=patience, heartbeat=ticks.heartbeat_ticks
        )
        core = _Core(raft)

        def post():
            for message in core.ready().messages:
                answer = isinstance(message, VoteResponse | AppendEntriesResponse)
                network.send(self.host, NodeId.parse(message.target).key, (None if answer else PeerStream(), message))

        def receive(packet):
            core.step(packet[1])
            post()

        network.listen(self.host, receive)
        while True:
            await anyio.sleep(config.tick)
            core.tick()
            post()


class MixedCluster(Cluster):
    """A cluster with fixed membership in which the nodes ``doubles`` are Orbit-RS.

    Only our nodes are checked: the doubles may vote twice in a term.
    """

    def __init__(self, seed, doubles, variant):
        self._doubles = doubles
        super().__init__(seed, variant)

    def member(self, host, founders):
        return (SimulatedOrbitRs if host.name in self._doubles else Member)(self, host, founders)

    def run(self, turns):
        """Run with faults, without checking convergence."""
        self.world.run(turns=turns)
        self.clients.check([])
