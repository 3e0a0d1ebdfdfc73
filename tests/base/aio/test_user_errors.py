"""Isolation of user exceptions, and how ``TaskOwner`` and ``gather`` propagate them."""

from __future__ import annotations

import gc
import logging
import weakref

import anyio
import pytest

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.user_errors import close_iterator, reraise_fatal
from orbit_net.errors import ConfigurationError
from support.timeouts import HANG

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
async def test_ordinary_user_exception_is_not_reraised_as_fatal(error):
    reraise_fatal(error)


@pytest.mark.parametrize("error", PROGRAM, ids=repr)
@pytest.mark.parametrize("depth", [0, 1, 2])
async def test_keyboard_interrupt_and_system_exit_are_reraised_out_of_any_group(error, depth):
    group = error
    for _ in range(depth):
        group = BaseExceptionGroup("g", [ValueError(), group])
    with pytest.raises(type(error)) as caught:
        reraise_fatal(group)
    assert caught.value is error


async def test_cancellation_is_reraised_only_inside_the_cancelled_scope():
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
async def test_reraised_fatal_exception_leaves_no_reference_cycle():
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
async def test_iterator_cleanup_closes_an_async_generator_suspended_inside_a_task_group(task_group, caplog):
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


async def test_error_while_closing_a_generator_is_logged_and_not_raised(caplog):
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
    assert "the numbers" in record.getMessage()
    assert isinstance(record.exc_info[1], Private)


async def test_request_iterator_cleanup_accepts_an_iterator_without_a_close_method():
    await close_iterator(iter([1]), "the list")


@pytest.mark.parametrize("error", [*PROGRAM, Private("x"), ValueError("x")], ids=repr)
async def test_background_task_group_finishes_cleanup_and_then_raises_its_tasks_exception(error):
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


async def test_background_task_group_cannot_be_reopened():
    owner = TaskOwner("a thing")
    await owner.open()
    await owner.close()
    with pytest.raises(ConfigurationError, match=r"a thing.*once"):
        await owner.open()
    assert "closed" in repr(owner)


async def test_background_task_group_rejects_tasks_before_open_and_after_close():
    owner = TaskOwner("a thing")
    with anyio.fail_after(HANG):
        with pytest.raises(RuntimeError, match="not open"):
            owner.start_soon(anyio.sleep, 0)
        await owner.open()
        await owner.close()
        with pytest.raises(RuntimeError, match="not open"):
            owner.start_soon(anyio.sleep, 0)
        await owner.close()


async def test_background_task_group_exit_does_not_reraise_the_exception_of_its_block():
    owner = TaskOwner("a thing")
    await owner.open()
    error = ValueError("of the block")
    await owner.__aexit__(ValueError, error, None)


# asyncio hands the program's own to the event loop, whoever waits for the task to begin.
@pytest.mark.parametrize(
    ("begun", "error"), [(True, error) for error in (*PROGRAM, *CONTAINED[:3])] + [(False, ValueError("x"))], ids=repr
)
async def test_exception_of_a_task_is_raised_unwrapped_before_and_after_started(error, begun):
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
async def test_gather_cancels_the_other_tasks_and_raises_the_error_unwrapped(error, place):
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


async def test_gather_awaits_all_tasks_and_is_cancelled_with_them():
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
