"""The connection to one Raft peer, on virtual time: its silence timeout, reconnection and the unary fallback."""

from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._transports.raft.sending.peer import RaftPeer
from orbit_net.client import Channel
from orbit_net.proto.orbit.consensus import AppendEntriesResponseProto, PeerMessageProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusBase
from orbit_net.raft import AppendEntriesRequest
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

ADDRESS = "b:1"
REQUEST_TIMEOUT = 1.0
HEARTBEAT = AppendEntriesRequest(1, "default:a", "default:b", 0, 0)


class Follower(RaftConsensusBase):
    """Acknowledges each request on the stream, unless ``is_silent``."""

    is_silent = False

    async def exchange(self, stream):
        async for message in stream:
            if not self.is_silent:
                context = message.append_request.context
                response = AppendEntriesResponseProto(term=1, follower_id="b", context=context, hinted=True)
                await stream.send_message(PeerMessageProto(append_response=response))


class UnaryFollower(RaftConsensusBase):
    """Rejects the stream like Orbit-RS, but only after three messages, as on a link with a long round trip."""

    async def exchange(self, stream):
        for _ in range(3):
            await stream.recv_message()
        stream.abort(Status.UNIMPLEMENTED)

    async def append_entries(self, request):
        return AppendEntriesResponseProto(term=request.term, success=True, follower_id="b")


class Leader:
    """Sends numbered heartbeats. Records the numbers of the responses, and the peers reported as unreachable."""

    def __init__(self, network):
        self.network, self.acknowledged, self.failures = network, [], []
        receiver = SimpleNamespace(
            receive=lambda response: self.acknowledged.append(response.context), unreachable=self.failures.append
        )
        self.peer = RaftPeer(
            "default:a",
            "default:b",
            ADDRESS,
            receiver,
            make_channel=lambda address: Channel(address, connector=network.connector(address)),
            metadata=dict,
            report_cluster=lambda _: None,
            silence=REQUEST_TIMEOUT,
        )

    def send(self, *numbers):
        for number in numbers:
            self.peer.send(replace(HEARTBEAT, context=number))


@asynccontextmanager
async def leading(follower):
    """Yield a :class:`Leader` that reaches ``follower`` in memory."""
    async with Server([follower]) as server, anyio.create_task_group() as tasks:
        leader = Leader(MemoryNetwork(tasks))
        leader.network.serve(ADDRESS, server.serve_stream)
        tasks.start_soon(leader.peer.run)
        yield leader
        tasks.cancel_scope.cancel()


async def test_responsive_raft_peer_keeps_its_connection_beyond_the_request_timeout():
    async with leading(Follower()) as leader:
        for number in (1, 2):
            leader.send(number)
            await anyio.sleep(1.5 * REQUEST_TIMEOUT)
        assert (leader.acknowledged, leader.failures, leader.network.connects) == ([1, 2], [], [ADDRESS])


async def test_silent_raft_peer_is_reported_unreachable_after_the_request_timeout():
    follower = Follower()
    follower.is_silent = True
    async with leading(follower) as leader:
        leader.send(1)
        await anyio.sleep(0.9 * REQUEST_TIMEOUT)
        assert leader.failures == []
        await anyio.sleep(0.6 * REQUEST_TIMEOUT)
        assert leader.failures == ["default:b"]


async def test_raft_messages_queued_for_a_failed_connection_are_not_sent_on_the_next():
    async with leading(Follower()) as leader:
        leader.network.down.add(ADDRESS)
        leader.send(1, 2)
        await until(lambda: leader.failures, seconds=REQUEST_TIMEOUT)
        leader.network.down.clear()
        leader.send(3)
        await anyio.sleep(REQUEST_TIMEOUT)
        assert (leader.acknowledged, leader.failures) == ([3], ["default:b"])


async def test_messages_of_an_unimplemented_raft_stream_are_resent_in_order_by_unary_calls():
    async with leading(UnaryFollower()) as leader:
        leader.send(1, 2, 3)
        await until(lambda: leader.acknowledged, seconds=REQUEST_TIMEOUT)
        leader.send(4)
        await until(lambda: len(leader.acknowledged) == 4, seconds=REQUEST_TIMEOUT)
        assert (leader.acknowledged, leader.failures) == ([1, 2, 3, 4], [])
