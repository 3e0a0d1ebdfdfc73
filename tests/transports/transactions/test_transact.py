"""``transact()`` returns only after a commit, for a list of operations and for a function."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.errors import ConfigurationError, ConnectionLost, TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference, Int64Key
from orbit_net.transactions import TransactionOperation, TransactionVote
from support.by_hand import CHECKING, LEDGER, SAVINGS, Ledger, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

TRANSFER = [(CHECKING, "add", -30), (SAVINGS, "add", 30)]


class Reporting(Ledger):
    """Votes a retryable no for its first ``conflicts`` Prepares, and then yes with the operations' data."""

    def __init__(self, conflicts=0):
        super().__init__()
        self.conflicts = conflicts

    async def prepare(self, transaction_id, operations, timeout):
        self.conflicts -= 1
        if self.conflicts >= 0:
            return TransactionVote.no("busy", retryable=True)
        return TransactionVote.yes("[" + ",".join(each.data_text for each in operations) + "]")


@asynccontextmanager
async def bank(conflicts=0):
    async with running("app", "b", "c", "own") as world:
        world.registry.add(LEDGER, Reporting(conflicts))
        yield world, world.nodes["app"].coordinator


def balances(world):
    return world.balance(CHECKING), world.balance(SAVINGS)


async def test_transact_retries_a_generator_of_operations_and_commits_them_once():
    async with bank(conflicts=3) as (world, coordinator):
        states = await coordinator.transact(each for each in [*TRANSFER, (LEDGER, "add", 1)])
        assert (dict(states), balances(world)) == ({LEDGER: "[1]"}, (70, 130))


class Silent(Ledger):
    async def prepare(self, transaction_id, operations, timeout):
        await anyio.sleep_forever()


@pytest.mark.slow
@pytest.mark.parametrize(("options", "seconds"), [({}, 30), ({"vote_timeout": 5}, 5)])
async def test_silent_participant_aborts_the_transaction_at_the_vote_timeout(options, seconds):
    async with bank() as (world, coordinator):
        world.registry.add(LEDGER, Silent())
        began = anyio.current_time()
        with pytest.raises(TransactionAborted):
            await coordinator.transact([*TRANSFER, (LEDGER, "add", 1)], within=1, **options)
        assert seconds <= anyio.current_time() - began < seconds + 1
        assert balances(world) == (100, 100)


async def test_invalid_vote_timeout_is_named():
    async with bank() as (_, coordinator):
        with pytest.raises(ConfigurationError, match="vote_timeout"):
            await coordinator.transact(TRANSFER, vote_timeout=-1)


async def test_transact_takes_lists_pairs_and_operations_in_order():
    async with bank() as (_, coordinator):
        given = [[LEDGER, "add", 1], (LEDGER, "ping"), TransactionOperation("own-id", LEDGER, "add", 3)]
        assert await coordinator.transact(given) == {LEDGER: "[1,null,3]"}


async def test_retry_sends_the_data_that_was_given():
    data = {"amount": 1}

    async def edit():
        data["amount"] = 2

    async with bank(conflicts=1) as (world, coordinator):
        world.resolver.before = lambda subject: edit()
        assert await coordinator.transact([(LEDGER, "add", data)]) == {LEDGER: '[{"amount":1}]'}


@pytest.mark.slow
async def test_transact_waits_through_an_outage_only_within_its_time():
    async with bank() as (world, coordinator):
        await world.stop("c")
        began = anyio.current_time()
        with pytest.raises(TransactionAborted) as raised:
            await coordinator.transact(TRANSFER, within=5)
        assert (raised.value.retryable, raised.value.refusal) == (True, None)
        assert 5 <= anyio.current_time() - began < 8

        async def start_later():
            await anyio.sleep(10)
            await world.start("c")

        world.tasks.start_soon(start_later)
        await coordinator.transact(TRANSFER)
        assert balances(world) == (70, 130)


async def test_transact_does_not_retry_a_refusal():
    async with bank() as (world, coordinator):
        began = anyio.current_time()
        with pytest.raises(TransactionAborted) as raised:
            await coordinator.transact([(CHECKING, "add", -500), (SAVINGS, "add", 500)])
        assert (raised.value.refusal, balances(world)) == ("not enough money", (100, 100))
        assert anyio.current_time() - began < 1


@pytest.mark.parametrize(
    ("operations", "kind", "text"),
    [
        ((CHECKING, "add", 1), ConfigurationError, r"operations\[0\].*a tuple \(actor, type, data\)"),
        ([TRANSFER[0], (SAVINGS, "add", "s3cret", 4)], ConfigurationError, r"operations\[1\]"),
        ([TRANSFER[0], "ab"], ConfigurationError, r"operations\[1\]"),
        ({CHECKING: -30}, ConfigurationError, r"operations\[0\]"),
        (None, ConfigurationError, "a list of tuples"),
        ([TRANSFER[0], ("savings", "add", 30)], ConfigurationError, "AddressableReference"),
        ([TRANSFER[0], (SAVINGS, 30)], ConfigurationError, "operation_type"),
        ([TRANSFER[0], (SAVINGS, "add", {30})], ConfigurationError, "JSON"),
        ([], TransactionRefused, "no operations"),
    ],
)
async def test_invalid_operations_are_rejected_and_none_takes_effect(operations, kind, text):
    async with bank() as (world, coordinator):
        with pytest.raises(kind, match=text) as raised:
            await coordinator.transact(operations)
        assert "s3cret" not in str(raised.value)
        assert (balances(world), coordinator.under_way) == ((100, 100), 0)


# --- with a function -----------------------------------------------------------------------------------


async def test_function_is_repeated_and_its_result_is_returned_only_after_the_commit():
    tried = []

    async def add(transaction):
        tried.append(transaction)
        await transaction.add_operation(LEDGER, "add", len(tried))
        return len(tried)

    async with bank(conflicts=2) as (_, coordinator):
        assert await coordinator.transact(add) == 3
    assert [each.id.previous_attempts for each in tried] == [0, 1, 2]
    assert [each.state and each.state.kind.commits for each in tried] == [None, None, True]
    assert tried[-1].states == {LEDGER: "[3]"}


@pytest.mark.slow
async def test_each_concurrent_payment_that_is_reported_has_committed():
    results = []

    async def pay(transaction):
        if await transaction.read(CHECKING) < 15:
            return False
        await transaction.add_operation(CHECKING, "add", -15)
        await transaction.add_operation(SAVINGS, "add", 15)
        return True

    async def request():
        results.append(await coordinator.transact(pay))

    async with bank() as (world, coordinator):
        async with anyio.create_task_group() as tasks:
            for _ in range(10):
                tasks.start_soon(request)
        assert (sum(results), balances(world)) == (6, (10, 190))


async def test_function_without_operations_returns():
    async def nothing(transaction):
        return "done"

    async with bank() as (_, coordinator):
        assert (await coordinator.transact(nothing), coordinator.under_way) == ("done", 0)


@pytest.mark.parametrize(
    "error",
    [KeyError("a bug"), TransactionAborted("of another", retryable=True), ConnectionLost("of a call")],
    ids=repr,
)
async def test_own_error_of_a_function_aborts_and_is_not_retried(error):
    tried = []

    async def fail(transaction):
        tried.append(await transaction.add_operation(CHECKING, "add", -1))
        raise error

    async with bank() as (world, coordinator):
        with pytest.raises(type(error)):
            await coordinator.transact(fail)
        assert (len(tried), balances(world), coordinator.under_way) == (1, (100, 100), 0)


async def generator(transaction):
    yield


@pytest.mark.parametrize("function", [lambda transaction: TRANSFER, generator], ids=["plain", "generator"])
async def test_function_that_is_not_async_is_refused(function):
    async with bank() as (_, coordinator):
        with pytest.raises(ConfigurationError, match="async def"):
            await coordinator.transact(function)
        assert coordinator.under_way == 0


@pytest.mark.parametrize(("end", "text"), [("idle", "within 60 s"), ("abort", "by hand"), ("close", "has stopped")])
async def test_function_is_cancelled_when_its_transaction_ends(end, text):
    async def hang(transaction):
        await transaction.add_operation(CHECKING, "add", -1)
        if end == "abort":
            world.tasks.start_soon(coordinator.abort_transaction, transaction.id, "by hand")
        elif end == "close":
            world.tasks.start_soon(world.stop, "app")
        await anyio.sleep_forever()

    async with bank() as (world, coordinator):
        with anyio.fail_after(61), pytest.raises(TransactionAborted, match=text):
            await coordinator.transact(hang)
        assert balances(world) == (100, 100)


async def test_transaction_that_outlives_its_function_takes_no_operation_and_no_read():
    async def leak(transaction):
        await transaction.add_operation(CHECKING, "add", -1)
        return transaction

    async with bank() as (world, coordinator):
        transaction = await coordinator.transact(leak)
        with pytest.raises(TransactionRefused, match="COMMITTED"):
            await transaction.add_operation(SAVINGS, "add", 1)
        with pytest.raises(TransactionRefused, match="COMMITTED"):
            await transaction.read(SAVINGS)
        assert balances(world) == (99, 100)


async def test_read_after_a_change_is_refused_and_not_retried():
    tried = []

    async def work(transaction):
        tried.append([await transaction.read(CHECKING), await transaction.read(CHECKING)])
        await transaction.add_operation(CHECKING, "add", -60)
        await transaction.read(SAVINGS)
        await transaction.read(CHECKING)

    async with bank() as (world, coordinator):
        with pytest.raises(TransactionRefused, match="a read would not see"):
            await coordinator.transact(work)
        assert (tried, balances(world)) == ([[100, 100]], (100, 100))


async def test_read_after_a_change_is_refused_for_another_form_of_the_key():
    async with bank() as (_, coordinator):
        with pytest.raises(TransactionRefused, match="a read would not see"):
            async with coordinator.transaction() as transaction:
                await transaction.add_operation(AddressableReference("b", Int64Key(42)), "add", 1)
                await transaction.read(AddressableReference.of("b", "42"))


async def test_operation_that_is_not_awaited_aborts_the_transaction():
    pending = []

    async def forget(transaction):
        await transaction.add_operation(CHECKING, "add", -30)
        pending.append(transaction.add_operation(SAVINGS, "add", 30))

    async with bank() as (world, coordinator):
        with pytest.raises(ConfigurationError, match="not awaited"):
            await coordinator.transact(forget)
        with pytest.raises(TransactionRefused):
            await pending[0]
        assert (balances(world), coordinator.under_way) == ((100, 100), 0)


@pytest.mark.slow
async def test_reads_in_a_task_group_are_retried_in_an_outage_and_end_in_an_abort():
    async def read_both(transaction):
        async with anyio.create_task_group() as tasks:
            for each in (CHECKING, SAVINGS):
                tasks.start_soon(transaction.read, each)
        return "read"

    async def start_later():
        await anyio.sleep(10)
        await world.start("c")

    async with bank() as (world, coordinator):
        await world.stop("c")
        with pytest.raises(TransactionAborted, match="a read has failed") as raised:
            await coordinator.transact(read_both, within=2)
        assert raised.value.retryable
        world.tasks.start_soon(start_later)
        assert await coordinator.transact(read_both, within=120) == "read"
