"""A replica calls its own participants in process, so their ``apply`` sees context variables."""

from contextlib import suppress
from contextvars import ContextVar
from threading import Event

import anyio
import pytest

from orbit_net.errors import TransactionAborted, TransactionRefused
from orbit_net.transactions import PostgresParticipant
from support.by_hand import actor
from support.shared_log import eventually, no_replicas
from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.anyio, pytest.mark.posix("PostgreSQL is stopped by a signal")]

USER = ContextVar("user", default=None)
USERS = ["ann", "bob", "cyd"]


@pytest.mark.parametrize("anyio_backend", ["asyncio", "trio"])
async def test_apply_that_has_waited_for_another_transaction_sees_the_variables_of_its_own_request(url):
    all_wait, seen = Event(), {}

    def sell(cursor, operation):
        seen[operation.operation_data] = USER.get()
        if len(seen) == 1:
            all_wait.wait(HANG)
            raise TransactionRefused("not enough money")

    async def request(user):
        USER.set(user)
        with suppress(TransactionAborted):
            await coordinator.transact([(actor("app", "lamp"), "sell", user)])

    async with no_replicas(url) as shop:
        coordinator = (await shop.start(hosts=PostgresParticipant(url, sell))).coordinator
        async with anyio.create_task_group() as tasks:
            for user in USERS:
                tasks.start_soon(request, user)
            await eventually(lambda: sum(each.phase.name == "QUEUED" for each in coordinator.unfinished) == 2)
            all_wait.set()
    assert seen == {user: user for user in USERS}
