"""A Raft follower behind a slow or distant link, on virtual time."""

from contextlib import AsyncExitStack, asynccontextmanager
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net.model import NodeId
from orbit_net.raft import GrpcRaftTransport, KeyValueStore, MemoryStorage, RaftConfig, RaftConsensus, RaftService
from orbit_net.server import Server
from support.raftmembers import Member, stand
from support.slow_link import SlowLink, SlowNetwork

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("virtual_time")]

ADDRESSES = {NodeId(name): f"{name}:1" for name in "abc"}


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    """Virtual time would pass while a thread works."""

    async def run_sync(function, *arguments, **_):
        await anyio.lowlevel.checkpoint()
        return function(*arguments)

    monkeypatch.setattr(anyio.to_thread, "run_sync", run_sync)


class Subclass(GrpcRaftTransport):
    async def send_append_entries(self, target, request):
        return await super().send_append_entries(target, request)


def calls_of(transport):
    return SimpleNamespace(
        send_vote_request=transport.send_vote_request,
        send_append_entries=transport.send_append_entries,
        broadcast_heartbeat=transport.broadcast_heartbeat,
    )


@asynccontextmanager
async def lagging(link, count, size, *, compacted, kind=GrpcRaftTransport, only_calls=False):
    """Yield the network, the leader, and a follower behind ``link`` that has missed ``count`` values."""
    threshold = count if compacted else 10_000
    config = RaftConfig(election_timeout=(2, 4), heartbeat_interval=0.2, tick=0.2, snapshot_threshold=threshold)
    async with anyio.create_task_group() as tasks, AsyncExitStack() as stack:
        network, members = SlowNetwork(tasks), []
        for node, address in ADDRESSES.items():
            store, transport = KeyValueStore(), kind(node, ADDRESSES)
            transport._channels = ChannelFactory(settings=transport._settings, connector=network.connect)
            sender = calls_of(await stack.enter_async_context(transport)) if only_calls else transport
            consensus = await stack.enter_async_context(
                RaftConsensus(node, list(ADDRESSES), config, state_machine=store, storage=MemoryStorage())
            )
            network.serve(address, (await stack.enter_async_context(Server([RaftService(consensus)]))).serve_stream)
            await consensus.start(sender)
            members.append(Member(consensus, store, transport, address))
        leader, _, follower = members
        stand(leader.consensus)
        await anyio.sleep(1)
        leader.transport.update_node_address(NodeId("c"), "far:1")
        for number in range(count):
            await leader.kv.put(f"{number}", "x" * size)
        await anyio.sleep(1)
        network.serve(
            "far:1", (await stack.enter_async_context(Server([RaftService(follower.consensus)]))).serve_stream
        )
        network.links["far:1"] = link
        network.connects.clear()
        yield network, leader, follower
        await stack.aclose()
        await network.close()


@pytest.mark.parametrize(
    ("mbit", "queue", "count", "size", "compacted"),
    [
        (0.512, 0.1, 30, 100_000, False),
        (0.512, 30, 30, 100_000, True),
        (0.064, 30, 1, 300_000, False),
        (0.064, 0.1, 30, 10_000, True),
        (100, 0.1, 190, 100_000, True),
    ],
)
async def test_follower_catches_up_on_one_connection_in_twice_the_time_of_its_link(mbit, queue, count, size, compacted):
    link = SlowLink(0.1, mbit, queue)
    async with lagging(link, count, size, compacted=compacted) as (network, _, follower):
        with anyio.fail_after(2 * count * size / link.rate):
            while follower.store.values.get(f"{count - 1}") is None:
                await anyio.sleep(0.1)
        assert network.connects.count("far:1") == 1


async def test_three_methods_carry_a_batch_that_takes_longer_than_the_request_timeout():
    link = SlowLink(0.1, 0.256)
    async with lagging(link, 1, 600_000, compacted=False, only_calls=True) as (_, _, follower):
        with anyio.fail_after(2 * 600_000 / link.rate):
            while follower.store.values.get("0") is None:
                await anyio.sleep(0.1)


@pytest.mark.parametrize("kind", [GrpcRaftTransport, Subclass])
async def test_leader_abandons_a_link_that_is_cut_during_a_batch(kind):
    link = SlowLink(0.1, 0.064)
    async with lagging(link, 1, 500_000, compacted=False, kind=kind) as (network, *_):
        await anyio.sleep(20)
        link.silence()
        del network.links["far:1"]
        await anyio.sleep(13)
        assert network.connects.count("far:1") == 2
