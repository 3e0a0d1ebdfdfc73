"""The batching stream and unary calls give the same results, with a resolver that has only the two methods."""

from contextlib import asynccontextmanager
from dataclasses import astuple, fields, replace

import anyio
import pytest

from orbit_net._transports.transactions.participating.host import ParticipantHost
from orbit_net.errors import TransactionAborted
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import ExchangeRequestProto, ExchangeRequestsProto
from orbit_net.proto.orbit.transactions.services import TransactionExchangeStub, TransactionServiceStub
from orbit_net.transactions import (
    DurableParticipant,
    Prepare,
    TransactionMessageConverter,
    TransactionOperation,
)
from support.by_hand import (
    CHECKING,
    LEDGER,
    SAVINGS,
    Ledger,
    Resolver,
    actor,
    prepare_of,
    run_transaction,
    running,
    without_streams,
)

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

TRANSFER = {CHECKING: -1, SAVINGS: 1}


@pytest.fixture(params=[False, True], ids=["unary", "stream"])
def batches(request):
    return request.param


@asynccontextmanager
async def bank(batches):
    """Yield the world and its coordinating node, whose streams are open if it ``batches``."""
    async with running("b", "c", "own") as world:
        world.registry.add(LEDGER, Ledger())
        app = await world.start("app", resolver=Resolver())
        if not batches:
            without_streams(app)
        await run_transaction(app, {CHECKING: 0, SAVINGS: 0, LEDGER: 0})
        await anyio.sleep(0.1)
        yield world, app


def spy(monkeypatch, owner, name):
    """Return a list that gets the positional arguments of each call of a method."""
    calls, original = [], getattr(owner, name)

    def record(*arguments, **options):
        calls.append(arguments)
        return original(*arguments, **options)

    monkeypatch.setattr(owner, name, record)
    return calls


async def test_own_participants_result_on_the_stream_is_brief():
    prepare = prepare_of({LEDGER: 1})
    request = ExchangeRequestProto(1, TransactionMessageConverter.to_proto(prepare), timeout_ms=1_000)
    async with running("own") as world, world.pool() as pool:
        world.registry.add(LEDGER, Ledger())
        async with TransactionExchangeStub(await pool.get_connection("own:1")).exchange() as stream:
            await stream.send_message(ExchangeRequestsProto("default:app", accepts_agreed=True))
            await stream.recv_message()
            await stream.send_message(ExchangeRequestsProto("default:app", [request]), end=True)
            [result] = (await stream.recv_message()).answers[0].results
    assert (result.success, result.agreed, result.reply) == (True, True, None)


async def test_only_the_coordinators_messages_use_the_stream(batches, monkeypatch):
    async with bank(batches) as (world, app):
        calls = spy(monkeypatch, TransactionServiceStub, "broadcast_transaction_message")
        await run_transaction(app, TRANSFER)
        await run_transaction(app, {CHECKING: -5, LEDGER: 5})
        with pytest.raises(TransactionAborted, match="not enough"):
            await run_transaction(app, {CHECKING: -500, SAVINGS: 500})
        assert (world.balance(CHECKING), world.balance(SAVINGS), world.registry.find(LEDGER).balance) == (94, 101, 105)
        assert (world.in_doubt(), bool(calls)) == (0, not batches)
        calls.clear()
        await app.sender.broadcast_message(TRANSFER, prepare_of(TRANSFER))
        assert len(calls) == 2


async def test_each_actor_gets_every_field_of_a_prepare(batches, monkeypatch):
    actors = [CHECKING, actor("b", "other")]
    operations = [TransactionOperation(str(n), each, "add", n, [n]) for n, each in enumerate([*actors, SAVINGS] * 2)]
    async with bank(batches) as (_, app):
        prepare = Prepare(await app.coordinator.begin_transaction(previous_attempts=2), operations, timeout=7.0)
        for sample in (prepare, *operations):  # a new field needs a value here
            assert all(getattr(sample, field.name) != field.default for field in fields(sample))
        if batches:
            calls = spy(monkeypatch, ParticipantHost, "submit")
            ended = anyio.Event()
            assert app.sender._messenger.post(actors, prepare, lambda _: ended.set(), node=NodeId("b"), timeout=5)
            await ended.wait()
            received = [astuple(each) for call in calls for each in call if isinstance(each, Prepare)]
        else:
            calls = spy(monkeypatch, DurableParticipant, "prepare")
            await app.sender.broadcast_message(actors, prepare)
            received = [astuple(Prepare(*arguments)) for _, *arguments in calls]
    assert received == [astuple(replace(prepare, operations=operations[first::3])) for first in range(2)]


@pytest.mark.parametrize("fault", ["hang", ConnectionError, KeyError])
async def test_failed_lookup_aborts_and_leaves_no_lock(batches, fault):
    async def fail(subject):
        if subject == SAVINGS:
            if fault == "hang":
                await anyio.sleep_forever()
            raise fault

    async with bank(batches) as (world, app):
        app.sender.resolver.before = fail
        with anyio.fail_after(10), pytest.raises(TransactionAborted, match=str(SAVINGS)) as raised:
            await run_transaction(app, TRANSFER, timeout=2)
        assert fault == "hang" or raised.value.retryable == (fault is ConnectionError)
        app.sender.resolver.before = world.resolver.before
        await anyio.sleep(30)
        assert (world.in_doubt(), app.coordinator.under_way) == (0, 0)
        await run_transaction(app, TRANSFER)
        assert (world.balance(CHECKING), world.balance(SAVINGS)) == (99, 101)


async def test_slow_lookup_commits_with_the_others(batches):
    async with bank(batches) as (world, app):
        app.sender.resolver.before = lambda subject: anyio.sleep(1.5 if subject == SAVINGS else 0)
        await run_transaction(app, TRANSFER, timeout=2)
        assert (world.balance(CHECKING), world.balance(SAVINGS), world.in_doubt()) == (99, 101, 0)


async def test_next_transaction_follows_a_changed_owner(batches):
    async def moved(reference):
        return NodeId("c")

    async with bank(batches) as (world, app):
        world.nodes["c"].register("b", world.account)
        app.sender.resolver.resolve_addressable = moved
        await run_transaction(app, TRANSFER)
        assert [world.nodes[name].state(CHECKING) for name in "bc"] == [100, 99]


async def test_no_vote_counts_beside_a_slow_node(batches):
    async with bank(batches) as (world, app):
        world.registry.add(LEDGER, Ledger(lambda method: anyio.sleep(20 if method == "prepare" else 0)))
        with anyio.fail_after(1), pytest.raises(TransactionAborted, match="not enough"):
            await run_transaction(app, {LEDGER: 1, CHECKING: -500}, timeout=0.5)
