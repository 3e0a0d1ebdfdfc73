"""``RaftMember`` on a program's own server: its arguments, its readiness and its hand-over."""

from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from orbit_net.errors import ConfigurationError, OutcomeUnknown, StateMachineFailed
from orbit_net.health import ServingStatus
from orbit_net.model import NodeId
from orbit_net.raft import (
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftMember,
    ReplicatedKeyValue,
    UserCommand,
)
from support.embedded_nodes import peers_named, secret
from support.raft_in_memory import A, Ledger
from support.settle import until

pytestmark = pytest.mark.anyio


def is_ready(member):
    return member.health.get("readiness") is ServingStatus.SERVING


def new_member(node, addresses, **options):
    return RaftMember(node, addresses, **{"state_machine": KeyValueStore(), "storage": MemoryStorage(), **options})


@asynccontextmanager
async def group(**options):
    """Yield three ready members, the leader first, and the server of each."""
    addresses = {NodeId(name): address for name, address in peers_named("a", "b", "c").items()}
    servers = {}
    async with AsyncExitStack() as stack:
        for node, address in addresses.items():
            member = await stack.enter_async_context(new_member(node, addresses, **options))
            assert not is_ready(member)
            servers[member] = await stack.enter_async_context(member.server())
            await servers[member].listen(address)
        await until(lambda: all(map(is_ready, servers)))
        yield sorted(servers, key=lambda member: not member.raft.is_leader()), servers


@pytest.mark.slow
@pytest.mark.parametrize("is_secured", [False, True])
async def test_any_member_writes_and_reads(is_secured):
    async with group(security=secret() if is_secured else None) as (members, _):
        await ReplicatedKeyValue(members[1].raft).put("colour", "green")
        assert [await ReplicatedKeyValue(member.raft).get("colour") for member in members] == ["green"] * 3


@pytest.mark.slow
@pytest.mark.parametrize("end", ["drain", "aclose"])
async def test_leader_that_stops_hands_over_and_is_not_ready(end):
    async with group() as ([leader, *others], servers):
        await (servers[leader].drain(1) if end == "drain" else leader.aclose())
        assert not is_ready(leader)
        assert any(member.raft.is_leader() for member in others)


@pytest.mark.slow
async def test_follower_that_hears_its_leader_but_cannot_reach_it_is_not_ready(monkeypatch):
    monkeypatch.setattr("orbit_net._transports.raft.member.duties._INTERVAL", 0.02)
    monkeypatch.setattr("orbit_net._transports.raft.member.duties._ELECTIONS", 0.25)
    transports, run = {}, GrpcRaftTransport.run

    async def recorded(self, receiver, *, task_status):
        transports[self.node_id] = self
        await run(self, receiver, task_status=task_status)

    monkeypatch.setattr(GrpcRaftTransport, "run", recorded)
    config = RaftConfig(forward=True, election_timeout=(1, 2), proposal_timeout=1)
    async with group(config=config) as ([leader, follower, _], servers):
        transport = transports[follower.raft.node_id]
        [unused] = peers_named("unused").values()
        transport.update_node_address(leader.raft.node_id, unused)
        await until(lambda: not is_ready(follower))
        assert follower.raft.get_leader() == leader.raft.node_id
        transport.update_node_address(leader.raft.node_id, servers[leader].addresses[0])
        await until(lambda: is_ready(follower))


async def test_member_whose_raft_fails_is_not_ready_and_raises_the_cause():
    class Failing(Ledger):
        def apply(self, index, command):
            raise StateMachineFailed("the database is locked")

    async with new_member(A, {A: "127.0.0.1:50051"}, state_machine=Failing()) as member:
        await member.wait_ready()
        assert is_ready(member)
        with pytest.raises(OutcomeUnknown):
            await member.raft.propose(UserCommand(1))
        with pytest.raises(StateMachineFailed, match="locked"):
            await member.wait_stopped()
        await until(lambda: not is_ready(member))


@pytest.mark.parametrize(
    ("options", "remedy"), [({"config": RaftConfig()}, "forward=True"), ({"storage": None}, "storage=")]
)
async def test_arguments_that_cannot_work_are_refused(options, remedy):
    with pytest.raises(ConfigurationError, match=remedy):
        new_member(A, {A: "127.0.0.1:50051"}, **options)
