"""Programs with Raft, two-phase commit and the pool report what has happened."""

from contextlib import asynccontextmanager, suppress

import anyio
import pytest

from orbit_net import orbit_rs as orbit
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import ConfigurationError, StorageError, TransactionAborted, TransactionRefused
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.raft import KeyValueStore, MemoryStorage, ReplicatedKeyValue
from orbit_net.server import Server
from orbit_net.testing import virtual_time
from orbit_net.transactions import ParticipantConfig, TransactionNode
from support.timeouts import HANG
from support.tx_logs import memory_logs

pytestmark = pytest.mark.anyio

NODE = orbit.NodeId("a")
ANN, BOB = (orbit.AddressableReference.of("Account", name) for name in ("ann", "bob"))


def in_virtual_time():
    """Return virtual time that leaves the loopback sockets a moment before each jump."""
    return virtual_time(patience=0.02)


# --- Raft and the pool ---------------------------------------------------------------------------


@asynccontextmanager
async def leader(transport=None, **options):
    config = orbit.RaftConfig(tick=0.002, heartbeat_interval=0.004, election_timeout=(0.01, 0.02))
    async with orbit.RaftConsensus(NODE, [NODE], config, **options) as raft:
        await raft.start(transport or orbit.GrpcRaftTransport(NODE, {}))
        await raft.wait_leader(timeout=HANG)
        yield raft


async def test_command_for_an_async_apply_is_not_acknowledged():
    class Ledger:
        async def apply(self, index, command): ...
        def snapshot(self): ...
        def restore(self, data): ...

    with pytest.raises(ConfigurationError, match="apply is 'async def'"):
        orbit.RaftConsensus(NODE, [NODE], state_machine=Ledger(), storage=MemoryStorage())


async def test_raft_state_machine_without_a_storage_is_refused():
    with pytest.raises(ConfigurationError, match="storage="):
        orbit.RaftConsensus(NODE, [NODE], state_machine=KeyValueStore())


async def test_transport_with_the_three_methods_of_orbit_rs_is_accepted():
    class Transport:
        async def send_vote_request(self, target, request): ...
        async def send_append_entries(self, target, request): ...
        async def broadcast_heartbeat(self, nodes, request): ...

    async with leader(Transport()) as raft:
        assert await raft.wait_leader() == NODE


async def test_raft_server_stops_with_the_error_of_a_full_disk():
    class Disk(MemoryStorage):
        is_full = False

        def persist(self, hard_state, snapshot, entries):
            if self.is_full:
                raise StorageError("no space left on device")
            super().persist(hard_state, snapshot, entries)

    async def serve(*, task_status):
        with anyio.fail_after(HANG), pytest.raises(StorageError):
            await orbit.start_raft_server(raft, "127.0.0.1:0", task_status=task_status)

    disk = Disk()
    async with leader(state_machine=KeyValueStore(), storage=disk) as raft, anyio.create_task_group() as tasks:
        await tasks.start(serve)
        disk.is_full = True
        with pytest.raises(StorageError):
            await ReplicatedKeyValue(raft).put("x", 1)


@pytest.mark.slow
async def test_pool_with_frequent_pings_keeps_its_health_watch():
    config = orbit.TransportConfig(keep_alive_interval=10)
    async with in_virtual_time(), Server([orbit.OrbitHealthService()]) as server, orbit.ConnectionPool(config) as pool:
        [address] = await server.listen("127.0.0.1:0")
        stub = orbit.HealthServiceStub(await pool.get_connection(address))
        with anyio.move_on_after(45) as scope:  # a server of gRPC's defaults disconnects at the fourth ping
            async for _ in stub.watch(HealthCheckRequest(service="orbit")):
                pass
    assert scope.cancelled_caught


def test_single_actor_type_is_not_split_into_letters():
    assert list(orbit.NodeCapabilities("Cart").addressable_types) == ["Cart"]


# --- two-phase commit ----------------------------------------------------------------------------


class Account:
    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        if balance + operation.operation_data < 0:
            raise TransactionRefused("not enough money")
        return balance + operation.operation_data


def node_of(name, resolver, actor_type="Account", **options):
    node = TransactionNode(orbit.NodeId(name), resolver, **memory_logs(**options))
    node.register(actor_type, Account())
    return node


@asynccontextmanager
async def serving(node, resolver, actor_type="Account"):
    async with node, Server([node.service]) as server:
        [address] = await server.listen("127.0.0.1:0")
        port = int(address.rpartition(":")[2])
        resolver.add(orbit.NodeInfo(node.node_id, "127.0.0.1", port, orbit.NodeCapabilities((actor_type,))))
        yield node


async def debit(node, actor):
    async with node.coordinator.transaction() as transaction:
        await transaction.add_operation(actor, "debit", -30)
    return transaction.id


@pytest.mark.slow
async def test_refusal_is_reported_although_the_first_actors_node_is_down():
    resolver = StaticNodeResolver([])
    async with serving(node_of("b", resolver), resolver):
        pass
    payer = orbit.AddressableReference.of("Wallet", "ann")
    async with serving(node_of("a", resolver, "Wallet"), resolver, "Wallet") as node:
        with pytest.raises(TransactionAborted) as caught:
            await node.coordinator.transact([(ANN, "change", 300), (payer, "change", -300)], within=1)
    assert caught.value.refusal == "not enough money"


@pytest.mark.slow
async def test_manual_transaction_survives_a_pause_between_its_prepares():
    resolver = StaticNodeResolver([])
    node = node_of("a", resolver, participant_config=ParticipantConfig(ask_initial=0.3))
    operations = [
        orbit.TransactionOperation("1", ANN, "debit", -30),
        orbit.TransactionOperation("2", BOB, "credit", 30),
    ]
    async with in_virtual_time(), serving(node, resolver):
        prepare = orbit.Prepare(orbit.TransactionId.new(NODE), operations)
        await node.sender.send_message(ANN, prepare)
        await anyio.sleep(2)
        await node.sender.send_message(BOB, prepare)
        await node.sender.broadcast_message([ANN, BOB], orbit.Commit(prepare.transaction_id))
        assert (node.state(ANN), node.state(BOB)) == (70, 130)


async def test_repeated_no_vote_of_a_manual_transaction_is_final():
    resolver, operations = StaticNodeResolver([]), [orbit.TransactionOperation("1", ANN, "debit", -30)]
    async with serving(node_of("a", resolver), resolver) as node:
        holder, prepare = (orbit.Prepare(orbit.TransactionId.new(NODE), operations) for _ in range(2))
        await node.sender.send_message(ANN, holder)
        first = await node.sender.send_message(ANN, prepare)
        await node.sender.send_message(ANN, orbit.Abort(holder.transaction_id))
        second = await node.sender.send_message(ANN, prepare)
    assert (first.vote.retryable, second.vote.retryable) == (True, False)


async def test_account_gets_no_second_state_by_the_text_of_its_integer_key():
    resolver = StaticNodeResolver([])
    async with serving(node_of("a", resolver), resolver) as a, serving(node_of("b", resolver), resolver) as b:
        for number in range(10):
            for key in (orbit.Int64Key(number), orbit.StringKey(str(number))):
                account = orbit.AddressableReference("Account", key)
                with suppress(TransactionAborted):
                    await debit(a, account)
            states = []
            for node in (a, b):
                with suppress(TransactionRefused):  # no form of the key leads to this node
                    states.append(node.state(account))
            assert len([state for state in states if state != 100]) == 1


async def test_restarted_node_shows_no_state_before_it_opens_and_knows_its_commit(tmp_path):
    resolver = StaticNodeResolver([])
    async with serving(node_of("a", resolver, directory=tmp_path), resolver) as node:
        payment = await debit(node, ANN)
    node = node_of("a", resolver, directory=tmp_path)
    with pytest.raises(ConfigurationError):
        node.state(ANN)
    async with node:
        assert (await node.coordinator.get_transaction_state(payment)).kind.name == "COMMITTED"
