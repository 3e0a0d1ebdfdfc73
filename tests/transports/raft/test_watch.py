"""``watch()`` and ``get(prefix=True)`` of a ``ReplicatedKeyValue``."""

import gc
import pickle
import sys
import weakref
from contextlib import aclosing
from itertools import count, pairwise
from random import Random

import anyio
import pytest
from anyio.lowlevel import checkpoint

from orbit_net.errors import EncodeError, NotLeader, RaftError
from orbit_net.raft import KeyValueStore, UserCommand
from support.checkpoints import at_every_checkpoint
from support.function_calls import recorded_calls
from support.key_values import EXTENDED, MACHINES, OwnCommands, OwnSnapshot, compact_beyond, key_value_group, values_of
from support.raft_in_memory import A, B, C, eventually

pytestmark = [pytest.mark.anyio, pytest.mark.usefixtures("virtual_time")]


async def pending(watch):
    """Return the changes that a watch yields until it has been quiet for a while."""
    changes = []
    while True:
        with anyio.move_on_after(3) as quiet:
            changes.append(await anext(watch))
        if quiet.cancelled_caught:
            return changes


def seeded(size, machine=KeyValueStore):
    def new():
        store = machine()
        store.values.update({f"item/{number:06}": [number] for number in range(size)})
        return store

    return new


@pytest.mark.parametrize("machine", MACHINES)
async def test_watch_yields_current_values_and_then_changes_and_deletions(machine):
    async with key_value_group(machine) as cluster:
        writer, reader = values_of(cluster, A), values_of(cluster, B)
        for key in ("s/fee", "s/banner", "s", "t"):
            await writer.put(key, 1)
        one, several = reader.watch("s"), reader.watch("s/", prefix=True)
        assert (await pending(one), await pending(several)) == ([("s", 1)], [("s/banner", 1), ("s/fee", 1)])
        await writer.put("s/banner", 1)
        await writer.compare_and_set("s/banner", 0, 2)
        await writer.delete("s/absent")
        await writer.delete("s/fee")
        await writer.compare_and_set("s/new", None, [])
        await writer.put("s", True)
        assert await pending(one) == [("s", True)]
        assert await pending(several) == [("s/fee", None), ("s/new", [])]


@pytest.mark.parametrize("machine", EXTENDED)
async def test_watch_sees_what_a_programs_own_command_changes_in_place(machine):
    async with key_value_group(machine, [A]) as cluster:
        values = values_of(cluster, A)
        one, several = values.watch("s/list"), values.watch("s/", prefix=True)
        for item, expected in [(1, [1]), (2, [1, 2]), (3, [1, 2, 3])]:
            await cluster.nodes[A].propose(UserCommand({"append": ["s/list", item]}))
            assert await pending(one) == await pending(several) == [("s/list", expected)]
            assert await values.get("s/", prefix=True) == {"s/list": expected}


async def test_editing_or_reading_a_value_changes_neither_store_nor_watch():
    async with key_value_group(members=[A]) as cluster:
        values = values_of(cluster, A)
        await values.put("k", [1])
        watch = values.watch("k")
        (await anext(watch))[1].append(2)
        (await values.get("", prefix=True))["k"].append(3)
        assert cluster.machines[A].values["k"] == [1]
        assert await pending(watch) == []
        assert dict(pickle.loads(pickle.dumps(cluster.machines[A])).values) == {"k": [1]}


@pytest.mark.parametrize("machine", MACHINES)
async def test_watch_yields_the_difference_after_a_snapshot_install(machine):
    async def follow():
        async for change in reader.watch("s/", prefix=True):
            changes.append(change)  # noqa: PERF401 - it never ends

    async with key_value_group(machine, snapshot_threshold=5) as cluster, anyio.create_task_group() as tasks:
        leader, [lagging, _], changes = await cluster.leader(), cluster.followers(), []
        writer, reader = values_of(cluster, leader.node_id), values_of(cluster, lagging)
        for key in ("s/same", "s/changed", "s/deleted"):
            await writer.put(key, [0])
        tasks.start_soon(follow)
        await eventually(lambda: len(changes) == 3)
        cluster.isolated = {lagging}
        await writer.put("s/changed", [False])
        await writer.delete("s/deleted")
        await writer.put("s/new", 1)
        await compact_beyond(leader, writer)
        kinds = set()
        cluster.isolated, cluster.drops = set(), lambda message: kinds.add(type(message).__name__)
        await anyio.sleep(10)
        assert "InstallSnapshot" in kinds
        assert sorted(changes[3:]) == [("s/changed", [False]), ("s/deleted", None), ("s/new", 1)]
        await writer.put("s/later", 2)
        await eventually(lambda: changes[6:] == [("s/later", 2)])
        assert list(await reader.get("s/", prefix=True)) == ["s/changed", "s/later", "s/new", "s/same"]
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_watch_that_starts_in_a_partition_waits_and_yields_no_outdated_value():
    async with key_value_group() as cluster:
        await values_of(cluster, C).put("k", "old")
        cluster.isolated = {C}
        await cluster.leader()
        await values_of(cluster, A).put("k", "new")
        watch = values_of(cluster, C).watch("k")
        with pytest.raises(TimeoutError), anyio.fail_after(30):
            await anext(watch)
        cluster.isolated = set()
        assert await anext(watch) == ("k", "new")


@pytest.mark.parametrize("is_cut_off", [False, True], ids=["waiting", "starting"])
async def test_watch_raises_when_its_node_stops(is_cut_off):
    async def follow():
        with pytest.raises(RaftError, match="has stopped"):
            await anext(values_of(cluster, C).watch("k"))

    async with key_value_group() as cluster, anyio.create_task_group() as tasks:
        cluster.isolated = {C} if is_cut_off else set()
        tasks.start_soon(follow)
        await anyio.sleep(1)
        await cluster.stop(C)


async def test_watch_on_a_follower_that_does_not_forward_is_refused():
    async with key_value_group(forward=False) as cluster:
        with pytest.raises(NotLeader):
            await anext(values_of(cluster, cluster.followers()[0]).watch("k"))


async def test_prefix_or_watched_key_that_is_no_string_is_refused():
    async with key_value_group(members=[A]) as cluster:
        with pytest.raises(EncodeError, match="key of type bytes"):
            values_of(cluster, A).watch(b"k")
        with pytest.raises(EncodeError, match="key of type tuple"):
            await values_of(cluster, A).get(("a", "b"), prefix=True)


async def test_watch_ends_when_it_is_closed_and_is_freed_when_it_is_dropped():
    async with key_value_group(members=[A]) as cluster:
        values = values_of(cluster, A)
        await values.put("k", 1)
        async with aclosing(values.watch("k")) as closed:
            await anext(closed)
        await values.put("k", 2)
        assert [change async for change in closed] == []
        watch = values.watch("k")
        await anext(watch)
        dropped = weakref.ref(watch)
        del watch
        gc.collect()
        assert dropped() is None


@pytest.mark.slow
async def test_watch_that_is_cancelled_at_any_checkpoint_loses_and_repeats_nothing():
    numbers = count()

    async def scenario(cancel):
        prefix = f"{next(numbers)}/"
        watch, changes = values.watch(prefix, prefix=True), []
        await values.put(prefix + "a", 1)

        async def read():
            changes.append(await anext(watch))
            await values.put(prefix + "a", 1)

        await cancel(read)
        assert changes + await pending(watch) == [(prefix + "a", 1)]

    async def prefix_read(cancel):
        async with key_value_group(seeded(2_500), [A]) as fresh:
            await cancel(values_of(fresh, A).get, "item/", prefix=True)
            assert len(await values_of(fresh, A).get("item/", prefix=True)) == 2_500

    async with key_value_group() as cluster:
        values = values_of(cluster, cluster.followers()[0])
        await at_every_checkpoint(scenario, least=3)
    await at_every_checkpoint(prefix_read, least=3, stride=1.5)


@pytest.mark.slow
async def test_prefix_read_and_watch_match_a_model_under_random_writes():
    random, last = Random(1), chr(sys.maxunicode)
    keys = ["", "a", "ab", "abc", "b", "é", "a" + last, "a" + last + "z", last, last * 2]
    async with key_value_group(members=[A]) as cluster:
        values, model = values_of(cluster, A), {}
        watches = {prefix: (values.watch(prefix, prefix=True), {}) for prefix in keys}
        for _ in range(150):
            key, value = random.choice(keys), random.choice([None, "delete", 0, 1, {"a": []}])
            await (values.delete(key) if value == "delete" else values.put(key, value))
            model[key] = None if value == "delete" else value
            prefix = random.choice(keys)
            expected = {key: model[key] for key in sorted(model) if key.startswith(prefix) and model[key] is not None}
            assert list((await values.get(prefix, prefix=True)).items()) == list(expected.items())
            watch, seen = watches[prefix]
            seen.update(await pending(watch))
            assert {key: value for key, value in seen.items() if value is not None} == expected


@pytest.mark.slow
@pytest.mark.parametrize("machine", [KeyValueStore, OwnCommands, OwnSnapshot])
async def test_large_prefix_read_lets_writes_through_and_shows_one_moment(machine):
    async def write():
        for number in count():
            await values.put("item/000000", [number])
            await values.put("item/009999", [number])
            await values.put(f"item/new{number}", 0)
            await values.delete(f"item/{number + 1:06}")

    async with key_value_group(seeded(10_000, machine), [A]) as cluster, anyio.create_task_group() as tasks:
        values = values_of(cluster, A)
        await values.put("item/009999", [0])
        tasks.start_soon(write)
        found = await values.get("item/", prefix=True)
        assert found["item/000000"][0] - found["item/009999"][0] in (0, 1)
        assert len(found) in (10_000, 10_001)
        assert await values.get("item/000000") > [0]
        tasks.cancel_scope.cancel()


@pytest.mark.slow
async def test_prefix_read_and_watch_of_a_large_store_work_in_short_steps():
    async def read():
        assert len(await values.get("item/", prefix=True)) == 30_000
        assert await anext(values.watch("item/0299", prefix=True)) == ("item/029900", [29_900])
        tasks.cancel_scope.cancel()

    async with key_value_group(seeded(30_000), [A]) as cluster:
        values, marks = values_of(cluster, A), []
        with recorded_calls() as calls:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(read)
                while True:
                    marks.append(len(calls))
                    await checkpoint()
        assert max(later - earlier for earlier, later in pairwise(marks)) < len(calls) / 10
        with recorded_calls() as calls:
            assert len(await values.get("item/0299", prefix=True)) == 100
        assert len(calls) < 3_000


@pytest.mark.slow
@pytest.mark.parametrize("machine", [KeyValueStore, OwnCommands])
async def test_write_costs_the_same_beside_1000_watchers_of_other_keys(machine):
    async def cost():
        with recorded_calls() as calls:
            for number in range(20):
                await values_of(cluster, A).put("user/0/name", number)
        return len(calls)

    async def follow(key, prefix):
        await anext(values_of(cluster, A).watch(key, prefix=prefix))

    async with key_value_group(machine, [A]) as cluster, anyio.create_task_group() as tasks:
        alone = await cost()
        for number in range(1, 1_001):
            tasks.start_soon(follow, f"user/{number}/", bool(number % 2))
        await anyio.sleep(1)
        assert await cost() < 1.5 * alone
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.cpython
async def test_slow_watcher_retains_neither_values_nor_keys_that_came_and_went():
    tracemalloc = pytest.importorskip("tracemalloc")

    async def churn(start):
        async with anyio.create_task_group() as tasks:
            for number in range(start, start + 500):
                tasks.start_soon(come_and_go, f"s/{number}".ljust(500))

    async def come_and_go(key):
        await values.put(key, 1)
        await values.put("s/last", key)
        await values.delete(key)

    async with key_value_group(members=[A], snapshot_threshold=100) as cluster:
        values = values_of(cluster, A)
        await values.put("s/gone", 1)
        watch, unread = values.watch("s/", prefix=True), values.watch("s/", prefix=True)
        assert await anext(watch) == await anext(unread)
        await values.delete("s/gone")
        tracemalloc.start()
        try:
            for start in range(0, 3_000, 500):
                await churn(start)
            await values.put("s/last", "end")
            assert await values.get("s/", prefix=True) == {"s/last": "end"}
            changes = await pending(watch)
            await watch.aclose()
            before = live_memory(tracemalloc)
            await unread.aclose()
            retained = before - live_memory(tracemalloc)
        finally:
            tracemalloc.stop()
    assert changes == [("s/gone", None), ("s/last", "end")]
    assert retained < 600_000  # the keys have 1.5 MB


def live_memory(tracemalloc):
    gc.collect()
    return tracemalloc.get_traced_memory()[0]
