"""A transactional read while the resolver fails."""

from functools import partial

import anyio
import pytest

from orbit_net.errors import ClusterError, TransactionAborted
from support.by_hand import CHECKING, Resolver, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


def failing_resolver(error, seconds):
    """Return a resolver whose lookups raise ``error`` for the next ``seconds``."""
    resolver, end = Resolver(), anyio.current_time() + seconds

    async def fail(subject):
        if anyio.current_time() < end:
            raise error

    resolver.before = fail
    return resolver


async def withdraw_half(attempts, transaction):
    attempts.append(transaction)
    balance = await transaction.read(CHECKING)
    await transaction.add_operation(CHECKING, "add", -balance // 2)


async def test_attempts_retry_a_read_until_the_resolvers_outage_ends():
    async with running("b") as world:
        app = await world.start("app", resolver=failing_resolver(ConnectionError, 5))
        attempts = []
        await app.coordinator.transact(partial(withdraw_half, attempts))
        assert len(attempts) > 1
        assert world.balance(CHECKING) == 50


@pytest.mark.parametrize(("error", "is_outage"), [(ConnectionError, True), (KeyError, False)])
async def test_failed_lookup_of_a_read_ends_in_cluster_error_and_is_retried_only_in_an_outage(error, is_outage):
    async with running("b") as world:
        app = await world.start("app", resolver=failing_resolver(error, 5))
        attempts, began = [], anyio.current_time()
        with pytest.raises(TransactionAborted, match=error.__name__) as raised:
            await app.coordinator.transact(partial(withdraw_half, attempts), within=1)
        assert isinstance(raised.value.__cause__, ClusterError)
        assert raised.value.retryable == is_outage
        assert (len(attempts) > 1, anyio.current_time() - began >= 1) == (is_outage, is_outage)
        assert (world.balance(CHECKING), world.in_doubt(), app.coordinator.under_way) == (100, 0, 0)
