"""``transact()`` returns only after a commit, and an ``attempts()`` loop does not hide an abort."""

import gc
import platform
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.errors import ConfigurationError, TransactionAborted, TransactionRefused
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


# --- leaving the loop of attempts() --------------------------------------------------------------------


async def return_in_the_block(coordinator):
    async for attempt in coordinator.attempts():
        async with attempt as transaction:
            await transaction.add_operation(LEDGER, "add", 1)
            return


async def break_after_the_block(coordinator):
    async for attempt in coordinator.attempts():
        async with attempt as transaction:
            await transaction.add_operation(LEDGER, "add", 1)
        break


async def check_again(coordinator):
    async for attempt in coordinator.attempts():
        async with attempt as transaction:
            await transaction.add_operation(LEDGER, "add", 1)
        if attempt.again:
            return


async def check_state(coordinator):
    async for attempt in coordinator.attempts():
        async with attempt as transaction:
            await transaction.add_operation(LEDGER, "add", 1)
        if transaction.state is None:
            return


async def cancel_in_the_backoff(coordinator):
    with anyio.CancelScope() as scope:
        async for attempt in coordinator.attempts():
            async with attempt as transaction:
                await transaction.add_operation(LEDGER, "add", 1)
            scope.cancel()


@pytest.mark.parametrize(
    ("handler", "conflicts", "is_logged"),
    [
        (return_in_the_block, 1, True),
        (break_after_the_block, 1, True),
        (return_in_the_block, 0, False),
        (check_again, 1, False),
        (check_state, 1, False),
        (cancel_in_the_backoff, 1, False),
        (lambda coordinator: coordinator.transact([(LEDGER, "add", 1)]), 3, False),
    ],
)
async def test_leaving_the_loop_logs_an_error_only_for_an_unseen_abort(handler, conflicts, is_logged, caplog):
    async with bank(conflicts) as (_, coordinator):
        await handler(coordinator)
        if platform.python_implementation() != "CPython":
            gc.collect()
    errors = [record.getMessage() for record in caplog.records if record.levelname == "ERROR"]
    assert ["attempts() loop" in text and "busy" in text for text in errors] == [True] * is_logged
