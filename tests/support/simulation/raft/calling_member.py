"""Simulated Raft nodes whose transport has only the three methods of Orbit-RS's trait."""

from __future__ import annotations

from itertools import count

import anyio
from grpclib.exceptions import GRPCError

from orbit_net.errors import OrbitTimeout
from support.raft_in_memory import basic
from support.simulation.raft.member import Member
from support.simulation.violation import InvariantViolation

__all__ = ["CallingMember"]

_TIMEOUT = 3.0


class CallingMember(Member):
    """A member that sends each request as a call. With the variant's ``calls="basic"``, it drops orbit_net's fields."""

    def transport(self, consensus):
        return _Calls(self, consensus)


class _Calls:
    """Calls over the simulated network, which loses, delays and repeats both requests and responses."""

    def __init__(self, member, consensus):
        self._member = member
        self._consensus = consensus
        self._world = member.cluster.world
        self._numbers = count()
        self._waiting = {}
        self._world.network.listen(member.host, self._receive)

    async def send_vote_request(self, target, request):
        return await self._call(target, request)

    async def send_append_entries(self, target, request):
        return await self._call(target, request)

    async def broadcast_heartbeat(self, nodes, request):
        return [await self._call(node, request) for node in nodes]

    async def _call(self, target, request):
        call = self._member.host.name, self._member.host.lives, next(self._numbers)
        answered, responses = self._waiting[call] = anyio.Event(), []
        self._send(target.key, "request", call, request)
        with anyio.move_on_after(_TIMEOUT):
            await answered.wait()
        del self._waiting[call]
        if not responses:
            raise OrbitTimeout(f"{target} did not respond")
        return responses[0]

    def _send(self, host, kind, call, message):
        try:
            self._member.check(message)
        except InvariantViolation as error:
            self._world.broke(error)
        if self._member.cluster.variant.calls == "basic":
            message = basic(message)
        self._world.network.send(self._member.host, host, (kind, call, message))

    def _receive(self, packet):
        kind, call, message = packet
        if kind == "request":
            self._member.host.spawn(self._respond, call, message)
        elif call in self._waiting:
            answered, responses = self._waiting[call]
            responses.append(message)
            answered.set()

    async def _respond(self, call, request):
        try:
            response = await self._consensus.ask(request)
        except GRPCError:
            return
        self._send(call[0], "response", call, response)
