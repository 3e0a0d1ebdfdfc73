"""``attempts()`` while a participant's node restarts."""

import anyio
import pytest

from orbit_net.client import BreakerPolicy
from orbit_net.errors import ConnectionLost, TransactionAborted
from support.txnet import account, bank

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


async def pay(node, *, reads=False, within=None):
    async for attempt in node.coordinator.attempts(within=within):
        async with attempt as transaction:
            if reads:
                await transaction.read(account("b"))
            await transaction.add_operation(account("a"), "debit", {"amount": 1})
            await transaction.add_operation(account("b"), "credit", {"amount": 1})


@pytest.mark.slow
@pytest.mark.parametrize("reads", [False, True])
async def test_attempts_outlast_an_outage_and_the_open_circuit_breaker(reads):
    async with bank("a", "b", breaker=BreakerPolicy()) as nodes:
        nodes.wires.down.add("b:1")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: pay(nodes.nodes["a"], reads=reads))
            await anyio.sleep(3)
            assert nodes.nodes["a"].sender.pool.endpoint("b:1").breaker.refuses(anyio.current_time())
            nodes.wires.down.clear()
        assert (nodes.balance("a"), nodes.balance("b")) == (99, 101)


async def test_attempts_end_when_the_participant_stays_down():
    async with bank("a", "b") as nodes:
        nodes.wires.down.add("b:1")
        with pytest.raises(TransactionAborted, match="failed to reach") as caught:
            await pay(nodes.nodes["a"], within=1)
        assert caught.value.retryable
        assert nodes.balance("a") == 100


async def test_other_retryable_error_of_the_block_is_not_retried():
    async with bank("a") as nodes:
        attempts = nodes.nodes["a"].coordinator.attempts()
        with pytest.raises(ConnectionLost):
            async with await anext(attempts):
                raise ConnectionLost("an invocation in the block may have run")
