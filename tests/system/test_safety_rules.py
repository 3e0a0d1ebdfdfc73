"""Each safety rule, applied to each class that stores data: a test is a row of the table, and an adapter a column.

``EmbeddedNode`` and ``OrbitNode`` have two columns each, one with only transactions and one with only Raft.
"""

import shutil
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace

import anyio
import pytest

from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, OrbitError, TransactionRefused
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.node import EmbeddedNode, NodeConfig, OrbitNode
from orbit_net.raft import (
    DurableStorage,
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
)
from orbit_net.server import Server
from orbit_net.transactions import (
    MemoryLog,
    MemoryVoteLog,
    ParticipantConfig,
    TransactionId,
    TransactionNode,
    TransactionOperation,
)
from support.embedded_nodes import ACCOUNTS, peers_named
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

MEMORY = ":memory:"
ELECTION = (0.2, 0.4)
REMEMBERED = 4
LOST = NodeId("lost")


# --- the adapters: Adapter(name, peers, folder) builds a node, and running() runs it ---


class Latest:
    def initial(self, actor):
        return "initial"

    def apply(self, state, operation):
        return operation.operation_data


class Host:
    """Stores a value in actors on all nodes."""

    async def write(self, value):
        await self.transactions.coordinator.transact([(account, "set", value) for account in ACCOUNTS])

    async def read(self):
        [value] = set((await self.transactions.coordinator.snapshot(ACCOUNTS)).values())
        return value

    def own_account(self):
        owner_of = self.transactions.sender.resolver.cached_owner
        return next(account for account in ACCOUNTS if owner_of(account) == self.transactions.node_id)

    async def vote(self, identity):
        account = self.own_account()
        operation = TransactionOperation("1", account, "set", "voted")
        await self.transactions.participants.prepare(account, identity, [operation])

    async def resolve_lost(self):
        return await self.transactions.resolve_lost(LOST, hosts=map(NodeId, "abc"))


class Member:
    """Stores a value in a Raft group."""

    async def write(self, value):
        await self._across_elections(ReplicatedKeyValue(self.raft).put, "key", value)

    async def read(self):
        return await self._across_elections(ReplicatedKeyValue(self.raft).get, "key")

    async def _across_elections(self, call, *arguments):
        with anyio.fail_after(30):
            while True:
                await until(self.raft.get_leader)
                with suppress(OrbitError):
                    return await call(*arguments)


class TransactionPart(Host):
    def __init__(self, name, peers, folder):
        hosting = NodeCapabilities(("Account",))
        ports = {peer: int(address.rpartition(":")[2]) for peer, address in peers.items()}
        resolver = StaticNodeResolver(NodeInfo(NodeId(peer), "127.0.0.1", ports[peer], hosting) for peer in peers)
        logs = {"log": MemoryLog(), "votes": MemoryVoteLog()} if folder == MEMORY else {"directory": folder}
        config = ParticipantConfig(remembered=REMEMBERED)
        self.transactions = TransactionNode(NodeId(name), resolver, participant_config=config, **logs)
        self.transactions.register("Account", Latest())
        self.address = peers[name]

    @asynccontextmanager
    async def running(self):
        async with self.transactions, Server([self.transactions.service]) as server:
            await server.listen(self.address)
            yield self


class RaftPart(Member):
    def __init__(self, name, peers, folder):
        addresses = {NodeId(peer): address for peer, address in peers.items()}
        storage = MemoryStorage() if folder == MEMORY else folder and DurableStorage(folder)
        config = RaftConfig(election_timeout=ELECTION, forward=True)
        self.raft = RaftConsensus(NodeId(name), list(addresses), config, state_machine=KeyValueStore(), storage=storage)
        self.transport = GrpcRaftTransport(NodeId(name), addresses)
        self.address = peers[name]

    @asynccontextmanager
    async def running(self):
        async with self.raft, Server([RaftService(self.raft)]) as server:
            await self.raft.start(self.transport)
            await server.listen(self.address)
            yield self


class WholeNode:
    @asynccontextmanager
    async def running(self):
        async with self.node:
            yield self


class EmbeddedHost(WholeNode, Host):
    def __init__(self, name, peers, folder):
        hosts = {"Account": list(peers)}
        self.node = EmbeddedNode(name, peers, data=folder, hosts=hosts, participants={"Account": Latest()})
        self.transactions = self.node.transactions

    async def resolve_lost(self):
        return await self.node.resolve_lost(LOST)


class EmbeddedMember(WholeNode, Member):
    def __init__(self, name, peers, folder):
        self.node = EmbeddedNode(name, peers, data=folder, state_machine=KeyValueStore())
        self.raft = self.node.raft


def node_config(name, peers, folder, *, has_raft, **sections):
    node = {"name": name, "raft": has_raft} | ({"data": str(folder)} if folder else {})
    return NodeConfig.load(environment={}, node=node, peers=peers, **sections)


class OrbitHost(WholeNode, Host):
    def __init__(self, name, peers, folder):
        config = node_config(name, peers, folder, has_raft=False)
        self.node = OrbitNode(replace(config, participants=ParticipantConfig(remembered=REMEMBERED)))
        self.node.register_participant("Account", Latest())
        self.transactions = self.node.transactions


class OrbitMember(WholeNode, Member):
    def __init__(self, name, peers, folder):
        raft = {"election_timeout": list(ELECTION), "forward": True}
        self.node = OrbitNode(node_config(name, peers, folder, has_raft=True, raft=raft), state_machine=KeyValueStore())
        self.raft = self.node.raft


HOSTS = [TransactionPart, EmbeddedHost, OrbitHost]
MEMBERS = [RaftPart, EmbeddedMember, OrbitMember]
ALL = HOSTS + MEMBERS


def applies_to(adapters, but=()):
    """Parametrize a test. ``but`` has the reason for each cell that is left out."""
    return pytest.mark.parametrize("adapter", [adapter for adapter in adapters if adapter not in but])


@pytest.fixture
def run(adapter):
    """Return a context that runs some nodes of the cluster a, b, c on their folders in ``root``, and yields them."""
    peers = peers_named(*"abc")

    @asynccontextmanager
    async def running(names, root):
        async with AsyncExitStack() as stack:
            yield [await stack.enter_async_context(adapter(name, peers, root / name).running()) for name in names]

    return running


async def write_on_all(run, root, value):
    async with run("abc", root) as nodes:
        await nodes[0].write(value)
        assert [await node.read() for node in nodes] == [value] * 3


async def back_up_and_run_on(run, root):
    """Leave the value "old" in the folders of ``backup``, and "new" in those of ``live``."""
    await write_on_all(run, root / "live", "old")
    shutil.copytree(root / "live", root / "backup")
    await write_on_all(run, root / "live", "new")


async def refusal_of(starting):
    """Return the error of a node's start. An ``OrbitNode`` starts for its actors' sake, and refuses its states."""
    with pytest.raises(OrbitError) as raised:
        async with starting as [node]:
            await node.read()
    return str(raised.value)


# --- memory only by name ---


@applies_to(ALL)
async def test_node_without_a_folder_is_refused(adapter):
    with pytest.raises(ConfigurationError, match=r"directory=|storage=|data=|node\.data"):
        adapter("a", peers_named("a"), None)


@applies_to(ALL, but=dict.fromkeys([EmbeddedHost, EmbeddedMember], "an EmbeddedNode has no mode in memory"))
async def test_node_that_asks_for_memory_serves_without_files(adapter, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with adapter("a", peers_named("a"), MEMORY).running() as node:
        await node.write("new")
        assert await node.read() == "new"
    assert not list(tmp_path.iterdir())


# --- a log knows its owner ---


@applies_to(ALL)
async def test_foreign_folder_is_refused(run, tmp_path):
    await write_on_all(run, tmp_path, "new")
    shutil.copytree(tmp_path / "a", tmp_path / "mixed up" / "b")
    assert "belongs to the node 'default:a'" in await refusal_of(run("b", tmp_path / "mixed up"))


@applies_to(ALL)
async def test_relative_folder_stays_when_the_program_changes_directory(adapter, tmp_path, monkeypatch):
    peers = peers_named("a")
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path)
    node = adapter("a", peers, "data")
    monkeypatch.chdir("elsewhere")
    async with node.running():
        await node.write("new")
    async with adapter("a", peers, tmp_path / "data").running() as restarted:
        assert await restarted.read() == "new"
    assert not list((tmp_path / "elsewhere").iterdir())


# --- a missing folder, or an older copy: a host has the only copy of its states, and a member catches up ---


@applies_to(HOSTS)
async def test_host_with_a_missing_folder_is_refused(run, tmp_path):
    await write_on_all(run, tmp_path, "new")
    async with run("ac", tmp_path):
        refusal = await refusal_of(run("b", tmp_path / "empty"))
        assert "in another folder" in refusal or "has lost the transaction log" in refusal
        async with run("b", tmp_path) as [b]:
            assert await b.read() == "new"


@applies_to(MEMBERS)
async def test_members_with_missing_folders_found_no_second_group_and_catch_up(run, tmp_path):
    await write_on_all(run, tmp_path, "new")
    async with run("ab", tmp_path / "empty") as emptied:
        with pytest.raises(TimeoutError), anyio.fail_after(1):
            await emptied[0].raft.wait_leader(30)
        async with run("c", tmp_path):
            assert [await node.read() for node in emptied] == ["new", "new"]


@applies_to(HOSTS)
async def test_host_on_an_older_copy_is_refused(run, tmp_path):
    await back_up_and_run_on(run, tmp_path)
    async with run("ac", tmp_path / "live"):
        assert "is an older copy" in await refusal_of(run("b", tmp_path / "backup"))
        async with run("b", tmp_path / "live") as [b]:
            assert await b.read() == "new"


@applies_to(MEMBERS)
async def test_member_on_an_older_copy_catches_up(run, tmp_path):
    await back_up_and_run_on(run, tmp_path)
    async with run("ac", tmp_path / "live"), run("b", tmp_path / "backup") as [b]:
        assert await b.read() == "new"


# --- honest use is never refused ---


@applies_to(ALL)
async def test_restarts_are_accepted_also_while_the_peers_are_down(run, tmp_path):
    await write_on_all(run, tmp_path, "old")
    for _ in range(2):
        async with run("b", tmp_path):
            pass
    async with run("bac", tmp_path) as [b, *_]:
        assert await b.read() == "old"
        await b.write("new")
        assert await b.read() == "new"


@applies_to(ALL)
async def test_folders_that_are_restored_together_are_accepted(run, tmp_path):
    await back_up_and_run_on(run, tmp_path)
    shutil.rmtree(tmp_path / "live")
    shutil.copytree(tmp_path / "backup", tmp_path / "live")
    async with run("abc", tmp_path / "live") as nodes:
        assert [await node.read() for node in nodes] == ["old"] * 3


# --- nothing is resolved on a guess. Raft is left out: it has no outcome that an operator resolves ---


def lost_transaction(number):
    return TransactionId.generate(LOST, log_id=7, number=number)


@applies_to(HOSTS, but={EmbeddedHost: "its history has a fixed length, which takes 10,000 commits to exceed"})
async def test_host_that_cannot_know_an_outcome_says_so(run, tmp_path):
    async with run("abc", tmp_path) as [a, b, _]:
        await a.write("old")
        identities = [lost_transaction(number) for number in range(1, 3 + REMEMBERED)]
        await b.vote(identities[0])
        for identity in identities:
            await a.vote(identity)
            await a.transactions.participants.commit(a.own_account(), identity)
        with pytest.raises(TransactionRefused, match="default:a cannot know"):
            await b.resolve_lost()
        assert identities[0] in b.transactions.service.in_doubt_transactions


@applies_to(HOSTS)
async def test_transaction_stays_in_doubt_while_the_host_that_knows_its_outcome_is_down(run, tmp_path):
    identity = lost_transaction(1)
    async with run("bc", tmp_path) as [b, _]:
        async with run("a", tmp_path) as [a]:
            await a.write("old")
            await a.vote(identity)
            await b.vote(identity)
            await a.transactions.participants.commit(a.own_account(), identity)
        with pytest.raises(TransactionRefused, match="without default:a"):
            await b.resolve_lost()
        async with run("a", tmp_path):
            assert await b.resolve_lost() == {identity: True}
