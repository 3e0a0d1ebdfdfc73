"""The client addresses of embedded key spaces, when Raft's addresses change."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.keyspace import Keyspace, KeyspaceServer
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import MemberAddRequest, MemberListRequest, PutRequest
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub
from orbit_net.raft import GrpcRaftTransport, MemoryStorage, RaftConsensus, RaftService
from orbit_net.server import Server
from orbit_net.testing import virtual_time
from support.etcd_server import free_ports
from support.keyspace_cluster import CONFIG
from support.raftmembers import stand

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.posix("loopback must deliver synchronously")]

A, B = NodeId("a"), NodeId("b")


class Member:
    async def start(self, stack, node, peers, clients):
        self._enter = stack.enter_async_context
        self.keyspace = Keyspace()
        self.raft = await self._enter(
            RaftConsensus(node, list(peers), CONFIG, state_machine=self.keyspace, storage=MemoryStorage())
        )
        self.etcd = await self._enter(KeyspaceServer(self.raft, self.keyspace, addresses=clients))
        await self.raft.start(GrpcRaftTransport(node, peers))
        self.server = await self.serve(peers[node])
        self.channel = await self._enter(Channel(peers[node]))
        return self

    async def serve(self, address, *, etcd=True):
        server = await self._enter(Server([RaftService(self.raft), *(self.etcd.services if etcd else ())]))
        await server.listen(address)
        return server

    async def put(self):
        await KvStub(self.channel).put(PutRequest(key=b"k"))

    async def client_address_of_a(self):
        members = (await ClusterStub(self.channel).member_list(MemberListRequest())).members
        return members[0].client_ur_ls[0].removeprefix("http://")


@pytest.fixture
def at():
    names = ["old", "new", "client", "b"]
    return {name: f"127.0.0.1:{port}" for name, port in zip(names, free_ports(len(names)), strict=True)}


@asynccontextmanager
async def leader_and_follower(at, client="old"):
    peers = {A: at["old"], B: at["b"]}
    async with virtual_time(), AsyncExitStack() as stack:
        a, b = [await Member().start(stack, node, peers, {**peers, A: at[client]}) for node in peers]
        stand(a.raft)
        assert await b.raft.wait_leader() == A
        yield a, b


async def test_client_address_that_is_the_raft_address_follows_it(at):
    async with leader_and_follower(at) as (a, b):
        await b.put()
        await a.serve(at["new"])
        await a.raft.move_node(A, at["new"])
        await a.server.aclose()
        await b.put()
        assert await b.client_address_of_a() == at["new"]


@pytest.mark.parametrize("client", ["client", "old"])
@pytest.mark.parametrize("raft_port", ["without the etcd API", "unreachable"])
async def test_separate_client_address_stays_when_raft_moves(at, client, raft_port):
    async with leader_and_follower(at, client) as (a, b):
        await a.serve(at["client"])
        if raft_port != "unreachable":
            await a.serve(at["new"], etcd=False)
        await a.raft.move_node(A, at["new"])
        assert await b.client_address_of_a() == at[client]
        await b.put()


@pytest.mark.release
async def test_no_write_is_forwarded_to_another_cluster_at_the_old_address(at):
    async with leader_and_follower(at) as (a, b), AsyncExitStack() as stack:
        await a.raft.move_node(A, at["new"])
        await a.server.aclose()
        other = await Member().start(stack, A, {A: at["old"]}, {})
        await other.raft.wait_leader()
        with pytest.raises(RpcError, match="UNAVAILABLE"):
            await b.put()
        assert other.keyspace.versions.get(b"k") is None


async def test_removed_member_is_added_again_with_its_log(at):
    async with leader_and_follower(at) as (a, b):
        await a.raft.remove_node(B)
        await anyio.sleep(1)
        added = await ClusterStub(a.channel).member_add(MemberAddRequest(peer_ur_ls=[f"http://{at['b']}"]))
        assert (added.member.name, added.member.is_learner) == ("b", False)
        await b.put()
