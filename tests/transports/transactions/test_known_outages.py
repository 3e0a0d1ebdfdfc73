"""A node or a database that is down costs the healthy participants only a few votes for each call."""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import product

import anyio
import pytest

from orbit_net._transports.transactions.core.refusals import DatabaseDown, is_outage, outage_vote
from orbit_net.client import BreakerPolicy, BreakerState, ConnectionPool
from orbit_net.errors import ClusterError, OrbitError, TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference, NodeId, StringKey
from orbit_net.observe import ConnectionOpened, observe
from orbit_net.proto.orbit.transactions import HealthCheckRequest, TransactionVoteProto
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork
from orbit_net.transactions import (
    ParticipantRegistry,
    TransactionId,
    TransactionNode,
    TransactionOperation,
    TransactionService,
    TransactionVote,
    TransactionVoteConverter,
)
from support.by_hand import without_streams
from support.settle import elsewhere
from support.tx_logs import memory_logs

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

A, B, C, OWN = (AddressableReference(kind, StringKey("ann")) for kind in ("a", "b", "c", "own"))
TRANSFER = [(A, "change", -1), (B, "change", 1)]
MAX_PAUSE = 0.5
"""Between two attempts."""
MAX_VOTES = 6
"""Of a healthy participant, in a call of 30 s."""


class Resolver:
    """Places each actor on the node that its type names."""

    def __init__(self):
        self.addresses = {name: f"{name}:1" for name in ("a", "b", "c", "own")}
        self.owners = {}
        self.failing = set()

    async def resolve_node(self, node_id):
        return self.addresses[node_id.key]

    async def resolve_addressable(self, reference):
        if reference in self.failing:
            raise ConnectionError("the directory is down")
        return NodeId(self.owners.get(reference, reference.addressable_type))


class Account:
    def __init__(self):
        self.votes = 0
        self.errors = []

    def initial(self, actor):
        return 100

    def apply(self, balance, operation):
        self.votes += 1
        if self.errors:
            raise self.errors.pop()
        if balance + operation.operation_data < 0:
            raise TransactionRefused("not enough money")
        return balance + operation.operation_data


class Own:
    """A hand-written participant. While ``is_down``, it responds as a PostgresParticipant does."""

    def __init__(self):
        self.is_down = False
        self.error = None
        self.queries = 0

    async def prepare(self, transaction_id, operations, timeout):
        if self.error is not None:
            raise self.error
        return outage_vote("down") if self.is_down else TransactionVote.yes()

    async def commit(self, transaction_id):
        pass

    async def abort(self, transaction_id, reason):
        pass

    async def get_transaction_state(self, transaction_id):
        self.queries += 1
        if self.is_down:
            raise DatabaseDown("down")


async def overloaded(call, proceed):
    if "HealthCheck" in call.method:
        call.abort(Status.UNAVAILABLE, "overloaded")
    await proceed(call)


class World:
    def __init__(self, tasks):
        self.tasks, self.network, self.resolver = tasks, MemoryNetwork(tasks), Resolver()
        self.accounts, self.nodes, self.own = {name: Account() for name in "abc"}, {}, Own()

    def after(self, seconds, action):
        async def run():
            await anyio.sleep(seconds)
            action()

        self.tasks.start_soon(run)

    async def transact(self, operations, **options):
        """Return the seconds until a commit."""
        began = anyio.current_time()
        await self.nodes["a"].coordinator.transact(operations, **options)
        return anyio.current_time() - began


@asynccontextmanager
async def running(*, batches=True, **pool_options):
    async with anyio.create_task_group() as tasks:
        world = World(tasks)
        async with AsyncExitStack() as stack:
            registry = ParticipantRegistry()
            registry.add(OWN, world.own)
            services = {"own": TransactionService(NodeId("own"), registry)}
            for name, account in world.accounts.items():
                pool = await stack.enter_async_context(ConnectionPool(connector=world.network.connect, **pool_options))
                node = world.nodes[name] = TransactionNode(NodeId(name), world.resolver, pool=pool, **memory_logs())
                if not batches:
                    without_streams(node)
                for kind in "abc":
                    node.register(kind, account)
                services[name] = (await stack.enter_async_context(node)).service
            for name, service in services.items():
                server = await stack.enter_async_context(Server([service], interceptors=[overloaded]))
                world.network.serve(f"{name}:1", server.serve_stream)
            yield world
        await world.network.close()
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("batches", [False, True])
@pytest.mark.parametrize("breaker", [None, BreakerPolicy(isolation=1.0), BreakerPolicy()], ids=["none", "1s", "5s"])
async def test_healthy_participant_votes_only_a_few_times_in_an_outage(breaker, batches):
    async with running(breaker=breaker, batches=batches) as world:
        world.network.down.add("b:1")
        with pytest.raises(TransactionAborted, match="failed to reach b") as raised:
            await world.transact(TRANSFER)
        assert (raised.value.retryable, raised.value.refusal) == (True, None)
        assert world.accounts["a"].votes == world.nodes["a"].coordinator.under_way <= MAX_VOTES


@pytest.mark.slow
@pytest.mark.parametrize("seconds", [0.3, 4, 25])
async def test_call_commits_with_its_next_attempt_once_the_circuit_admits_it(seconds):
    async with running(breaker=BreakerPolicy(isolation=1.0)) as world:
        world.network.down.add("b:1")
        world.after(seconds, world.network.down.clear)
        assert await world.transact(TRANSFER) < seconds + 1.0 + MAX_PAUSE + 0.1
        assert world.accounts["a"].votes <= MAX_VOTES


@pytest.mark.slow
async def test_calls_for_a_database_that_is_down_share_their_probes_and_commit_when_it_returns():
    async with running() as world:
        world.own.is_down = True
        world.after(20, lambda: setattr(world.own, "is_down", False))
        began = anyio.current_time()
        async with anyio.create_task_group() as calls:
            for _ in range(20):
                calls.start_soon(world.transact, [(A, "change", -1), (OWN, "change", 1)])
        assert anyio.current_time() - began < 20 + MAX_PAUSE + 0.1
        assert world.accounts["a"].votes <= MAX_VOTES * 20
        assert world.own.queries <= 10 * 20 + 1


@pytest.mark.slow
async def test_long_outage_costs_transact_few_attempts_and_ends_it_in_its_time():
    async with running() as world:
        world.network.down.add("b:1")
        coordinator, began = world.nodes["a"].coordinator, anyio.current_time()
        first = await coordinator.begin_transaction()
        with pytest.raises(TransactionAborted):
            await world.transact([(B, "change", 1)], within=30)
        assert (await coordinator.begin_transaction()).number - first.number <= 25
        assert 30 <= anyio.current_time() - began < 30 + MAX_PAUSE + 0.2


async def test_loop_that_turns_to_another_actor_after_some_attempts_keeps_its_pace():
    async with running() as world:
        world.network.down.add("b:1")
        attempts = []

        async def work(transaction):
            attempts.append(transaction)
            await transaction.add_operation(B if len(attempts) <= 12 else C, "change", 1)

        await world.nodes["a"].coordinator.transact(work, within=8)
        assert world.nodes["c"].state(C) == 101


@pytest.mark.slow
async def test_probes_do_not_open_the_circuit_in_a_short_outage():
    async with running(breaker=BreakerPolicy(isolation=30)) as world:
        world.network.down.add("b:1")
        world.after(1.5, world.network.down.clear)
        assert await world.transact(TRANSFER, within=5) < 4


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
async def test_refusal_that_follows_from_a_stale_read_is_retried(order):
    async with running() as world:
        attempts = []

        async def work(transaction):
            attempts.append(transaction)
            price = await transaction.read(B) + 1
            if len(attempts) == 1:
                await elsewhere(lambda: world.transact([(B, "change", -50)]))
            operations = [(A, "change", -price), (B, "change", price)]
            for index in order:
                await transaction.add_operation(*operations[index])

        await world.nodes["a"].coordinator.transact(work)
        assert (len(attempts), world.nodes["a"].state(A)) == (2, 49)


async def test_first_of_two_deliberate_refusals_decides_on_the_retry():
    async with running() as world:
        world.accounts["a"].errors.append(TransactionRefused("not yet", retryable=True))
        world.accounts["b"].errors.append(TransactionRefused("no such parcel"))
        await world.transact(TRANSFER)
        assert world.nodes["b"].state(B) == 101


async def test_retryable_refusal_does_not_hide_an_earlier_final_failure():
    async with running() as world:
        world.accounts["a"].errors.append(ValueError("bad input"))
        world.accounts["b"].errors.append(TransactionRefused("not yet", retryable=True))
        with pytest.raises(TransactionAborted) as raised:
            await world.transact(TRANSFER)
        assert (raised.value.refusal, raised.value.retryable) == (None, False)


async def test_refusal_is_reported_before_a_later_read_whose_node_has_stopped():
    async with running(batches=False) as world:
        with pytest.raises(TransactionAborted) as raised:
            async with world.nodes["a"].coordinator.transaction() as transaction:
                await transaction.add_operation(A, "change", -500)
                await transaction.read(B)
                world.resolver.addresses["b"] = "gone:1"
        assert raised.value.refusal == "not enough money"


@pytest.mark.slow
@pytest.mark.parametrize("retryable", [False, True])
async def test_last_attempt_in_an_outage_reports_the_refusal_of_a_healthy_participant(retryable):
    async with running() as world:
        world.network.down.add("b:1")
        refusals = [TransactionRefused("sold out", retryable=retryable) for _ in range(MAX_VOTES)]
        world.after(4.9, lambda: world.accounts["a"].errors.extend(refusals))
        with pytest.raises(TransactionAborted) as raised:
            await world.transact(TRANSFER, within=5)
        assert (raised.value.refusal, raised.value.retryable) == ("sold out", retryable)


@pytest.mark.parametrize("seconds", [0.1, 0.6, 3])
async def test_refusal_that_arises_in_an_outage_is_reported_long_before_the_last_attempt(seconds):
    async with running() as world:
        world.network.down.add("b:1")
        world.after(seconds, lambda: world.accounts["a"].errors.append(TransactionRefused("sold out")))
        with anyio.fail_after(4 * seconds + 2), pytest.raises(TransactionAborted) as raised:
            await world.transact(TRANSFER)
        assert raised.value.refusal == "sold out"


async def test_attempt_that_outlasts_the_time_of_its_loop_is_sent_and_is_the_last():
    async with running() as world:
        world.network.down.add("b:1")
        attempts = []

        async def work(transaction):
            attempts.append(transaction)
            await transaction.add_operation(A, "change", -1 if len(attempts) < 3 else -500)
            await transaction.add_operation(B, "change", 1)
            await anyio.sleep(5 if len(attempts) == 3 else 0)

        with pytest.raises(TransactionAborted) as raised:
            await world.nodes["a"].coordinator.transact(work, within=5)
        assert (raised.value.refusal, len(attempts)) == ("not enough money", 3)


async def test_retry_loop_of_a_program_sends_every_attempt_in_an_outage():
    async with running() as world:
        world.network.down.add("b:1")
        for number in range(4):
            with pytest.raises(TransactionAborted):
                async with world.nodes["a"].coordinator.transaction(previous_attempts=number) as transaction:
                    for operation in TRANSFER:
                        await transaction.add_operation(*operation)
        assert world.accounts["a"].votes == 4


async def test_probes_need_no_connection_of_their_own():
    async with running(breaker=None) as world:
        opened = []
        world.network.down.add("b:1")
        world.after(2, world.network.down.clear)
        with observe(opened.append, ConnectionOpened):
            await world.transact([(B, "change", 1)])
        assert [event.target for event in opened].count("b:1") == 1


@pytest.mark.slow
async def test_probes_end_with_the_last_call_that_waits():
    async with running() as world:
        world.own.is_down = True
        with anyio.move_on_after(10):
            await world.transact([(OWN, "change", 1)])
        queries = world.own.queries
        await anyio.sleep(10)
        assert world.own.queries == queries > 0


@pytest.mark.slow
async def test_failing_lookup_makes_a_healthy_participant_vote_only_a_few_times():
    async with running() as world:
        world.resolver.failing.add(B)
        world.after(20, world.resolver.failing.clear)
        assert await world.transact(TRANSFER) < 20 + MAX_PAUSE + 0.1
        assert world.accounts["a"].votes <= MAX_VOTES


@pytest.mark.slow
@pytest.mark.parametrize("moved", ["node", "actor"])
async def test_call_commits_when_the_node_or_the_actor_returns_in_another_place(moved):
    async with running() as world:
        world.resolver.addresses["b"] = "old:1"
        if moved == "node":
            world.after(10, lambda: world.resolver.addresses.update(b="b:1"))
        else:
            world.after(10, lambda: world.resolver.owners.update({B: "c"}))
        assert await world.transact(TRANSFER) < 10 + MAX_PAUSE + 0.1


async def test_retry_that_needs_no_dead_node_is_not_delayed():
    async with running() as world:
        world.network.down.add("b:1")
        with pytest.raises(TransactionAborted):
            await world.transact(TRANSFER, within=2)
        world.accounts["c"].errors.append(TransactionRefused("busy", retryable=True))
        assert await world.transact([(A, "change", -1), (C, "change", 1)]) < 0.05


async def test_retry_uses_its_open_stream_while_other_calls_keep_the_circuit_open():
    async with running() as world:
        pool = world.nodes["a"].sender.pool

        async def own_calls():
            while True:
                with suppress(OrbitError):
                    stub = TransactionServiceStub(await pool.get_connection("b:1"))
                    await stub.transaction_health_check(HealthCheckRequest(), retry=False)
                await anyio.sleep(0.01)

        for _ in range(3):
            await world.transact(TRANSFER)
            await anyio.sleep(1)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(own_calls)
            await anyio.sleep(1)
            assert (await pool.get_stats()).endpoints["b:1"].breaker is BreakerState.OPEN
            world.accounts["b"].errors.append(TransactionRefused("busy", retryable=True))
            assert await world.transact(TRANSFER) < 0.05
            tasks.cancel_scope.cancel()


async def test_first_attempt_goes_out_in_a_known_outage_and_reports_a_refusal():
    async with running() as world:
        world.network.down.add("b:1")
        with pytest.raises(TransactionAborted):
            await world.transact(TRANSFER, within=4)
        with pytest.raises(TransactionAborted) as raised:
            await world.transact([(B, "change", 500), (A, "change", -500)], within=4)
        assert raised.value.refusal == "not enough money"


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize(
    ("other", "refuser"),
    [("database", "built-in"), *product(["node", "locked", "bug", "unknown"], ["built-in", "own"])],
)
async def test_refusal_is_reported_at_the_first_attempt_in_any_order(other, refuser, order):
    async with running() as world:
        world.own.error = TransactionRefused("not enough money") if refuser == "own" else None
        world.own.is_down = other == "database"
        if other == "node":
            world.network.down.add("b:1")
        if other == "locked":
            holder, operation = TransactionId.new(NodeId("c")), TransactionOperation("1", B, "change", 1)
            await world.nodes["b"].participants.prepare(B, holder, [operation])
        world.accounts["b"].errors += [ClusterError("a bug")] * 1_000 if other == "bug" else []
        failing = {"database": OWN, "unknown": AddressableReference("own", StringKey("nobody"))}.get(other, B)
        operations = [(OWN if refuser == "own" else A, "change", -500), (failing, "change", 500)]
        began = anyio.current_time()
        with pytest.raises(TransactionAborted) as raised:
            await world.transact([operations[index] for index in order])
        assert (raised.value.refusal, raised.value.retryable) == ("not enough money", False)
        assert anyio.current_time() - began < 3


async def test_transact_above_max_operations_changes_nothing():
    async with running() as world:
        with pytest.raises(TransactionRefused, match="max_operations"):
            await world.transact([(A, "change", 1)] * 1_001)
        assert (world.accounts["a"].votes, world.nodes["a"].coordinator.under_way) == (0, 0)


async def test_mark_of_an_outage_is_optional_in_both_directions():
    plain = TransactionVote.no("down", retryable=True)
    marked = TransactionVoteConverter.to_proto(outage_vote("down"))
    assert is_outage(TransactionVoteConverter.from_proto(TransactionVoteProto.FromString(bytes(marked))))
    assert TransactionVoteConverter.from_proto(marked) == plain
    assert bytes(marked) == bytes(TransactionVoteConverter.to_proto(plain)) + b"\xb0\x06\x01"  # only field 102 is added
    assert not is_outage(TransactionVoteConverter.from_proto(TransactionVoteConverter.to_proto(plain)))
