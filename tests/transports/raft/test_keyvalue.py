"""The keys that a ``ReplicatedKeyValue`` takes, and the cost of its reads to the event loop."""

from contextlib import asynccontextmanager
from dataclasses import dataclass
from enum import StrEnum
from uuid import UUID

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net._base.observe.topics import stopwatch
from orbit_net._transports.raft.commands import decode_command
from orbit_net._transports.raft.key_value import store as store_module
from orbit_net.errors import EncodeError
from orbit_net.keyspace import Keyspace
from orbit_net.raft import KeyValueStore, RaftConsensus, ReplicatedKeyValue, UserCommand
from support.raft_in_memory import A, memory_cluster

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


@asynccontextmanager
async def node_with(store):
    async with memory_cluster(()) as cluster:
        await cluster.start(A, [A], state_machine=store)
        yield await cluster.leader()


@pytest.mark.parametrize("key", [1042, 1.5, None, True, ("a", 1), b"a", UUID(int=1)], ids=repr)
async def test_key_that_is_no_string_is_refused_before_it_is_proposed(key):
    store = KeyValueStore()
    async with node_with(store) as node:
        values, last_index = ReplicatedKeyValue(node, store), node.status().last_index
        with pytest.raises(EncodeError, match=f"key of type {type(key).__name__}"):
            await values.put(key, "paid")
        with pytest.raises(EncodeError, match=f"key of type {type(key).__name__}"):
            await values.compare_and_set(key, None, "paid")
        assert node.status().last_index == last_index
        assert await values.get(key) is None


async def test_subclass_of_str_is_a_key():
    key, store = StrEnum("Key", "order").order, KeyValueStore()
    async with node_with(store) as node:
        await ReplicatedKeyValue(node, store).put(key, "paid")
        assert dict(store.values) == {"order": "paid"}


async def test_key_that_is_no_string_is_refused_for_a_store_with_its_own_apply_too():
    class Own(KeyValueStore):
        def apply(self, index, command):
            return super().apply(index, command)

    async with node_with(Own()) as node:
        with pytest.raises(EncodeError, match="key of type int"):
            await ReplicatedKeyValue(node).put(1042, "paid")


@pytest.mark.parametrize("value", [{"put": {"key": "k", "value": 1}}, {"Put": {"key": "k"}}, {"Delete": {"key": 1}}, 5])
async def test_command_that_a_plain_store_would_ignore_is_refused(value):
    async with node_with(KeyValueStore()) as node:
        last_index = node.status().last_index
        with pytest.raises(EncodeError, match="would ignore it"):
            await node.propose(UserCommand(value))
        assert node.status().last_index == last_index


async def test_command_that_a_key_space_would_ignore_is_refused():
    async with node_with(Keyspace()) as node:
        with pytest.raises(EncodeError, match="would ignore it"):
            await node.propose(UserCommand("ping"))


async def test_store_with_its_own_apply_gets_its_own_commands():
    class Own(KeyValueStore):
        def apply(self, index, command):
            return "pong" if command == UserCommand("ping") else super().apply(index, command)

    async with node_with(Own()) as node:
        assert (await node.propose(UserCommand("ping"))).result == "pong"


@pytest.mark.parametrize(
    ("stored", "expected", "is_equal"),
    [
        (0, False, False),
        (True, 1.0, False),
        ({"a": [1]}, {"a": (True,)}, False),
        ({"a": [False, 1]}, {"a": (False, 1.0)}, True),
        (None, False, False),
        (0, 0, True),
    ],
)
async def test_compare_and_set_compares_as_json_does(stored, expected, is_equal):
    async with node_with(KeyValueStore()) as node:
        values = ReplicatedKeyValue(node)
        await values.put("k", stored)
        assert await values.compare_and_set("k", expected, 9) is is_equal
        assert await values.get("k") == (9 if is_equal else stored)


async def test_comparisons_are_applied_in_the_order_of_their_calls():
    results = {}

    async def step(number, task_status):
        task_status.started()
        results[number] = await values.compare_and_set("k", number, number + 1)

    async with node_with(KeyValueStore()) as node:
        values = ReplicatedKeyValue(node)
        await values.put("k", 0)
        async with anyio.create_task_group() as tasks:
            for number in range(4):
                await tasks.start(step, number)
    assert results == dict.fromkeys(range(4), True)


async def test_comparison_sees_the_write_before_it_and_not_the_value_that_was_stored():
    async def start(call, *arguments, task_status):
        task_status.started()
        await call("k", *arguments)

    async with node_with(KeyValueStore()) as node:
        values = ReplicatedKeyValue(node)
        await values.put("k", True)
        async with anyio.create_task_group() as tasks:
            for step in [(values.put, 1), (values.compare_and_set, True, 9), (values.compare_and_set, 1, 2)]:
                await tasks.start(start, *step)
        assert await values.get("k") == 2


@pytest.mark.parametrize(
    ("stored", "writes"),
    [
        (b'{"CompareAndSet":{"key":"k","expected":false,"value":9}}', True),
        (b'{"CompareAndSet":{"key":"k","expected":false,"value":9,"compare":"json"}}', False),
    ],
    ids=["0.12.0", "0.13.0"],
)
async def test_stored_comparison_is_replayed_as_it_was_first_applied(stored, writes):
    store = KeyValueStore()
    store.values["k"] = 0
    assert store.apply(1, decode_command(stored)) is writes


class Subclass(KeyValueStore):
    """Its values are copied by a walk, since they may be of any type."""


@pytest.mark.parametrize("kind", [KeyValueStore, Subclass])
async def test_value_that_is_read_is_an_exact_copy_that_shares_no_container_with_the_store(kind):
    value = {"rows": [{"tags": [], "n": n} for n in (0, -0.0, True, None, 1 << 80, 1e300, "\ud800é\0", "")], "": [[{}]]}
    async with node_with(kind()) as node:
        values = ReplicatedKeyValue(node)
        await values.put("k", value)
        for _ in range(2):
            for copy in (await values.get("k"), (await values.get("k", prefix=True))["k"]):
                assert repr(copy) == repr(value)
                copy["rows"][0]["tags"].append("edited")
                copy[""][0][0]["edited"] = True


async def test_value_of_a_subclass_keeps_the_types_that_json_lacks():
    store = Subclass()
    async with node_with(store) as node:
        store.values["k"] = [bytearray(b"x"), {1}]
        assert repr(await ReplicatedKeyValue(node).get("k")) == "[bytearray(b'x'), {1}]"


@dataclass
class Catalogue(ReplicatedKeyValue):
    """Unhashable, like any dataclass that compares its fields."""

    node: RaftConsensus
    store: KeyValueStore

    def __post_init__(self):
        super().__init__(self.node, self.store)


async def test_slow_copies_for_many_readers_let_other_tasks_run_between_them(monkeypatch):
    readers, copies, seen = 50, 0, set()
    detached, now = store_module.detached_json, stopwatch.now

    def slowly(value):
        nonlocal copies
        copies += 1
        return detached(value)

    async def read():
        assert await catalogue.get("prices") == {"tea": [3]}

    store = KeyValueStore()
    async with node_with(store) as node:
        monkeypatch.setattr(store_module, "detached_json", slowly)
        catalogue = Catalogue(node, store)
        await catalogue.put("prices", {"tea": [3]})
        with monkeypatch.context() as patch:
            patch.setattr(stopwatch, "now", lambda: now() + 0.05 * copies)
            async with anyio.create_task_group() as tasks:
                for _ in range(readers):
                    tasks.start_soon(read)
                while copies < readers:
                    seen.add(copies)
                    await checkpoint()
    assert len(seen) > readers / 2
