"""Taking, storing, sending and restoring large snapshots without blocking the node."""

import copy
import gc
import itertools
import json
import os
import pickle
import subprocess
import sys
import threading
from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._transports.raft.snapshots import compactor
from orbit_net.errors import StorageError
from orbit_net.model import NodeId
from orbit_net.raft import (
    CopyOnWriteDict,
    DurableStorage,
    Entry,
    HardState,
    KeyValueStore,
    MemoryStorage,
    RaftConfig,
    RaftConsensus,
    Snapshot,
    UserCommand,
)
from support.raftmembers import CONFIG, running
from support.settle import until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


class Alone:
    """The transport of a node that is a cluster by itself."""

    async def run(self, receiver, *, task_status):
        task_status.started()
        await anyio.sleep_forever()

    def send(self, message):
        raise AssertionError(message)

    def update_node_address(self, node_id, address):
        pass


@asynccontextmanager
async def alone(machine, storage, **settings):
    """Give a node that leads itself."""
    node = NodeId("a")
    config = RaftConfig(proposal_timeout=HANG, **settings)
    async with RaftConsensus(node, [node], config, state_machine=machine, storage=storage) as consensus:
        await consensus.start(Alone())
        await consensus.wait_leader(40.0)
        yield consensus


def put(key, value):
    return UserCommand({"Put": {"key": key, "value": value}})


# --- the state -----------------------------------------------------------------------------------

KEYS = st.integers(0, 20)


@pytest.mark.slow
@given(st.lists(st.one_of(st.tuples(KEYS, st.integers()), KEYS, st.none())))
def test_frozen_copy_on_write_dict_is_unaffected_by_later_writes(steps):
    values, expected, frozen = CopyOnWriteDict(), {}, []
    for step in steps:
        if step is None:
            frozen.append((values.freeze(), dict(expected)))
        elif isinstance(step, tuple):
            values[step[0]] = expected[step[0]] = step[1]
        else:
            assert values.pop(step, None) == expected.pop(step, None)
    assert (values, len(values)) == (expected, len(expected))
    for parts, then in frozen:
        assert {key: value for part in parts for key, value in part.items()} == then


@pytest.mark.slow
def test_pickled_copy_on_write_dict_finds_its_keys_in_another_process():
    program = (
        "import pickle, sys; from orbit_net.raft import KeyValueStore; store = KeyValueStore(); "
        "store.values.update({str(number): number for number in range(100)}); pickle.dump(store, sys.stdout.buffer)"
    )
    environment = {**os.environ, "PYTHONHASHSEED": "20270104"}
    pickled = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True).stdout
    values = pickle.loads(pickled).values
    assert [values.get(str(number)) for number in range(100)] == list(range(100))
    values["0"] = 1
    assert len(values) == 100


def test_copy_of_a_copy_on_write_dict_has_its_own_keys_and_the_attributes_of_a_subclass():
    class Versioned(CopyOnWriteDict):
        pass

    values = Versioned()
    values["a"], values.version = 1, 7
    other = copy.copy(values)
    other["b"] = 2
    assert (dict(values), dict(other), other.version) == ({"a": 1}, {"a": 1, "b": 2}, 7)


def contents(parts):
    return {key: value for part in parts for key, value in part.items()}


def test_frozen_views_are_unaffected_by_changes_inside_a_value():
    values, account = CopyOnWriteDict(), {"entries": [1]}
    values["ann"] = account
    first = [part for part in values.freeze() if part]  # only the shards are kept
    values["ann"]["entries"].append(2)
    second, third = values.freeze(), values.freeze()
    values.pop("ann")["entries"].append(3)
    assert account == {"entries": [1, 2, 3]}
    assert contents(first) == {"ann": {"entries": [1]}}
    assert contents(second) == contents(third) == {"ann": {"entries": [1, 2]}}


def test_value_is_copied_once_for_a_view_and_never_without_one():
    copies = []

    class Counted:
        def __deepcopy__(self, memo):
            copies.append(self)
            return Counted()

    values = CopyOnWriteDict()
    values.update(read=Counted(), unread=Counted())
    view = values.freeze()
    assert "unread" in values
    assert [values["read"]] == [values["read"]] == copies
    del view
    gc.collect()
    assert values["unread"] not in copies


def test_value_that_cannot_be_copied_fails_the_snapshot_and_not_the_read():
    values, value = CopyOnWriteDict(), [threading.Lock()]
    values["ann"] = value
    view = values.freeze()
    assert values["ann"] is value
    with pytest.raises(TypeError, match="give its class a __deepcopy__"):
        repr(view)


def test_frozen_shards_are_pickled_as_plain_dicts():
    assert {type(part) for part in pickle.loads(pickle.dumps(CopyOnWriteDict().freeze()))} == {dict}


def test_copy_on_write_dict_copies_one_small_partition_for_a_write_after_a_snapshot():
    values = CopyOnWriteDict()
    values.update(dict.fromkeys(range(50_000), 0))
    parts = values.freeze()
    values[7] = 1
    assert sum(one is not other for one, other in zip(parts, values.freeze(), strict=True)) == 1
    assert max(map(len, parts)) < 100


@pytest.mark.slow
@given(st.dictionaries(st.text(), st.text(max_size=40), max_size=30), st.integers(1, 50))
def test_key_value_store_restores_from_snapshot_chunks_of_any_size(values, size):
    store, other = KeyValueStore(), KeyValueStore()
    store.values.update(values)
    data = b"".join(store.snapshot_pieces())
    for _ in other.restore_pieces(data[at : at + size] for at in range(0, len(data), size)):
        assert not other.values  # a reader never sees a part
    assert other.values == values


class Counted:
    """A value; ``gone`` is how many of them were let go of."""

    gone = 0

    def __del__(self):
        Counted.gone += 1


@pytest.mark.cpython
def test_restore_frees_the_old_state_incrementally():
    """Freeing it in one step can take as long as an election timeout."""
    store, freed = KeyValueStore(), []
    store.values.update({str(number): Counted() for number in range(5_000)})
    Counted.gone = 0
    for _ in store.restore_pieces(iter([b'{"a": 1}\n'])):
        freed.append(Counted.gone - sum(freed))
    assert store.values == {"a": 1}
    assert Counted.gone == 5_000
    assert max(freed) < 500


def test_key_value_store_reads_the_legacy_single_object_snapshot():
    store = KeyValueStore()
    list(store.restore_pieces(iter([b'{"a": ', b"[1, 2]}"])))
    assert store.values == {"a": [1, 2]}


# --- taking one ----------------------------------------------------------------------------------


class Slow(KeyValueStore):
    """Gives a piece only after something was applied since the last."""

    def __init__(self):
        super().__init__()
        self.pieces = self.between = 0

    def snapshot_pieces(self):
        begun = json.dumps(dict(self.values)).encode()
        return self._draw(begun)

    def _draw(self, begun):
        before = len(self.values)
        for place in range(0, len(begun), 8):
            self.pieces += 1
            self.between += len(self.values) - before
            before = len(self.values)
            yield begun[place : place + 8]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["memory", "durable"])
async def test_commands_are_applied_while_a_snapshot_is_taken(kind, tmp_path):
    """It has the state of the moment when it began, and the log has what came after."""
    storage = MemoryStorage() if kind == "memory" else DurableStorage(tmp_path)
    machine = Slow()
    async with alone(machine, storage, snapshot_threshold=100) as consensus:
        for number in range(400):
            await consensus.propose(put(str(number), number))
        await until(lambda: storage.snapshot.index > 0)
        assert machine.pieces > 100
        assert machine.between > 0
        snapshot = storage.snapshot  # once: the storage's thread may replace it with a later one
        data = b"".join(snapshot.data)
        # Every entry but the first, which begins the term, has put one value.
        assert len(json.loads(data)) == snapshot.index - 1
    storage = storage if kind == "memory" else DurableStorage(tmp_path)
    again = KeyValueStore()
    async with alone(again, storage) as consensus:
        await consensus.read_index(timeout=40)
        assert again.values == {str(number): number for number in range(400)}


async def test_large_commands_trigger_a_snapshot_before_the_entry_threshold(monkeypatch):
    monkeypatch.setattr(compactor, "_LARGE", 10_000)
    storage = MemoryStorage()
    async with alone(KeyValueStore(), storage, snapshot_threshold=1_000_000) as consensus:
        for size in (100, 100, 10_000):
            assert storage.snapshot.index == 0
            await consensus.propose(put("key", "x" * size))
        await until(lambda: storage.snapshot.index == 4)


class Endless(KeyValueStore):
    """Has a state without an end, after its first command."""

    def snapshot_pieces(self):
        return itertools.repeat(b"x") if self.values else iter(())


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("kind", ["memory", "durable"])
async def test_closing_a_node_abandons_a_running_snapshot_and_keeps_the_log(kind, tmp_path):
    storage = MemoryStorage() if kind == "memory" else DurableStorage(tmp_path)
    async with alone(Endless(), storage, snapshot_threshold=5) as consensus:
        for number in range(20):
            await consensus.propose(put("x", number))
    assert storage.snapshot.index == 0
    storage = storage if kind == "memory" else DurableStorage(tmp_path)
    assert storage.load().entries[-1].index == 21
    storage.close()


class Counting(MemoryStorage):
    """Knows how many bytes of snapshots it was given."""

    def __init__(self):
        super().__init__()
        self.written = 0

    def compact(self, snapshot, first):
        super().compact(snapshot, first)
        self.written += sum(map(len, self.snapshot.data))


@pytest.mark.slow
@pytest.mark.parametrize("keys", [10, 20_000])
async def test_snapshot_bytes_written_stay_proportional_to_log_growth(keys):
    storage, machine = Counting(), KeyValueStore()
    machine.values.update({str(number): "x" * 50 for number in range(keys)})
    entries = 4_000
    async with alone(machine, storage, snapshot_threshold=20) as consensus:
        for _ in range(entries // 100):
            async with anyio.create_task_group() as tasks:
                for number in range(100):
                    tasks.start_soon(consensus.propose, put(str(number % keys), "y"))
        log = consensus._node.driver.core.log
        # The first is taken before it is known how large the state is.
        await until(lambda: storage.snapshot.index > 0)
        assert storage.written <= sum(map(len, storage.snapshot.data)) + entries * 300
        assert log.last_index - log.base < entries


# --- storing one ---------------------------------------------------------------------------------


def entry(index):
    return Entry(1, index, b"%d" % index)


def test_entries_and_votes_persisted_during_compaction_are_kept(tmp_path):
    storage = DurableStorage(tmp_path)
    storage.load()
    storage.persist(HardState(1), None, [entry(1), entry(2)])

    def data():
        storage.persist(None, None, [entry(3)])
        yield b"two"
        storage.persist(HardState(7, "b"), None, [entry(4)])
        yield b"!"

    storage.compact(Snapshot(2, 1, data=data()), 3)
    assert b"".join(storage.snapshot.data) == b"two!"
    storage.close()
    found = DurableStorage(tmp_path)
    stored = found.load()
    assert (stored.hard_state, b"".join(stored.snapshot.data)) == (HardState(7, "b"), b"two!")
    assert [e.index for e in stored.entries][-2:] == [3, 4]
    found.close()


def test_reading_a_replaced_snapshot_raises_storage_error(tmp_path):
    storage = DurableStorage(tmp_path)
    storage.load()
    storage.persist(HardState(1), None, [entry(1), entry(2), entry(3)])
    storage.compact(Snapshot(1, 1, data=[b"one"]), 1)
    old = storage.snapshot
    begun = iter(old.data)
    storage.compact(Snapshot(2, 1, data=[b"two"]), 1)
    with pytest.raises(StorageError, match="no longer exists"):
        next(begun)
    assert b"".join(storage.snapshot.data) == b"two"
    storage.persist(None, None, [entry(4)])
    storage.close()


# --- installing one ------------------------------------------------------------------------------


@pytest.mark.slow
async def test_large_snapshot_is_transferred_to_a_new_node(tmp_path):
    config = replace(CONFIG, snapshot_threshold=50)
    async with running("a", config=config, storage=DurableStorage(tmp_path / "a")) as founding:
        await (await founding.leader()).consensus.read_index()
    async with running("") as cluster:
        await cluster.start("a", config=config, storage=DurableStorage(tmp_path / "a"))
        leader = await cluster.leader()
        leader.store.values.update({f"big {number}": "x" * 5_000 for number in range(1_000)})
        for number in range(120):
            await leader.kv.put(str(number), number)
        await until(lambda: leader.consensus._node.driver.core.log.base > 0)
        joiner = await cluster.start("b", config=config, storage=DurableStorage(tmp_path / "b"))
        await leader.consensus.add_node(NodeId("b"), joiner.address)
        await leader.kv.put("last", 1)
        await until(lambda: joiner.store.values.get("last") == 1)
        assert joiner.store.values == leader.store.values
