"""What is committed is what ``apply`` has returned, and a removed state frees its place."""

from collections import Counter
from contextlib import closing
from enum import StrEnum

import pytest

from orbit_net.client import TransportConfig
from orbit_net.errors import TransactionAborted
from orbit_net.transactions import REMOVE, DiskVoteLog, ParticipantConfig, TransactionId, TransactionOperation
from support.by_hand import APP, CHECKING, actor, running
from support.settle import until

pytestmark = pytest.mark.anyio


class Colour(StrEnum):
    RED = "red"


class Returning:
    def __init__(self, result, initial=0):
        self.result, self.first = result, initial

    def initial(self, actor):
        return self.first

    def apply(self, state, operation):
        return self.result


class Order:
    def initial(self, actor):
        return []

    def apply(self, lines, operation):
        if operation.operation_type == "null":
            return None
        return REMOVE if operation.operation_type == "remove" else [*lines, operation.operation_data]


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize(
    ("state", "place"),
    [
        ((1, 2), "state is a tuple"),
        ({"taken": [["A", 1], ("A", 2)]}, "state['taken'][1] is a tuple"),
        ([{12: "ann"}], "state[0] has the key 12"),
        ({"12": "ann", 12: "bob"}, "state has the key 12"),
        ({"seats": {1}}, "set is not JSON serializable"),
        ({None: 1}, "state has the key None"),
        (["\ud83d" + "\ude00"], "state[0] is a str that differs"),
    ],
    ids=ascii,
)
@pytest.mark.parametrize("method", ["apply", "initial"])
async def test_state_that_json_would_change_aborts_and_names_the_place(state, place, method):
    async with running() as world:
        world.account = Returning(state) if method == "apply" else Returning(1, state)
        node = await world.start("b")
        with pytest.raises(TransactionAborted) as raised:
            await node.coordinator.transact([(CHECKING, "set")])
    assert f"Returning.{method}()" in str(raised.value)
    assert place in str(raised.value)


@pytest.mark.usefixtures("virtual_time")
@pytest.mark.parametrize("state", [Counter("aab"), {Colour.RED: Colour.RED}, {"12": 1.5}, True, "\ud83d"], ids=ascii)
async def test_state_that_equals_its_json_commits(state):
    async with running() as world:
        world.account = Returning(state)
        node = await world.start("b")
        await node.coordinator.transact([(CHECKING, "set", (1, 2))])
        assert node.state(CHECKING) == state


@pytest.mark.usefixtures("virtual_time")
async def test_state_cannot_grow_beyond_a_message_but_a_larger_one_can_shrink():
    async with running() as world:
        world.account = text = Returning("x" * 200_000)
        await (await world.start("b")).coordinator.transact([(CHECKING, "set")])
        node = await world.restart("b", transport=TransportConfig(max_message_size=100_000))
        for size in (150_000, 90_000):
            text.result = "x" * size
            await node.coordinator.transact([(CHECKING, "set")])
        text.result = "x" * 99_000
        with pytest.raises(TransactionAborted, match="would grow to 99,002 bytes"):
            await node.coordinator.transact([(CHECKING, "set")])
        assert await node.coordinator.snapshot([CHECKING]) == {CHECKING: "x" * 90_000}


@pytest.mark.usefixtures("virtual_time")
async def test_removed_actor_has_its_initial_state_also_later_in_the_same_transaction():
    async with running() as world:
        world.account = Order()
        transact = (await world.start("b")).coordinator.transact
        await transact([(CHECKING, "add", 1)])
        with pytest.raises(TransactionAborted, match="REMOVE"):
            await transact([(CHECKING, "remove"), (CHECKING, "null")])
        await transact([(CHECKING, "add", 2), (CHECKING, "remove"), (CHECKING, "add", 3)])
        assert world.balance(CHECKING) == [3]
        for _ in range(2):
            await transact([(CHECKING, "remove")])
            assert world.balance(CHECKING) == []
        await world.restart("b")
        assert world.balance(CHECKING) == []


def stored_in(folder):
    with closing(DiskVoteLog(folder)) as log:
        return log.load()


@pytest.mark.parametrize("commit", [True, False])
@pytest.mark.parametrize("checkpoint", [True, False])
async def test_prepared_removal_survives_a_restart(tmp_path, commit, checkpoint):
    identity = TransactionId.generate(APP, log_id=1, number=1)
    async with running() as world:
        world.account = Order()
        node = await world.start("b", votes=(log := DiskVoteLog(tmp_path)))
        await node.coordinator.transact([(CHECKING, "add", 1)])
        await node.participants.prepare(CHECKING, identity, [TransactionOperation("1", CHECKING, "remove")])
        if checkpoint:
            log.checkpoint()
        node = await world.restart("b", votes=DiskVoteLog(tmp_path))
        assert node.state(CHECKING) == [1]
        participant = node.participants.find(CHECKING)
        await (participant.commit(identity) if commit else participant.abort(identity, "by hand"))
        assert node.state(CHECKING) == ([] if commit else [1])
    assert stored_in(tmp_path).states == ({} if commit else {CHECKING: "[1]"})


@pytest.mark.slow
async def test_log_shrinks_once_most_states_are_removed(tmp_path, monkeypatch):
    monkeypatch.setattr("orbit_net._transports.transactions.storage.disk._LEAST_REMOVED", 10)
    orders = [actor("b", f"order-{number}") for number in range(200)]

    def size():
        return sum(path.stat().st_size for path in tmp_path.glob("checkpoint-*"))

    async with running() as world:
        world.account = Order()
        log = DiskVoteLog(tmp_path)
        node = await world.start("b", votes=log, participant_config=ParticipantConfig(remembered=10))
        await node.coordinator.transact([(order, "add", "x" * 10_000) for order in orders])
        await until(lambda: not log.checkpoint_due)
        await node.coordinator.transact([(order, "remove") for order in orders])
        await until(lambda: not log.checkpoint_due)
    assert (stored_in(tmp_path).states, size() < 250_000) == ({}, True)
