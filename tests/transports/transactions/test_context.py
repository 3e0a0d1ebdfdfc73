"""A transaction's messages are sent with the context variables of its own caller, and never with another's."""

from contextlib import suppress
from contextvars import ContextVar
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import TransactionAborted
from orbit_net.transactions import Abort, Commit, Prepare, TransactionVote
from support.by_hand import LEDGER, Ledger, coordinating, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

USER = ContextVar("user", default=None)


class Slow(Ledger):
    async def prepare(self, transaction_id, operations, timeout):
        await anyio.sleep(1)
        return TransactionVote.no("refused") if operations[0].operation_data == "ann" else TransactionVote.yes()


async def test_transaction_that_has_waited_for_another_sends_in_its_own_context():
    users, seen = {}, []

    async def request(user, patience):
        USER.set(user)
        with suppress(TransactionAborted), anyio.move_on_after(patience):
            async with coordinator.transaction() as transaction:
                users[transaction.id] = user
                await transaction.add_operation(LEDGER, "sell", user)

    def wrap(sender):
        async def broadcast_message(targets, message, **options):
            seen.append((users[message.transaction_id], type(message), USER.get()))
            return await sender.broadcast_message(targets, message, **options)

        return SimpleNamespace(send_message=sender.send_message, broadcast_message=broadcast_message)

    async with running("own") as world, coordinating(world, wrap) as coordinator:
        world.registry.add(LEDGER, Slow())
        async with anyio.create_task_group() as tasks:
            for user, patience in {"ann": 9, "bob": 9, "cyd": 2.2, "dee": 9}.items():
                tasks.start_soon(request, user, patience)
                await anyio.sleep(0.1)
    seen.sort(key=lambda sent: sent[0])  # one transaction's decision and the next one's Prepare leave in any order
    assert [(user, kind) for user, kind, _ in seen] == [
        ("ann", Prepare),
        ("bob", Prepare),
        ("bob", Commit),
        ("cyd", Prepare),
        ("cyd", Abort),
        ("dee", Prepare),
        ("dee", Commit),
    ]
    assert [context for _, _, context in seen] == [user for user, _, _ in seen]
