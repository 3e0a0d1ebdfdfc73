"""The key of a transaction or a command holds after the group has evicted its result."""

import pytest

from orbit_net._transports.group import receipts
from orbit_net.errors import RaftError, TransactionInDoubt
from orbit_net.raft import UserCommand
from support.replicated_nodes import ANN, bank

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


class Echo:
    """Counts its commands, and returns as many letters as each specifies."""

    def __init__(self):
        self.commands = 0

    def apply(self, index, command):
        self.commands += 1
        return "ж" * command.value

    def snapshot(self):
        return b"%d" % self.commands

    def restore(self, data):
        self.commands = int(data)


@pytest.fixture
def room_for_one_result(monkeypatch):
    monkeypatch.setattr(receipts, "MAX_RESULTS", 1_000)
    monkeypatch.setattr(receipts, "MIN_DEFAULT_TTL", 0)


async def charge(coordinator, key, letters):
    async def work(transaction):
        await transaction.add_operation(ANN, "change", -1)
        return "ж" * letters

    return await coordinator.transact(work, idempotency_key=key, request=letters)


@pytest.mark.usefixtures("room_for_one_result")
async def test_repeated_transaction_is_in_doubt_and_changes_nothing(tmp_path):
    async with bank(tmp_path) as nodes:
        for key in ("first", "second"):
            await charge(nodes["a"], key, 500)
        for name in nodes.nodes:
            with pytest.raises(TransactionInDoubt, match="has committed"):
                await charge(nodes[name], "first", 500)
            assert await charge(nodes[name], "second", 500) == "ж" * 500
        assert await nodes.read("a", ANN) == [98]


@pytest.mark.usefixtures("room_for_one_result")
async def test_repeated_command_names_its_first_entry_and_is_not_applied(tmp_path):
    machine = Echo()
    async with bank(tmp_path, "a", state_machine=machine) as nodes:
        raft = nodes.nodes["a"].raft
        first = await raft.propose(UserCommand(500), idempotency_key="first")
        await raft.propose(UserCommand(500), idempotency_key="second")
        with pytest.raises(RaftError, match=f"was applied in entry {first.index}") as raised:
            await raft.propose(UserCommand(500), idempotency_key="first")
        assert (raised.type, machine.commands) == (RaftError, 2)


async def test_results_count_with_their_bytes_in_utf_8(tmp_path):
    async with bank(tmp_path, "a", state_machine=Echo()) as nodes:
        raft = nodes.nodes["a"].raft
        for _ in range(2):
            assert await charge(nodes["a"], "order", 200_000) == "ж" * 200_000
            assert (await raft.propose(UserCommand(100_000), idempotency_key="order")).result == "ж" * 100_000
        assert await nodes.read("a", ANN) == [99]
