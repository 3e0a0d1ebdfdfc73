"""StorageWriter: order of inline and threaded writes, failure and cancellation."""

import errno
import os
import threading

import anyio
import pytest

from orbit_net._transports.raft.storage.writer import StorageWriter, as_storage_error
from orbit_net.errors import StorageError
from support.settle import turns, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


class Disk:
    """A storage of which only this counts here."""

    def __init__(self, *, blocking):
        self.blocking = blocking

    def __repr__(self):
        return "<Disk>"


def raises(error):
    """Return a function that raises it."""

    def write():
        raise error

    return write


@pytest.fixture
def order():
    """What has happened, in order."""
    return []


def write_to(disk, order):
    """Return a writer whose owner takes a turn whenever it is asked to."""
    return StorageWriter(disk, wrote=lambda: order.append("turn"))


@pytest.mark.parametrize("blocking", [False, True])
async def test_storage_writer_runs_writes_and_callbacks_in_order(blocking, order):
    writer = write_to(Disk(blocking=blocking), order)
    async with anyio.create_task_group() as tasks:
        if writer.blocking:
            tasks.start_soon(writer.run)
        for number in range(3):
            writer.submit(lambda n=number: order.append(f"write {n}"), lambda n=number: order.append(f"written {n}"))
        if blocking:
            await until(lambda: order.count("turn") == 3)
            assert [step for step in order if step != "turn"] == ["write 0", "write 1", "write 2"]
            order.clear()
            writer.finish()
            assert order == ["written 0", "written 1", "written 2"]
        else:
            assert order == ["write 0", "written 0", "write 1", "written 1", "write 2", "written 2"]
        tasks.cancel_scope.cancel()


async def test_failed_non_blocking_raft_write_raises_storage_error_and_skips_its_callback(order):
    writer = write_to(Disk(blocking=False), order)
    error = StorageError("full")
    with pytest.raises(StorageError) as caught:
        writer.submit(raises(error), lambda: order.append("written"))
    assert caught.value is error
    with pytest.raises(StorageError, match="<Disk> failed with ValueError"):
        writer.submit(raises(ValueError("x")), lambda: order.append("written"))
    assert order == []


@pytest.mark.parametrize("error", [StorageError("full"), ValueError("x")], ids=repr)
async def test_failed_threaded_write_stops_all_queued_writes(error, order):
    writer = write_to(Disk(blocking=True), order)
    writer.submit(raises(error), lambda: order.append("written"))
    writer.submit(lambda: order.append("write"), lambda: order.append("written"))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        await until(lambda: len(order) == 2)
        for _ in range(2):
            with pytest.raises(StorageError) as caught:
                writer.finish()
            assert caught.value is error or caught.value.__cause__ is error
        tasks.cancel_scope.cancel()
    assert order == ["turn", "turn"]
    assert " 2 waiting" in repr(writer)


async def test_cancelled_storage_writer_finishes_only_the_current_write(order):
    """The storage is closed right afterwards."""
    writer = write_to(Disk(blocking=True), order)
    begun, go_on = threading.Event(), threading.Event()

    def write():
        begun.set()
        go_on.wait(HANG)
        order.append("write")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(writer.run)
        writer.submit(write, lambda: order.append("written"))
        writer.submit(lambda: order.append("second write"), lambda: order.append("written"))
        await until(begun.is_set)
        tasks.cancel_scope.cancel()
        with anyio.CancelScope(shield=True):
            await turns(5)  # in which the writer hears of it
        assert order == []
        go_on.set()
    assert order == ["write", "turn"]


async def test_error_of_an_own_storage_has_the_systems_text_but_not_the_programs():
    error = as_storage_error("storage", OSError(errno.ENOSPC, "password=secret"))
    assert os.strerror(errno.ENOSPC) in str(error)
    assert "secret" not in str(error)
