"""RaftConsensus on a transport with only the three methods of Orbit-RS's trait, or one that overrides them."""

from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace

import anyio
import pytest

from orbit_net.errors import ConfigurationError, NotLeader, OutcomeUnknown
from orbit_net.raft import (
    AppendEntriesResponse,
    GrpcRaftTransport,
    RaftConsensus,
    RaftService,
    RaftTransport,
    UserCommand,
)
from orbit_net.server import Server
from support.raft_in_memory import (
    CONFIG,
    A,
    B,
    BasicCallTransport,
    C,
    CallTransport,
    D,
    Disk,
    Ledger,
    MessageTransport,
    basic,
    eventually,
    in_no_time,
    memory_cluster,
    warnings_of,
)

pytestmark = [pytest.mark.anyio, pytest.mark.slow(all_loops=True), pytest.mark.usefixtures("virtual_time")]
sockets = pytest.mark.posix("Unix sockets deliver synchronously")

COMPACTING = replace(CONFIG, snapshot_threshold=2)


class BasicResponses(CallTransport):
    async def call(self, target, request):
        return basic(await super().call(target, request))


TRANSPORTS = pytest.mark.parametrize("transport", [CallTransport, BasicCallTransport])


async def write(raft, *values):
    for value in values:
        await raft.propose(UserCommand(value))


@TRANSPORTS
async def test_three_methods_elect_replicate_and_read_without_a_warning(transport, caplog):
    calls = Counter()

    class Counting(transport, RaftTransport):
        async def broadcast_heartbeat(self, nodes, request):
            calls[len(nodes)] += 1
            return await super().broadcast_heartbeat(nodes, request)

    async with memory_cluster(transport=Counting) as cluster:
        leader = await cluster.leader()
        await write(leader, 1, 2)
        await leader.read_index()
        await eventually(lambda: all(machine.items == [1, 2] for machine in cluster.machines.values()))
    assert list(calls) == [1]
    assert [text for text in warnings_of(caplog) if "empty log" not in text and "caught up" not in text] == []


@TRANSPORTS
async def test_leader_whose_calls_hang_confirms_no_read_and_follows_its_successor(transport):
    async with memory_cluster(transport=transport) as cluster:
        old = await cluster.leader()
        cluster.isolated = {old.node_id}
        with pytest.raises(OutcomeUnknown):
            await old.propose(UserCommand("lost"), timeout=0.1)
        with pytest.raises(NotLeader):
            await old.read_index()
        await write(await cluster.leader(), "kept")
        cluster.isolated = set()
        await eventually(lambda: cluster.machines[old.node_id].items == ["kept"], 3)


async def test_hung_peer_has_a_bounded_number_of_calls_and_is_reached_as_soon_as_it_is_back():
    open_calls = Counter()

    class Counting(CallTransport):
        async def call(self, target, request):
            open_calls[target] += 1
            try:
                return await super().call(target, request)
            finally:
                open_calls[target] -= 1

    async with memory_cluster(transport=Counting) as cluster:
        leader, [hung, _] = await cluster.leader(), cluster.followers()
        cluster.isolated = {hung}
        for _ in range(70):
            await leader.read_index()
        await write(leader, 1)
        await anyio.sleep(0.1)
        assert open_calls[hung] == 64
        cluster.isolated = set()
        await eventually(lambda: cluster.machines[hung].items == [1], 2)


@TRANSPORTS
async def test_log_is_kept_whole_so_that_an_emptied_follower_catches_up(transport, caplog):
    async with memory_cluster(transport=transport, config=COMPACTING) as cluster:
        leader, [follower, _] = await cluster.leader(), cluster.followers()
        await write(leader, *range(6))
        await anyio.sleep(0.5)
        await cluster.stop(follower)
        del cluster.disks[follower]
        restarted = await cluster.start(follower)
        await eventually(lambda: cluster.machines[follower].items == [*range(6)] and not restarted.catching_up)
        assert leader.is_leader()
    assert sum(text.startswith(f"{leader.node_id} does not compact") for text in warnings_of(caplog)) == 1


@pytest.mark.parametrize("transport", [CallTransport, BasicCallTransport, BasicResponses])
async def test_emptied_node_elects_no_leader_that_lacks_an_acknowledged_write(transport):
    config = replace(CONFIG, core=replace(CONFIG.core, pre_vote=False))
    async with memory_cluster(transport=transport, config=config) as cluster:
        leader, [behind, emptied] = await cluster.leader(), cluster.followers()
        await cluster.stop(behind)
        await write(leader, "precious")
        await cluster.stop(leader.node_id, emptied)
        del cluster.disks[emptied]
        await cluster.start(emptied)
        with pytest.raises(OutcomeUnknown):
            await (await cluster.start(behind)).wait_leader(6)
        await cluster.start(leader.node_id)
        await eventually(lambda: all(machine.items == ["precious"] for machine in cluster.machines.values()))


async def test_changes_of_members_and_transfers_are_refused_and_change_nothing():
    async with memory_cluster([A], transport=CallTransport) as cluster:
        raft = cluster.nodes[A]
        before = raft.status()
        for call in (
            raft.add_node(B, "b:1"),
            raft.remove_node(A),
            raft.move_node(A, "a:1"),
            raft.transfer_leadership(B),
        ):
            with pytest.raises(ConfigurationError, match="only the three methods"):
                await call
        assert raft.status() == before


@pytest.mark.parametrize(
    ("config", "transport", "needed"),
    [(COMPACTING, CallTransport, "a snapshot"), (CONFIG, BasicCallTransport, "an entry with a membership")],
    ids=["snapshot", "membership"],
)
async def test_log_of_another_transport_that_cannot_be_carried_is_an_error(config, transport, needed, caplog):
    async with memory_cluster(transport=MessageTransport, config=config) as cluster:
        await write(await cluster.leader(), *range(6))
        await anyio.sleep(0.5)
        await cluster.stop(A, B, C)
        del cluster.disks[C]
        cluster.transport = transport
        for node in (A, B, C):
            await cluster.start(node)
        await eventually(lambda: f"default:c cannot catch up: it needs {needed}" in caplog.text)
        await write(await cluster.leader(), "more")
        assert cluster.nodes[C].status().last_index == 0


@pytest.mark.parametrize(
    ("change", "logged"),
    [
        (lambda response: replace(response, sender=""), "an unnamed node"),
        (lambda response: replace(response, sender=str(D)), "got one from default:d"),
        (lambda response: replace(response, context=response.context + 1), "another Raft request"),
        (lambda response: None, "returned NoneType"),
    ],
    ids=["no sender", "another sender", "another request", "no response"],
)
async def test_response_that_is_not_the_targets_to_this_request_is_logged_and_not_counted(change, logged, caplog):
    class Confused(CallTransport):
        is_confused = False

        async def call(self, target, request):
            response = await super().call(target, request)
            return change(response) if self.is_confused and isinstance(response, AppendEntriesResponse) else response

    async with memory_cluster([A, B], transport=Confused) as cluster:
        leader = await cluster.leader()
        Confused.is_confused = True
        with pytest.raises(OutcomeUnknown):
            await leader.propose(UserCommand(1), timeout=0.5)
        await eventually(lambda: any(logged in text for text in warnings_of(caplog)))
        assert cluster.machines[leader.node_id].items == []


# --- over gRPC -----------------------------------------------------------------------------------


class Wrapper:
    """The three methods, on a GrpcRaftTransport that nothing opens."""

    def __init__(self, node, addresses):
        inner = GrpcRaftTransport(node, addresses)
        self.send_vote_request = inner.send_vote_request
        self.send_append_entries = inner.send_append_entries
        self.broadcast_heartbeat = inner.broadcast_heartbeat
        self.aclose = inner.aclose


class Overriding(GrpcRaftTransport):
    """Counts the entries that pass through its override."""

    entries = 0

    async def send_append_entries(self, target, request):
        self.entries += len(request.entries)
        return await super().send_append_entries(target, request)


class OverridingSend(Overriding):
    def send(self, message):
        self.entries += len(getattr(message, "entries", ()))
        super().send(message)


async def start_over_grpc(stack, folder, node, members, kind, config=CONFIG):
    addresses = {each: f"unix:{folder}/{each.key}" for each in (A, B)}
    machine, transport = Ledger(), kind(node, addresses)
    stack.push_async_callback(transport.aclose)
    raft = await stack.enter_async_context(RaftConsensus(node, members, config, state_machine=machine, storage=Disk()))
    server = await stack.enter_async_context(Server([RaftService(raft)]))
    await in_no_time(server.listen, addresses[node])
    await in_no_time(raft.start, transport)
    return raft, machine, transport


@sockets
@pytest.mark.parametrize("other", [Wrapper, GrpcRaftTransport])
async def test_wrapped_grpc_transport_leads_a_cluster_with_or_without_a_cluster_id(other, socket_folder, caplog):
    patient = replace(CONFIG, election_timeout=(60.0, 70.0))
    async with AsyncExitStack() as stack:
        first, machine, _ = await start_over_grpc(stack, socket_folder, A, [A, B], other)
        second, _, _ = await start_over_grpc(stack, socket_folder, B, [A, B], Wrapper, patient)
        leader = first
        assert await first.wait_leader(10) == A
        if other is GrpcRaftTransport:
            await first.transfer_leadership(B)
            leader = second
            assert await second.wait_leader() == B
        await write(leader, 1)
        await eventually(lambda: machine.items == [1])
        assert bool(leader.status().membership.cluster) == (other is GrpcRaftTransport)
        assert [text for text in warnings_of(caplog) if "lost contact" not in text] == []


@sockets
@pytest.mark.parametrize("kind", [Overriding, OverridingSend])
async def test_subclass_keeps_the_stream_and_is_warned_of_an_unused_override(kind, socket_folder, caplog):
    async with AsyncExitStack() as stack:
        leader, _, transport = await start_over_grpc(stack, socket_folder, A, [A], kind, COMPACTING)
        await leader.wait_leader(60)
        await write(leader, *range(6))
        await anyio.sleep(0.5)
        joiner, machine, _ = await start_over_grpc(stack, socket_folder, B, [], kind, COMPACTING)
        await leader.add_node(B, f"unix:{socket_folder}/b", timeout=60)
        await write(leader, 6)
        await eventually(lambda: machine.items == [*range(7)])
        assert bool(transport.entries) == (kind is OverridingSend)
        expected = ["Overriding overrides send_append_entries"] * 2 if kind is Overriding else []
        assert [text.partition(",")[0] for text in warnings_of(caplog)] == expected
        await leader.transfer_leadership(B)
        await eventually(joiner.is_leader)
        assert joiner.get_cluster_nodes() == [A, B]
