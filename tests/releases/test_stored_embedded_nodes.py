"""The folders of three ``EmbeddedNode`` objects, which a release left when it was killed, open whole.

The group had made 10,500 writes, and so a snapshot. Each of 20 users had then paid for a seat, and one show was closed.
"""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
import pytest

from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue
from support.stored_data import unpack
from support.timeouts import HANG

pytestmark = [pytest.mark.once, pytest.mark.slow]

PEERS = {name: f"127.0.0.1:{port}" for name, port in zip("abc", range(27431, 27434), strict=True)}
"""Raft's log has these addresses. They are below the range of ephemeral ports."""
VALUES = {
    **{f"key-{number % 500}": number for number in range(10_000, 10_500)},
    "text": "grün ✓",
    "": "empty key",
    "number": 2**63,
    "nested": {"a": [1, 2.5, None, True]},
    "x" * 300: [],
    "deleted": None,
}
PAYER = AddressableReference.of("Account", "user-0")
STATES = {
    **{AddressableReference.of("Account", f"user-{number}"): 100 - number for number in range(20)},
    AddressableReference.of("Show", "opera"): {"seats": {str(number): "sold" for number in range(20)}},
}
CLOSED = AddressableReference.of("Show", "closed")
CLOSED_STATES = {"798a1f5d": None, "e08bf051": {"closed": True}, "ed77c4e0": {"closed": True}}
"""The state of the closed show, by the commit that has written it."""


class Counter:
    """A participant whose initial state differs from every stored one."""

    def initial(self, actor):
        return -1

    def apply(self, state, operation):
        return state + operation.operation_data


@asynccontextmanager
async def cluster(folder):
    options = {"participants": {"Account": Counter(), "Show": Counter()}, "hosts": {"Account": ["a", "b"], "Show": "c"}}
    nodes = [EmbeddedNode(name, PEERS, data=folder / name, state_machine=KeyValueStore(), **options) for name in PEERS]
    with anyio.fail_after(HANG):
        async with AsyncExitStack() as stack:
            for node in nodes:
                await stack.enter_async_context(node)
            for node in nodes:
                await node.wait_ready()
            yield nodes


async def read_and_write(folder, values, states):
    async with cluster(folder) as nodes:
        for node in nodes:
            store = ReplicatedKeyValue(node.raft)
            assert {key: await store.get(key) for key in values} == values
            assert await node.transactions.coordinator.snapshot(list(states)) == states
        await store.put("number", 1)
        await node.transactions.coordinator.transact([(PAYER, "change", 5)])


def test_folders_of_killed_nodes_keep_their_values_and_states_and_accept_writes(tmp_path):
    """One test runs all data sets and both event loops in turn, because the ports are fixed."""
    for commit, closed in CLOSED_STATES.items():
        folder, states = unpack(f"{commit}-embedded", tmp_path / commit), STATES | {CLOSED: closed}
        anyio.run(read_and_write, folder, VALUES, states, backend="asyncio")
        anyio.run(read_and_write, folder, VALUES | {"number": 1}, states | {PAYER: 105}, backend="trio")
