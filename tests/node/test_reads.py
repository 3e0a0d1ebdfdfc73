"""A program acts only on states that have existed, wherever its actors live."""

from uuid import uuid4

import anyio
import pytest

from orbit_net.errors import ConfigurationError, TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue, UserCommand
from support.replicated_nodes import ANN, BOB, TILL, Account, bank, transfer
from support.settle import elsewhere

pytestmark = [pytest.mark.anyio, pytest.mark.slow]

PLACES = {"replicated": {}, "hosted": {"Account": "a", "Till": "a"}, "mixed": {"Till": "a"}}
everywhere = pytest.mark.parametrize("hosts", PLACES.values(), ids=PLACES)


class TooLittle(Exception):
    pass


def lone(folder, hosts, participant=Account):
    return bank(folder, "a", hosts=hosts, participants={"Account": participant(), "Till": participant()})


@everywhere
async def test_function_that_raises_after_reads_of_two_instants_runs_again(tmp_path, hosts):
    totals = []

    async def audit(transaction):
        first = await transaction.read(ANN)
        if not totals:
            await elsewhere(lambda: nodes["a"].transact(transfer(50, TILL, ANN)))
        totals.append(first + await transaction.read(TILL))
        raise TooLittle(totals[-1])

    async with lone(tmp_path, hosts) as nodes:
        with pytest.raises(TooLittle, match="200"):
            await nodes["a"].transact(audit)
    assert totals == [150, 200]


@everywhere
async def test_exception_reaches_the_caller_although_an_actor_changes_between_all_reads(tmp_path, hosts):
    totals = []

    async def audit(transaction):
        first = await transaction.read(ANN)
        await elsewhere(lambda: nodes["a"].transact(transfer(1, TILL, ANN)))
        totals.append(first + await transaction.read(TILL))
        raise TooLittle(totals[-1])

    async with lone(tmp_path, hosts) as nodes:
        with pytest.raises(TooLittle, match="200"):
            await nodes["a"].transact(audit)
    assert totals == [199, 200]


@everywhere
async def test_block_that_raises_after_two_values_of_one_actor_aborts_as_retryable(tmp_path, hosts):
    async def audit():
        async with nodes["a"].transaction() as transaction:
            await transaction.read(TILL)
            await nodes["a"].transact([(TILL, "change", 1)])
            await transaction.read(TILL)
            raise TooLittle

    async with lone(tmp_path, hosts) as nodes:
        with pytest.raises(TransactionAborted, match="one instant") as raised:
            await audit()
    assert raised.value.retryable
    assert isinstance(raised.value.__cause__, TooLittle)


@pytest.mark.parametrize(("place", "actors"), [("replicated", [ANN, TILL]), ("hosted", [ANN]), ("hosted", [ANN, ANN])])
async def test_function_that_raises_after_reads_of_one_instant_runs_once_although_they_are_stale(
    tmp_path, place, actors
):
    runs = []

    async def buy(transaction):
        runs.append([await transaction.read(actor) for actor in actors])
        await elsewhere(lambda: nodes["a"].transact(transfer(1, ANN, TILL)))
        raise TooLittle

    async with lone(tmp_path, PLACES[place]) as nodes:
        with pytest.raises(TooLittle):
            await nodes["a"].transact(buy)
    assert runs == [[100] * len(actors)]


class Ticket(Account):
    """Its initial state differs each time."""

    def initial(self, actor):
        return [uuid4().hex]

    def apply(self, state, operation):
        return [*state, operation.operation_data]


@everywhere
async def test_unwritten_actor_is_changed_from_the_state_that_was_read(tmp_path, hosts):
    async def issue(transaction):
        await transaction.read(BOB)
        seen = [await transaction.read(actor) for actor in (ANN, TILL, ANN, TILL)]
        await transaction.add_operation(ANN, "add", "issued")
        await transaction.add_operation(TILL, "add", "issued")
        return seen

    async with lone(tmp_path, hosts, Ticket) as nodes:
        ann, till, *again = await nodes["a"].transact(issue, within=1)
        assert again == [ann, till]
        assert await nodes.read("a", ANN, TILL) == [[*ann, "issued"], [*till, "issued"]]
        assert await nodes.read("a", BOB) != await nodes.read("a", BOB)  # reading has stored nothing


class Hall:
    def initial(self, actor):
        return "x" * 600_000

    def apply(self, state, operation):
        return operation.operation_data


class StampedHall(Hall):
    def initial(self, actor):
        return uuid4().hex + "x" * 300_000


@pytest.mark.parametrize("participant", [Hall, StampedHall])
async def test_large_initial_state_is_sent_only_if_it_differs_between_calls(tmp_path, participant):
    async def fill(transaction):
        await transaction.add_operation(ANN, "set", (await transaction.read(ANN)).upper())

    async with lone(tmp_path, {}, participant) as nodes:
        await nodes["a"].transact(fill, within=5)
        [state] = await nodes.read("a", ANN)
        assert state.endswith("X" * 300_000)


@everywhere
async def test_first_write_of_another_transaction_conflicts_with_the_read_of_an_unwritten_actor(tmp_path, hosts):
    async def issue(transaction):
        state = await transaction.read(TILL)
        if len(state) == 1:
            await elsewhere(lambda: nodes["a"].transact([(TILL, "add", "first")]))
        await transaction.add_operation(TILL, "add", len(state))

    async with lone(tmp_path, hosts, Ticket) as nodes:
        await nodes["a"].transact(issue)
        [[_, *added]] = await nodes.read("a", TILL)
    assert added == ["first", 2]


@everywhere
async def test_state_that_was_removed_since_its_read_does_not_come_back(tmp_path, hosts):
    async def deposit(transaction):
        if await transaction.read(TILL) == 7:
            await elsewhere(lambda: nodes["a"].transact([(TILL, "close")]))
        await transaction.add_operation(TILL, "change", 1)

    async with lone(tmp_path, hosts) as nodes:
        await nodes["a"].transact([(TILL, "set", 7)])
        await nodes["a"].transact(deposit)
        assert await nodes.read("a", TILL) == [101]


async def test_snapshot_has_any_number_of_replicated_actors_at_one_instant(tmp_path):
    accounts = [ANN, *(AddressableReference.of("Account", str(number)) for number in range(10_000)), BOB]

    async def keep_paying():
        while True:
            await nodes["a"].transact([(ANN, "change", 1), (BOB, "change", 1)])

    async with lone(tmp_path, PLACES["mixed"]) as nodes, anyio.create_task_group() as tasks:
        assert await nodes["a"].snapshot([]) == {}
        tasks.start_soon(keep_paying)
        states = await nodes["a"].snapshot(iter(accounts))
        assert (list(states), states[ANN]) == (accounts, states[BOB])
        with pytest.raises(TransactionRefused, match="unless they are all replicated"):
            await nodes["a"].snapshot([*accounts, TILL])
        tasks.cancel_scope.cancel()


async def test_reads_without_a_majority_end_in_their_time(tmp_path):
    async def report(transaction):
        return await transaction.read(ANN)

    async def expect_abort(call, work):
        with pytest.raises(TransactionAborted, match="unavailable"):
            await call(work, within=0.1)

    async with bank(tmp_path) as nodes:
        leader = await nodes.leader()
        await nodes[leader].transact(transfer(1))
        await nodes.stop(*nodes.nodes.keys() - {leader})
        with anyio.fail_after(8):  # below the timeouts of a vote and of a read
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(expect_abort, nodes[leader].snapshot, [ANN])
                tasks.start_soon(expect_abort, nodes[leader].transact, report)


async def test_function_makes_only_writes_that_its_next_run_would_not_repeat(tmp_path):
    async def in_block():
        async with nodes["a"].transaction() as block:
            await block.add_operation(BOB, "change", 1)

    async def reading(transaction):
        return await transaction.read(BOB)

    async def count_later():
        await has_committed.wait()
        await values.increment("later")

    async def order(transaction):
        for write in (
            lambda: values.increment("sold"),
            lambda: raft.propose(UserCommand({"Delete": {"key": "sold"}})),
            lambda: nodes["a"].transact([(BOB, "change", 1)]),
            in_block,
        ):
            with pytest.raises(ConfigurationError, match="inside the function of transact"):
                await write()
        await values.put("last", "order-1")
        await values.increment("sold", idempotency_key="order-1")
        await nodes["a"].transact([(BOB, "change", 5)], idempotency_key="order-1")
        assert await nodes["a"].transact(reading) == 105
        tasks.start_soon(count_later)

    has_committed = anyio.Event()
    async with bank(tmp_path, "a", hosts={}, machine=KeyValueStore) as nodes:
        raft = nodes.nodes["a"].raft
        values = ReplicatedKeyValue(raft)
        async with anyio.create_task_group() as tasks:
            await nodes["a"].transact(order)
            has_committed.set()
        async with nodes["a"].transaction() as block:
            await block.add_operation(ANN, "change", 1)
            await values.increment("sold")
        assert await values.get("", prefix=True) == {"last": "order-1", "later": 1, "sold": 2}
