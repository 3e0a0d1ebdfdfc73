"""Raft reports a storage, member list, address or state machine that it overrules, or that makes it forget."""

import pickle
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

import anyio
import pytest
from grpclib import GRPCError, Status

from orbit_net import orbit_rs
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, NotLeader, StorageError
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.raft import (
    GrpcRaftTransport,
    HardState,
    KeyValueStore,
    MemoryStorage,
    RaftConsensus,
    RaftService,
    ReplicatedKeyValue,
    UserCommand,
    start_raft_server,
)
from orbit_net.server import Server
from support.raft_in_memory import (
    CONFIG,
    A,
    B,
    C,
    D,
    Disk,
    Ledger,
    MessageTransport,
    eventually,
    in_no_time,
    memory_cluster,
    warnings_of,
)

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]
sockets = pytest.mark.posix("Unix sockets deliver synchronously")

COMPACTING = replace(CONFIG, snapshot_threshold=2)


async def alone(cluster, members=(A,), **options):
    raft = await cluster.start(A, members, **options)
    await raft.wait_leader(60)
    return raft


async def write(raft, count=4):
    for number in range(count):
        await raft.propose(UserCommand(number))
    await anyio.sleep(0.5)  # for followers and compaction


def about(caplog, word):
    return [text for text in warnings_of(caplog) if word in text]


# --- storage -------------------------------------------------------------------------------------


async def test_state_machine_without_a_storage_is_refused():
    with pytest.raises(ConfigurationError, match=r"needs storage=.*MemoryStorage\(\)"):
        RaftConsensus(A, [A], state_machine=Ledger())


@sockets
@pytest.mark.slow
async def test_raft_server_drains_and_raises_the_error_of_the_storage(socket_folder):
    disk, errors, address = Disk(), [], f"unix:{socket_folder}/a"

    async def serve(*, task_status):
        try:
            await start_raft_server(raft, address, services=[orbit_rs.OrbitHealthService()], task_status=task_status)
        except StorageError as error:
            errors.append(error)

    async with (
        RaftConsensus(A, [A], CONFIG, state_machine=Ledger(), storage=disk) as raft,
        anyio.create_task_group() as tasks,
    ):
        await tasks.start(serve)
        await raft.start(GrpcRaftTransport(A, {}))
        await raft.wait_leader(60)
        async with (
            Channel(address) as channel,
            orbit_rs.HealthServiceStub(channel).watch(HealthCheckRequest()) as watch,
        ):
            assert (await anext(watch)).status.name == "SERVING"
            disk.full = True
            with pytest.raises(StorageError) as raised, anyio.fail_after(1):
                await raft.propose(UserCommand(1))
            with anyio.fail_after(1):
                assert [update.status.name async for update in watch] == ["NOT_SERVING"]
        assert await eventually(lambda: errors, 5) == [raised.value.__cause__]


@sockets
@pytest.mark.slow
async def test_raft_server_goes_on_serving_after_its_node_is_closed(socket_folder):
    address = f"unix:{socket_folder}/a"
    async with anyio.create_task_group() as tasks, Channel(address) as channel:
        async with RaftConsensus(A, [A], CONFIG) as raft:
            await tasks.start(partial(start_raft_server, raft, address, services=[orbit_rs.OrbitHealthService()]))
            await raft.start(GrpcRaftTransport(A, {}))
        await anyio.sleep(1)
        assert (await orbit_rs.HealthServiceStub(channel).check(HealthCheckRequest())).status.name == "SERVING"
        tasks.cancel_scope.cancel()


# --- members -------------------------------------------------------------------------------------


async def test_listed_node_that_was_never_a_member_is_reported(caplog):
    async with memory_cluster([A]) as cluster:
        await cluster.stop(A)
        await alone(cluster, [A, B, C])
    [warning] = warnings_of(caplog)
    assert "has the members default:a; they differ in default:b, default:c" in warning


async def test_listed_members_apply_after_a_crash_before_they_were_stored():
    disk = Disk()
    disk.persist(HardState(newcomer=True), None, ())
    async with memory_cluster([]) as cluster:
        assert (await alone(cluster, storage=disk)).get_cluster_nodes() == [A]


async def test_founders_that_the_list_omits_are_reported_when_no_leader_is_elected(caplog):
    async with memory_cluster() as cluster:
        await cluster.stop(A, B, C)
        await cluster.start(A, [A])
        [warning] = await eventually(lambda: about(caplog, "cluster_nodes"))
    assert "they differ in default:b, default:c" in warning


@pytest.mark.slow
@pytest.mark.parametrize("config", [CONFIG, COMPACTING], ids=["whole log", "compacted"])
@pytest.mark.parametrize("listed", [(A, B), (A, C), (A, B, C)], ids=["original", "updated", "both"])
async def test_restart_after_changes_of_members_logs_no_warning(config, listed, caplog):
    async with memory_cluster([A, B], config=config) as cluster:
        leader = await cluster.leader()
        if leader.node_id == B:
            await leader.transfer_leadership(A)
            leader = await cluster.leader()
        await cluster.start(C, [])
        await leader.add_node(C, "c:1", learner=True)
        await leader.move_node(C, "c:2")
        await leader.remove_node(B)
        await write(leader)
        await cluster.stop(A, B)
        caplog.clear()
        await write(await alone(cluster, listed))
    assert warnings_of(caplog) == []


async def start_on_sockets(stack, node, members, addresses, disk, config=CONFIG):
    raft = await stack.enter_async_context(RaftConsensus(node, members, config, state_machine=Ledger(), storage=disk))
    server = await stack.enter_async_context(Server([RaftService(raft)]))
    await in_no_time(server.listen, addresses[node])
    transport = GrpcRaftTransport(node, addresses)
    await in_no_time(raft.start, transport)
    return raft, transport


@sockets
@pytest.mark.slow
async def test_separate_clusters_with_compacted_logs_are_reported(socket_folder, caplog):
    addresses = {node: f"unix:{socket_folder}/{node.key}" for node in (A, B, D)}
    disks = {A: Disk(), B: Disk()}
    for is_corrected in (False, True):
        async with AsyncExitStack() as stack:
            for node, disk in disks.items():
                members = [A, B, D] if is_corrected else [node]
                raft, _ = await start_on_sockets(stack, node, members, addresses, disk, COMPACTING)
                await raft.wait_leader(60)
                await write(raft)
            await anyio.sleep(3 if is_corrected else 0)
    [warning] = about(caplog, "cluster_nodes")
    assert "default:a, which belongs to another cluster" in warning
    assert about(caplog, "/d") == [], "a node that is down may have been removed"


# --- addresses -----------------------------------------------------------------------------------


async def test_change_of_members_passes_on_only_the_addresses_that_it_changes():
    updates = []

    class Recording(MessageTransport):
        def update_node_address(self, node_id, address):
            updates.append((node_id, address))

    async with memory_cluster([A], transport=Recording) as cluster:
        raft = cluster.nodes[A]
        await raft.add_node(B, "b:1", learner=True)
        await raft.add_node(C, "c:1", learner=True)
        await raft.add_node(D, "", learner=True)
        await raft.move_node(B, "b:2")
    assert updates == [(B, "b:1"), (C, "c:1"), (D, ""), (B, "b:2")]


@sockets
@pytest.mark.slow
async def test_stored_address_that_fails_is_logged_with_the_given_one_and_can_be_replaced(socket_folder, caplog):
    old, new = [{node: f"unix:{socket_folder}/{age}-{node.key}" for node in (A, B)} for age in ("old", "new")]
    disks = {A: Disk(), B: Disk()}
    async with AsyncExitStack() as stack:
        leader, _ = await start_on_sockets(stack, A, [A], old, disks[A])
        await start_on_sockets(stack, B, [], old, disks[B])
        await leader.wait_leader(60)
        await leader.add_node(B, old[B])
    async with AsyncExitStack() as stack:
        raft, transport = await start_on_sockets(stack, A, [A], new, disks[A])
        [warning] = await eventually(lambda: about(caplog, new[B]))
        assert old[B] in warning
        transport.update_node_address(B, new[B])
        await start_on_sockets(stack, B, [], {B: new[B]}, disks[B])
        assert await raft.wait_leader(60) == A


# --- state machines ------------------------------------------------------------------------------


class Raising(Ledger):
    error = None

    def apply(self, index, command):
        if self.error is not None:
            raise self.error


@pytest.mark.parametrize(("error", "count"), [(KeyError("cents"), 1), (GRPCError(Status.NOT_FOUND), 0)])
async def test_exception_of_apply_is_logged_once_by_a_follower_unless_it_is_a_status(error, count, caplog):
    async with memory_cluster([]) as cluster:
        leader = await alone(cluster, state_machine=Raising())
        await cluster.start(B, [], state_machine=Raising())
        await leader.add_node(B, "b:1")
        cluster.machines[A].error = cluster.machines[B].error = error
        for number in range(3):
            with pytest.raises(type(error)):
                await leader.propose(UserCommand(number))
        await anyio.sleep(0.5)
    assert ["raised KeyError" in text for text in warnings_of(caplog)] == [True] * count


async def test_key_value_client_refuses_a_node_without_a_state_machine():
    async with memory_cluster([]) as cluster:
        values = ReplicatedKeyValue(await alone(cluster, state_machine=None), KeyValueStore())
        for call in (values.put("k", 1), values.get("k"), values.delete("k"), values.compare_and_set("k", None, 1)):
            with pytest.raises(ConfigurationError, match="state_machine=store"):
                await call


class Wrapper(Ledger):
    def __init__(self, store):
        self.apply, self.snapshot, self.restore = store.apply, store.snapshot, store.restore


async def test_key_value_client_uses_a_store_that_another_state_machine_wraps():
    store = KeyValueStore()
    async with memory_cluster([]) as cluster:
        values = ReplicatedKeyValue(await alone(cluster, state_machine=Wrapper(store)), store)
        await values.put("k", 1)
        assert await values.get("k") == 1


async def test_key_value_client_acknowledges_no_write_that_misses_its_store():
    async with memory_cluster([]) as cluster:
        values = ReplicatedKeyValue(await alone(cluster, state_machine=Wrapper(KeyValueStore())), KeyValueStore())
        for number in range(2):
            with pytest.raises(ConfigurationError, match="pass that store as state_machine="):
                await values.put("k", number)


async def test_key_value_client_refuses_another_store_than_that_of_its_node():
    consensus = RaftConsensus(A, [A], state_machine=KeyValueStore(), storage=MemoryStorage())
    with pytest.raises(ConfigurationError, match="pass that store as state_machine="):
        ReplicatedKeyValue(consensus, KeyValueStore())


async def test_storage_without_the_attribute_snapshot_is_refused():
    storage = MemoryStorage()
    del storage.snapshot
    with pytest.raises(ConfigurationError, match="MemoryStorage is not a Storage: its attribute snapshot"):
        RaftConsensus(A, [A], storage=storage)


async def test_not_leader_names_the_leader_as_text_and_as_a_node_id():
    async with memory_cluster() as cluster:
        leader = await cluster.leader()
        with pytest.raises(NotLeader) as raised:
            await cluster.nodes[cluster.followers()[0]].propose(UserCommand(1))
    error = pickle.loads(pickle.dumps(raised.value))
    assert (error.leader, error.leader_id) == (str(leader.node_id), leader.node_id)
    assert NotLeader().leader_id is None
