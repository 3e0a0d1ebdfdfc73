"""Proposals and reads on any member, with ``RaftConfig(forward=True)``."""

from contextlib import asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._transports.raft.forwarding.forwarder import Forwarder
from orbit_net.client import Channel, TlsConfig
from orbit_net.errors import ConfigurationError, NotLeader, OutcomeUnknown, ProposalDropped, RaftError, RpcError
from orbit_net.model import NodeId
from orbit_net.observe import EntryPhase, ProposalEnded, ProposalStarted, observe
from orbit_net.proto.orbit.consensus import ForwardRequestProto, LogEntryProto, PeerMessageProto
from orbit_net.proto.orbit.consensus.services import RaftConsensusStub
from orbit_net.raft import (
    CoreConfig,
    GrpcRaftTransport,
    KeyValueStore,
    MemoryStorage,
    NodeLeave,
    RaftConfig,
    RaftConsensus,
    UserCommand,
)
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from support import raftmembers
from support.certificates import Authority
from support.raftmembers import CONFIG, running, stand
from support.settle import turns, until
from support.tcp_link import tcp_link

pytestmark = pytest.mark.anyio

FORWARD = replace(CONFIG, forward=True)
SECURED = ClusterSecurity(secret=ClusterSecret("what the nodes know"))
ONE = UserCommand(1)


class Counter(KeyValueStore):
    """Adds numbers, and returns the total in a form that JSON cannot hold. It raises after adding a negative one."""

    @property
    def total(self):
        return self.values.get("total", 0)

    def apply(self, index, command):
        match command:
            case UserCommand(int(number)):
                self.values["total"] = self.total + number
                if number < 0:
                    raise ProposalDropped("from apply")
                return {self.total}
        return super().apply(index, command)


@pytest.fixture(autouse=True)
def counters(monkeypatch):
    monkeypatch.setattr(raftmembers, "KeyValueStore", Counter)


@asynccontextmanager
async def three(config=FORWARD, **options):
    """Yield two followers and the leader. The first follower has completed its handshake."""
    async with running(config=config, **options) as cluster:
        await cluster.leader()
        await cluster["a"].consensus.read_index()
        await until(lambda: not any(member.consensus.catching_up for member in cluster))
        yield tuple(cluster)


@asynccontextmanager
async def meanwhile(*calls):
    """Run each awaitable in a task. Yield the list that gets their results and errors."""
    outcomes = []

    async def run(call):
        try:
            outcomes.append(await call)
        except RaftError as error:
            outcomes.append(error)

    async with anyio.create_task_group() as tasks:
        for call in calls:
            tasks.start_soon(run, call)
        await turns(5)
        yield outcomes


class HeldResponses(list):
    """Holds back the leader's responses to forwarded requests."""

    def __init__(self, monkeypatch):
        self._receive = Forwarder.receive
        monkeypatch.setattr(Forwarder, "receive", lambda *arguments: self.append(arguments))

    def discard(self):
        Forwarder.receive = self._receive

    def deliver(self):
        self.discard()
        for arguments in self:
            self._receive(*arguments)


@asynccontextmanager
async def proxied(follower, leader):
    async with tcp_link(int(leader.address.rpartition(":")[2])) as link:
        follower.transport.update_node_address(leader.consensus.node_id, f"127.0.0.1:{link.port}")
        await follower.consensus.read_index()
        yield link


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["open", "secret", "mutual TLS"])
async def test_any_member_takes_writes_and_reads(kind, tmp_path):
    security = SECURED if kind == "secret" else None
    if kind == "mutual TLS":
        authority = Authority()

        def security(name):
            pair = authority.issue(hosts=("localhost", "127.0.0.1", name)).write(tmp_path, name)
            return ClusterSecurity(tls=TlsConfig(ca=authority.pem, client_verification="required", **pair))

    async with three(security=security) as members:
        for number in range(1, 10):
            writer, reader = members[number % 3], members[(number + 1) % 3]
            applied = await writer.consensus.propose(ONE)
            assert applied.result == {number}
            assert await reader.consensus.read_index() >= applied.index
            assert reader.store.total == number
        assert await members[0].kv.compare_and_set("k", None, "é")
        assert await members[1].kv.get("k") == "é"


@pytest.mark.slow
async def test_equal_commands_wait_for_the_first_election_and_get_their_own_results():
    async with running(config=FORWARD) as cluster:
        calls = [member.consensus.propose(ONE) for member in cluster for _ in range(110)]
        async with meanwhile(*calls) as outcomes:
            stand(cluster["b"].consensus)
        outcomes.sort(key=lambda applied: applied.index)
        assert [applied.result for applied in outcomes] == [{number} for number in range(1, 331)]


@pytest.mark.slow
async def test_exception_of_apply_reaches_the_forwarding_caller_without_a_retry():
    async with three() as (a, _, leader):
        with pytest.raises(ProposalDropped, match="from apply"):
            await a.consensus.propose(UserCommand(-1))
        assert await leader.kv.get("total") == -1


async def test_entry_that_is_applied_before_the_response_keeps_its_result(monkeypatch):
    async with three() as (a, _, leader):
        held = HeldResponses(monkeypatch)
        async with meanwhile(a.consensus.propose(ONE)) as outcomes:
            await until(lambda: held)
            await leader.consensus.propose(ONE)
            await until(lambda: a.store.total == 2)
            held.deliver()
        assert outcomes[0].result == {1}


@pytest.mark.slow
async def test_command_whose_response_is_lost_with_the_connection_is_applied_once(monkeypatch):
    async with three() as (a, _, leader), proxied(a, leader) as link:
        held = HeldResponses(monkeypatch)
        async with meanwhile(a.consensus.propose(ONE)) as outcomes:
            await until(lambda: held)
            held.discard()
            await link.refuse()
            await link.restore()
        assert (outcomes[0].result, await leader.kv.get("total")) == ({1}, 1)


@pytest.mark.slow
async def test_applied_command_without_a_response_is_not_sent_to_the_next_leader(monkeypatch):
    async with three() as (a, b, leader):
        held = HeldResponses(monkeypatch)
        async with meanwhile(a.consensus.propose(ONE)) as outcomes:
            await until(lambda: held)
            held.discard()
            await leader.consensus.transfer_leadership(NodeId("b"))
        assert (type(outcomes[0]), await b.kv.get("total")) == (OutcomeUnknown, 1)


@pytest.mark.slow
@pytest.mark.parametrize("successor", "ab")
async def test_calls_to_a_silent_leader_complete_under_the_next_one(successor):
    async with three() as (a, b, leader), proxied(a, leader) as link:
        await link.silence()
        async with meanwhile(a.consensus.propose(ONE)) as writes, meanwhile(a.kv.get("absent")) as reads:
            await leader.consensus.transfer_leadership(NodeId(successor))
            await until(lambda: writes and reads)
        await link.restore()
        assert (writes[0].result, reads, await b.kv.get("total")) == ({1}, [None], 1)


@pytest.mark.slow
async def test_command_that_a_snapshot_covers_has_an_unknown_outcome():
    async with three(replace(FORWARD, snapshot_threshold=2)) as (a, _, leader), proxied(leader, a) as link:
        await link.refuse()
        async with meanwhile(a.consensus.propose(ONE)) as outcomes:
            await until(lambda: leader.store.total == 1)
            index = leader.consensus.status().commit
            while leader.consensus.storage.snapshot.index < index + 50:
                await leader.kv.put("k", 1)
            await link.restore()
        assert (type(outcomes[0]), await a.kv.get("total")) == (OutcomeUnknown, 1)


async def test_read_does_not_join_a_request_in_flight(monkeypatch):
    async with three() as (a, _, leader):
        held = HeldResponses(monkeypatch)
        async with meanwhile(a.consensus.read_index()):
            await until(lambda: held)
            index = await leader.kv.put("k", 1)
            async with meanwhile(a.consensus.read_index()) as later:
                held.deliver()
        assert later == [index]


async def test_write_that_timed_out_does_not_overtake_the_next_one():
    async with three() as (a, _, leader), proxied(a, leader) as link:
        await link.silence()
        with pytest.raises(OutcomeUnknown, match="timed out"):
            await a.consensus.propose(UserCommand({"Put": {"key": "k", "value": 1}}), timeout=0.05)
        a.transport.update_node_address(NodeId("c"), leader.address)
        await a.kv.put("k", 2)
        await link.restore()
        await turns(50)
        assert await a.kv.get("k") == 2


async def test_request_to_a_node_without_members_names_the_remedy():
    transport = GrpcRaftTransport(NodeId("a"), {})
    async with RaftConsensus(NodeId("a"), [], FORWARD, state_machine=Counter(), storage=MemoryStorage()) as node:
        await node.start(transport)
        for call in (node.propose(ONE, timeout=0.01), node.read_index(timeout=0.01)):
            with pytest.raises(NotLeader, match="knows no members; list them in cluster_nodes"):
                await call


async def test_command_that_is_abandoned_without_a_leader_is_never_sent():
    async with running(config=FORWARD) as cluster:
        node = cluster["a"].consensus
        for call in (node.propose(ONE, timeout=0.01), node.read_index(timeout=0.01)):
            with pytest.raises(NotLeader, match=r"no leader is known.*timed out.*a new group needs every voter"):
                await call
        with anyio.move_on_after(0.01):
            await node.propose(ONE)
        await cluster.leader()
        assert (await node.propose(ONE)).result == {1}


async def test_closing_fails_sent_commands_as_unknown_and_queued_ones_as_dropped(monkeypatch):
    async with three() as (a, _, _):
        held = HeldResponses(monkeypatch)
        async with meanwhile(a.consensus.propose(ONE)) as sent:
            await until(lambda: held)
            async with meanwhile(a.consensus.propose(ONE)) as queued, meanwhile(a.consensus.aclose()):
                pass
        assert (type(sent[0]), type(queued[0])) == (OutcomeUnknown, ProposalDropped)


async def test_size_and_backlog_of_queued_commands_are_limited():
    config = replace(FORWARD, core=CoreConfig(max_bytes=100, max_uncommitted=150))
    async with running(config=config) as cluster:
        node = cluster["a"].consensus
        with pytest.raises(ProposalDropped, match="102 bytes; 1 to 100"):
            await node.propose(UserCommand("x" * 100))
        async with meanwhile(node.propose(UserCommand("x" * 90))):
            with pytest.raises(ProposalDropped, match="too much uncommitted data"):
                await node.propose(UserCommand("x" * 90))
            await cluster.leader()


@pytest.mark.slow
@pytest.mark.parametrize("security", [None, SECURED], ids=["open", "secret"])
async def test_learner_forwards_within_the_limits_of_a_plain_leader_until_it_is_removed(security):
    async with running("a", config=replace(CONFIG, core=CoreConfig(max_bytes=200)), security=security) as cluster:
        leader = await cluster.leader()
        learner = await cluster.start("d", config=FORWARD, security=security)
        await leader.consensus.add_node(NodeId("d"), learner.address, learner=True)
        assert (await learner.consensus.propose(ONE)).result == {1}
        with pytest.raises(ProposalDropped, match="1 to 200"):
            await learner.kv.put("k", "x" * 200)
        await leader.consensus.remove_node(NodeId("d"))
        await until(lambda: not learner.consensus.status().membership.learners)
        for call in (learner.consensus.propose(ONE), learner.consensus.read_index()):
            with pytest.raises(NotLeader, match="not a member"):
                await call
        assert await leader.kv.get("total") == 1


async def test_changes_of_members_and_the_fences_of_the_key_space_are_not_forwarded():
    async with three() as (a, _, leader):
        node = a.consensus
        fences = node.propose(ONE, forward=False), node.read_index(forward=False)
        for call in (node.propose(NodeLeave(NodeId("b"))), *fences):
            with pytest.raises(NotLeader):
                await call
        assert (await leader.consensus.propose(ONE, forward=False)).result == {1}


@pytest.mark.parametrize(
    ("security", "has_cluster_id", "membership", "status"),
    [
        (None, False, b"", Status.PERMISSION_DENIED),
        (SECURED, True, b"", Status.PERMISSION_DENIED),
        (None, True, b"{}", Status.INVALID_ARGUMENT),
    ],
    ids=["no cluster ID", "no secret", "membership"],
)
async def test_leader_rejects_an_invalid_forwarded_request(security, has_cluster_id, membership, status):
    async with three(security=security) as (a, _, leader), Channel(leader.address) as channel:
        entries = [LogEntryProto(command="1", membership=membership)]
        request = ForwardRequestProto(term=a.consensus.get_current_term(), member_id="a", number=1, entries=entries)
        metadata = a.consensus.recognition.metadata if has_cluster_id else {}
        with pytest.raises(RpcError) as caught:
            async with RaftConsensusStub(channel).exchange(metadata=metadata) as stream:
                await stream.send_message(PeerMessageProto(forward_request=request))
                await stream.recv_message()
        assert (caught.value.status, await leader.kv.get("total")) == (status, None)


async def test_transport_that_cannot_forward_gives_not_leader_with_the_reason(monkeypatch):
    def own_transport(*arguments):
        inner = GrpcRaftTransport(*arguments)
        return SimpleNamespace(run=inner.run, send=inner.send, update_node_address=inner.update_node_address)

    monkeypatch.setattr(raftmembers, "GrpcRaftTransport", own_transport)
    async with running(config=FORWARD) as cluster:
        leader = await cluster.leader()
        assert (await leader.consensus.propose(ONE)).result == {1}
        for call in (cluster["a"].kv.put("k", 1), cluster["a"].kv.get("k")):
            with pytest.raises(NotLeader, match="SimpleNamespace cannot carry") as caught:
                await call
            assert caught.value.leader_id == NodeId("c")


async def test_forwarded_proposal_is_observed_once_and_carries_its_trace_context():
    ended, phases = [], []
    async with three() as (a, _, _):
        with (
            observe(lambda event: event.fields.append(("trace", "1")), ProposalStarted),
            observe(ended.append, ProposalEnded),
            observe(phases.append, EntryPhase),
        ):
            await a.consensus.propose(ONE)
    assert [(event.node, event.outcome) for event in ended] == [("default:a", "applied")]
    assert (phases[0].node, phases[0].phase, phases[0].fields) == ("default:c", "append", (("trace", "1"),))


def test_forward_must_be_a_bool():
    with pytest.raises(ConfigurationError, match=r"RaftConfig\.forward"):
        RaftConfig(forward="no")
