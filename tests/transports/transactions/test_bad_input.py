"""One bad input costs only its own call, and leaves nothing locked."""

from itertools import count, repeat

import anyio
import pytest

from orbit_net.errors import ConfigurationError, EncodeError, TransactionAborted, TransactionRefused
from orbit_net.model import AddressableReference
from orbit_net.raft import UserCommand, decode_command, encode_command
from orbit_net.transactions import TransactionOperation, TransactionVote
from support.by_hand import CHECKING, LEDGER, SAVINGS, Ledger, actor, running

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]

HALF = "holiday \ud83d"
BAD_TEXTS = pytest.mark.parametrize(
    ("text", "error"), [(HALF, "lone surrogate"), ("x" * 1_000_001, "the limit is")], ids=["surrogate", "long"]
)


@BAD_TEXTS
async def test_name_that_no_message_could_carry_is_refused_before_any_work(text, error):
    actors = actor("b", text), AddressableReference.of(text, "key")
    async with running("app", "b") as world:
        coordinator = world.nodes["app"].coordinator
        for operation in [(CHECKING, text, 1), *((each, "add", 1) for each in actors)]:
            with pytest.raises(ConfigurationError, match=error):
                await coordinator.transact([(CHECKING, "add", -1), operation])
        for each in actors:
            with pytest.raises(ConfigurationError, match=error):
                await coordinator.transact(lambda transaction, each=each: transaction.read(each))
            with pytest.raises(ConfigurationError, match=error):
                await coordinator.snapshot([each])
        assert (world.balance(CHECKING), world.in_doubt(), coordinator.under_way) == (100, 0, 0)
    with pytest.raises(ConfigurationError, match=error):
        TransactionOperation(text, CHECKING, "add")


@pytest.mark.slow
async def test_long_key_and_any_data_still_commit():
    long = actor("b", "\U0001f600" * 100_000)
    async with running("app", "b") as world:
        await world.nodes["app"].coordinator.transact([(long, "add", 1)])
        assert world.balance(long) == 101
    assert TransactionOperation.from_json("1", long, "add", f'"{HALF}"').data_text.isascii()


@pytest.mark.parametrize("reason", [HALF, "x" * 17_000_000], ids=["surrogate", "long"])
@pytest.mark.parametrize("raises", [False, True])
async def test_any_reason_of_a_refusal_reaches_the_caller_and_unlocks_the_others(reason, raises):
    class Refusing(Ledger):
        async def prepare(self, transaction_id, operations, timeout):
            if raises:
                raise TransactionRefused(reason)
            return TransactionVote.no(reason)

    async with running("app", "b", "own") as world:
        world.registry.add(LEDGER, Refusing())
        with pytest.raises(TransactionAborted) as raised:
            await world.nodes["app"].coordinator.transact([(CHECKING, "add", -1), (LEDGER, "add", 1)])
        assert raised.value.refusal.startswith(reason[:8])
        assert world.in_doubt() == 0


async def test_request_that_cannot_be_encoded_fails_alone_and_the_stream_stays():
    failed = []

    async def add(operation):
        try:
            await coordinator.transact([operation])
        except TransactionAborted:
            failed.append(operation)

    bad = TransactionOperation("1", actor("b", "bad"), "add", 1)
    object.__setattr__(bad, "operation_type", HALF)  # past the check
    good = [actor("b", f"good-{number}") for number in range(10)]
    async with running("app", "b") as world:
        coordinator, streams = world.nodes["app"].coordinator, world.nodes["app"].sender._messenger._exchanges
        await add((CHECKING, "add", 1))
        await anyio.sleep(0.1)
        stream = streams.find(world.nodes["b"].node_id)
        async with anyio.create_task_group() as tasks:
            for operation in [bad, *((each, "add", 1) for each in good)]:
                tasks.start_soon(add, operation)
        assert (failed, [world.balance(each) for each in good]) == ([bad], [101] * 10)
        assert stream is not None
        assert streams.find(world.nodes["b"].node_id) is stream


async def test_too_many_operations_are_refused_without_building_them():
    async with running("app") as world:
        coordinator = world.nodes["app"].coordinator
        with pytest.raises(TransactionRefused, match=r"max_operations \(1000\)"):
            await coordinator.transact(repeat((SAVINGS, "add", 1)))
        with pytest.raises(TransactionRefused, match=r"max_operations \(1000\)"):
            await coordinator.snapshot(actor("b", str(number)) for number in count())


@pytest.mark.parametrize("key", [12, -1.5e30, True, None])
async def test_key_that_json_would_turn_into_a_string_is_refused_in_operations_and_commands(key):
    data = {"rows": ({"12": 0}, {key: 1})}
    with pytest.raises(ConfigurationError, match="read back as a str"):
        TransactionOperation("1", CHECKING, "add", data)
    with pytest.raises(ConfigurationError, match="compensation_data"):
        TransactionOperation("1", CHECKING, "add", None, data)
    with pytest.raises(EncodeError, match="read back as a str"):
        encode_command(UserCommand(data))
    assert decode_command(encode_command(UserCommand(({"12": 0},)))) == UserCommand([{"12": 0}])
