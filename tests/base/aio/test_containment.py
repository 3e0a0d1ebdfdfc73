"""What of a user's exception leaves a task of ours, and what an owner of tasks does with it."""

from __future__ import annotations

import gc
import logging
import sys
import weakref

import anyio
import pytest

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.user_errors import close_iterator, reraise_fatal
from orbit_net.errors import ConfigurationError
from support.patience import HANG

pytestmark = pytest.mark.anyio


class Exit(SystemExit):
    """One that can be watched: the built-in ones take no weak references."""


class Private(BaseException):
    """A BaseException of a user's."""


CONTAINED = [
    ValueError("x"),
    Private("x"),
    GeneratorExit(),
    BaseExceptionGroup("g", [GeneratorExit()]),
    BaseExceptionGroup("g", [Private(), ExceptionGroup("h", [ValueError()])]),
]
PROGRAM = [KeyboardInterrupt(), SystemExit(3)]


@pytest.mark.parametrize("error", CONTAINED, ids=repr)
async def test_what_a_user_raises_is_contained(error):
    """Neither an exception, nor a BaseException, nor a group of them goes further."""
    reraise_fatal(error)


@pytest.mark.parametrize("error", PROGRAM, ids=repr)
@pytest.mark.parametrize("depth", [0, 1, 2])
async def test_the_programs_own_goes_through_as_itself(error, depth):
    """KeyboardInterrupt and SystemExit come out of any group."""
    group = error
    for _ in range(depth):
        group = BaseExceptionGroup("g", [ValueError(), group])
    with pytest.raises(type(error)) as caught:
        reraise_fatal(group)
    assert caught.value is error


async def test_a_foreign_cancellation_is_contained():
    """A cancellation that no scope around the task has asked for is not ours to pass on."""
    with anyio.CancelScope() as scope:
        scope.cancel()
        try:
            await anyio.lowlevel.checkpoint()
        except anyio.get_cancelled_exc_class() as error:
            foreign = error
            with pytest.raises(type(error)):
                reraise_fatal(error)  # in here it is
            with pytest.raises(type(error)):
                reraise_fatal(BaseExceptionGroup("g", [ValueError(), error]))
            raise
    reraise_fatal(foreign)


@pytest.mark.cpython
async def test_what_goes_through_is_no_garbage():
    """No frame keeps the exception that has gone through it."""
    gc.disable()
    try:
        for wrapped in (False, True):
            error = Exit()
            gone = weakref.ref(error)
            try:
                try:
                    raise BaseExceptionGroup("g", [error]) if wrapped else error
                except BaseException as raised:  # noqa: BLE001 - what the test is about
                    reraise_fatal(raised)
            except SystemExit:
                pass
            del error
            await anyio.lowlevel.checkpoint()
            assert gone() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("task_group", [False, True])
async def test_a_generator_is_closed(task_group, caplog):
    """A generator that yields inside a task group ends as well as any other."""
    closed = []

    async def numbers():
        try:
            if task_group:
                async with anyio.create_task_group():
                    yield 1
            else:
                yield 1
        finally:
            closed.append(True)

    generator = numbers()
    await anext(generator)
    await close_iterator(generator, "the numbers")
    assert closed
    assert not caplog.records


async def test_a_generator_that_fails_to_close_is_logged(caplog):
    """What a generator raises while it is closed is told in the log, and to nobody else."""

    async def numbers():
        try:
            yield 1
        finally:
            raise Private("no")

    generator = numbers()
    await anext(generator)
    with caplog.at_level(logging.ERROR):
        await close_iterator(generator, "the numbers")
    (record,) = caplog.records
    assert record.getMessage() == "closing the numbers failed"
    assert isinstance(record.exc_info[1], Private)


async def test_only_generators_are_closed():
    """An iterator of another kind has no end that is ours to bring about."""
    await close_iterator(iter([1]), "the list")


@pytest.mark.parametrize("error", [*PROGRAM, Private("x"), ValueError("x")], ids=repr)
async def test_what_escapes_a_task_leaves_the_block_once_and_as_itself(error):
    """The block is cancelled, the rest is closed in good order while its tasks still run, then the exception comes."""
    owner = TaskOwner("a thing")
    order = []

    async def escape():
        raise error

    async def worker():
        try:
            await anyio.sleep_forever()
        finally:
            order.append("worker")

    async def finish():
        await anyio.lowlevel.checkpoint()
        order.append("finished")

    await owner.__aenter__()
    with pytest.raises(type(error)) as caught:
        try:
            owner.start_soon(worker)
            owner.start_soon(escape)
            await anyio.sleep_forever()
        except BaseException:
            await owner.close(finish)
            raise
    assert caught.value is error
    assert order == ["finished", "worker"]


async def test_an_owner_opens_once():
    """The second time is an error that names what it is."""
    owner = TaskOwner("a thing")
    await owner.open()
    await owner.close()
    with pytest.raises(ConfigurationError, match="a thing can be entered once; make a new one"):
        await owner.open()
    assert repr(owner) == "<TaskOwner of a thing, closed>"


async def test_what_could_not_be_started_is_not_waited_for():
    """Neither before it is open nor after: the error comes at once, and each close ends."""
    owner = TaskOwner("a thing")
    with anyio.fail_after(HANG):
        with pytest.raises(RuntimeError, match="not open"):
            owner.start_soon(anyio.sleep, 0)
        await owner.open()
        await owner.close()
        with pytest.raises(RuntimeError, match="not open"):
            owner.start_soon(anyio.sleep, 0)
        await owner.close()


@pytest.mark.skipif(sys.version_info < (3, 12), reason="not applicable: asyncio has eager tasks from 3.12 on")
async def test_tasks_that_end_as_they_are_started(anyio_backend_name):
    """asyncio's eager tasks run before whoever starts them goes on; nobody waits for one that is over."""
    if anyio_backend_name != "asyncio":
        pytest.skip("not applicable: trio has no eager tasks")
    import asyncio

    done = []

    async def task():
        done.append(True)

    loop = asyncio.get_running_loop()
    before = loop.get_task_factory()
    async with TaskOwner("a thing") as owner:
        loop.set_task_factory(asyncio.eager_task_factory)
        try:
            owner.start_soon(task)
        finally:
            loop.set_task_factory(before)
        assert done
        with anyio.fail_after(HANG):
            await owner.close()


async def test_the_blocks_own_exception_is_not_the_owners():
    """An owner adds nothing to what leaves the block by itself."""
    owner = TaskOwner("a thing")
    await owner.open()
    error = ValueError("of the block")
    await owner.__aexit__(ValueError, error, None)


# asyncio hands the program's own to the event loop, whoever waits for the task to begin.
@pytest.mark.parametrize(
    ("begun", "error"), [(True, error) for error in (*PROGRAM, *CONTAINED[:3])] + [(False, ValueError("x"))], ids=repr
)
async def test_a_task_that_says_when_it_has_begun(error, begun):
    """What it raises before comes out of ``start``, and what it raises after leaves the block, both as themselves."""

    async def task(*, task_status):
        if begun:
            task_status.started(7)
            await anyio.lowlevel.checkpoint()
        raise error

    with pytest.raises(type(error)) as caught:
        async with TaskOwner("a thing") as owner:
            assert owner.running
            assert await owner.start(task) == 7
            await anyio.sleep_forever()
    assert caught.value is error
    assert (owner.opened, owner.running) == (True, False)


@pytest.mark.parametrize("error", [*PROGRAM, Private("x"), ValueError("x")], ids=repr)
@pytest.mark.parametrize("place", [0, 1, 2])
async def test_what_one_of_several_raises_comes_out_as_itself(error, place):
    """The others are cancelled, and no group is around it."""
    ended = []

    async def task(number):
        try:
            await anyio.lowlevel.checkpoint()
            if number == place:
                raise error
            await anyio.sleep_forever()
        finally:
            ended.append(number)

    with pytest.raises(type(error)) as caught:
        await gather(task, [(number,) for number in range(3)])
    assert caught.value is error
    assert sorted(ended) == [0, 1, 2]


async def test_several_tasks_are_awaited_and_cancelled_together():
    """All have ended when it returns; a scope around them ends all."""
    seen = []

    async def task(number):
        await anyio.lowlevel.checkpoint()
        seen.append(number)

    await gather(task, [(1,), (2,)])
    assert sorted(seen) == [1, 2]
    with anyio.CancelScope() as scope:
        scope.cancel()
        await gather(task, [(3,), (4,)])
    assert scope.cancelled_caught
    assert sorted(seen) == [1, 2]
