"""Calls the other Raft voters, to learn which of them respond, and to compare their clocks with this node's.

The call is an ``Exchange`` stream without messages. Each member responds to that with its wall clock, also one of
0.14, and neither Raft nor a program's ``authorize`` sees it. The clocks from Raft's own streams would not do: those
stay open for months, and do not connect the followers.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._operations.clock_check import VoterResponses, offset_from_majority
from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net._transports.group.clock import wall_time, wall_time_in
from orbit_net.errors import OrbitError
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net.client import Channel
    from orbit_net.model import NodeId

_TIMEOUT: Final = 2.5
"""Seconds for a connection and its response. That covers one lost SYN, which is sent again after 1 s."""


class VoterCheck:
    """Calls voters on channels from ``factory``, which stay connected in ``tasks``."""

    def __init__(self, factory: ChannelFactory, tasks: TaskOwner) -> None:
        self._channels = CallChannels(factory, tasks)
        self._connected: set[str] = set()

    async def call(self, voters: Mapping[NodeId, str]) -> VoterResponses:
        """Call the voters at these addresses."""
        offsets: dict[NodeId, float] = {}

        async def call_one(voter: NodeId) -> None:
            with anyio.move_on_after(_TIMEOUT), suppress(OrbitError):
                if (offset := await _clock_offset(self._channels.get(voters[voter]))) is not None:
                    offsets[voter] = offset

        async with anyio.create_task_group() as tasks:
            for voter in voters:
                tasks.start_soon(call_one, voter)
        connected = {voters[voter] for voter in offsets}
        for address in self._connected.union(voters.values()) - connected:
            self._channels.drop(address)  # the next call connects without a backoff
        self._connected = connected
        return VoterResponses(frozenset(voters.keys() - offsets.keys()), offset_from_majority(offsets.values()))


async def _clock_offset(channel: Channel) -> float | None:
    """Return the seconds by which this machine's clock is at least ahead of a member's, or behind it."""
    before = wall_time()
    async with RaftConsensusStub(channel).exchange() as stream:
        await stream.send_request(end=True)
        await stream.recv_initial_metadata()
    theirs = wall_time_in(stream.initial_metadata or {})
    if theirs is None:
        return None
    nearest = min(max(theirs, before), wall_time())  # the member has read its clock at some time during the call
    return (nearest - theirs) / 1_000
