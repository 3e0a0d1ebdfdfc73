"""Batching of commits and loads, and the outcome of those that a failure or a shutdown interrupts."""

import threading
from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._actors.state.store import MAX_WRITES, CommitFailed, CommitUnknown, Write
from orbit_net._orbit_node.stores import sqlite
from orbit_net._orbit_node.stores.backend import PAGE
from orbit_net.errors import StorageError
from support.state_stores import outcomes, store_of

pytestmark = pytest.mark.anyio


def recording(store, name):
    """Return a list that gets the size of each batch."""
    sizes, send = [], getattr(store.backend, name)

    async def record(batch):
        sizes.append(len(batch))
        return await send(batch)

    setattr(store.backend, name, record)
    return sizes


@asynccontextmanager
async def stalled(monkeypatch, step):
    """Make the SQLite thread wait before a step until the block ends; then wait until its transaction has ended."""
    reached, resume, ended = threading.Event(), threading.Event(), threading.Event()
    original = getattr(sqlite._Session, step)

    def wait(self, *arguments):
        reached.set()
        resume.wait()
        try:
            return original(self, *arguments)
        finally:
            ended.set()

    with monkeypatch.context() as patch:
        patch.setattr(sqlite._Session, step, wait)
        try:
            yield reached
        finally:
            resume.set()
        await anyio.to_thread.run_sync(ended.wait)


async def test_state_store_batches_concurrent_reads_and_writes(tmp_path):
    async with store_of(data=tmp_path) as store:
        writes, reads = recording(store, "write"), recording(store, "read")
        await outcomes(*((store, [Write(f"A/{number}", 0, 0, b"1")]) for number in range(64)))
        async with anyio.create_task_group() as tasks:
            for number in range(64):
                tasks.start_soon(store.load, f"A/{number}")
    assert sum(writes) == sum(reads) == 64
    assert len(writes) <= 2
    assert len(reads) <= 3


async def test_records_loaded_together_equal_single_loads_and_a_shared_one_is_read_once_per_batch(tmp_path):
    async def load(actor):
        found[actor] = await store.load_together(actor, "A/0")

    async with store_of(data=tmp_path) as store:
        await store.commit([Write(f"A/{number}", 0, 0, b"%d" % number) for number in range(3)])
        stored = {f"A/{number}": await store.load(f"A/{number}") for number in range(3)}
        reads, found, actors = recording(store, "read"), {}, [f"A/{number}" for number in range(1, 201)]
        async with anyio.create_task_group() as tasks:
            for actor in actors:
                tasks.start_soon(load, actor)
    assert found == {actor: [stored.get(actor), stored["A/0"]] for actor in actors}
    assert sum(reads) == len(actors) + len(reads)
    assert max(reads) <= PAGE


async def test_state_store_rejects_a_commit_of_more_than_32_actors(tmp_path):
    async with store_of(data=tmp_path) as store:
        with pytest.raises(CommitFailed, match="at most 32 actors"):
            await store.commit([Write(f"A/{number}", 0, 0, b"1") for number in range(MAX_WRITES + 1)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step", "error", "is_applied"), [("put", CommitFailed, False), ("commit", CommitUnknown, True)]
)
async def test_state_store_timeout_means_not_applied_before_sql_commit_and_unknown_during_it(
    tmp_path, monkeypatch, step, error, is_applied
):
    async with store_of(data=tmp_path) as reader, store_of(data=tmp_path, state={"timeout": 0.3}) as store:
        await reader.prepare()
        async with stalled(monkeypatch, step):
            assert await outcomes((store, [Write("A/a", 0, 0, b"1")])) == [error]
        await reader.commit([Write("A/b", 0, 0, b"1")])  # waits for the abandoned transaction
        assert (await reader.load("A/a") is not None) == is_applied


@pytest.mark.release
async def test_closing_the_state_store_fails_queued_commits_and_reports_the_running_one_as_unknown(
    tmp_path, monkeypatch
):
    found = []

    async def commit(actor):
        found.extend(await outcomes((store, [Write(actor, 0, 0, b"1")])))

    async with store_of(data=tmp_path, state={"timeout": 3}) as store:  # closing waits that long
        await store.prepare()
        async with stalled(monkeypatch, "commit") as reached, anyio.create_task_group() as tasks:
            tasks.start_soon(commit, "A/running")
            await anyio.to_thread.run_sync(reached.wait)
            tasks.start_soon(commit, "A/queued")
            await anyio.wait_all_tasks_blocked()
            await store.aclose()
    assert set(found) == {CommitFailed, CommitUnknown}
    with pytest.raises(StorageError, match="is not open"):
        await store.load("A/a")
