"""Opening and closing resources from any task and in any order."""

from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net._base.aio.backend import loop_caller
from orbit_net.errors import ConfigurationError
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.loops import THREE_LOOPS
from support.resources import LIVES
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.once, THREE_LOOPS]


@pytest.fixture(params=LIVES)
def make(request):
    """What makes one; made here, where no event loop runs."""
    return LIVES[request.param]


@pytest.fixture
def made(make):
    """One that was made without an event loop."""
    return make()


async def in_a_task_of_its_own(operation):
    """Await ``operation()`` in another task, which has ended when this returns."""
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(operation)


def background():
    """The tasks that run now beside the one that asks."""
    return {task.id for task in anyio.get_running_tasks()} - {anyio.get_current_task().id}


async def has_ended(before):
    """Wait until only the tasks of ``before`` run."""
    while background() - before:
        await anyio.lowlevel.checkpoint()


async def test_async_resource_opened_and_closed_in_one_task_leaves_no_tasks(made):
    before = background()
    with anyio.fail_after(HANG):
        assert await made.open() is not None
        await made.aclose()
    assert background() <= before


async def test_async_resource_opened_and_closed_in_different_tasks_leaves_no_tasks(made):
    """The setup and teardown of a fixture run in different tasks."""
    before = background()
    with anyio.fail_after(HANG):
        await in_a_task_of_its_own(made.open)
        await anyio.lowlevel.checkpoint()
        await in_a_task_of_its_own(made.aclose)
    assert background() <= before


async def test_async_resource_block_can_be_entered_and_exited_in_different_tasks(made, anyio_backend_name):
    if anyio_backend_name == "trio":
        pytest.skip("not applicable: trio ties a block to its task; open() and aclose() are free")
    with anyio.fail_after(HANG):
        await in_a_task_of_its_own(made.__aenter__)
        await in_a_task_of_its_own(lambda: made.__aexit__(None, None, None))


async def test_closing_an_async_resource_from_another_task_keeps_cancel_scopes_intact(made):
    with anyio.fail_after(HANG), anyio.CancelScope() as around:
        async with made:
            await in_a_task_of_its_own(made.aclose)
            await anyio.lowlevel.checkpoint()
        around.cancel()
        await anyio.sleep_forever()
    assert around.cancelled_caught


async def test_async_resources_can_be_closed_in_the_order_of_opening(make):
    with anyio.fail_after(HANG):
        first, second = make(), make()
        await first.open()
        await second.open()
        await first.aclose()
        await second.aclose()


async def test_cancel_scope_between_nested_resources_catches_its_cancellation(make):
    with anyio.fail_after(HANG):
        async with make():
            with anyio.CancelScope() as scope:
                async with make():
                    scope.cancel()
                    await anyio.sleep_forever()
            assert scope.cancelled_caught


async def test_async_resource_ignores_a_redundant_close_and_rejects_a_second_open(make):
    with anyio.fail_after(HANG):
        await make().aclose()
        made = make()
        await made.open()
        with pytest.raises(ConfigurationError):
            await made.open()
        await made.aclose()
        await made.aclose()


async def test_concurrent_closes_of_an_async_resource_all_return(made):
    with anyio.fail_after(HANG):
        await made.open()
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(made.aclose)


async def test_cancelled_close_of_an_async_resource_leaves_no_tasks(made):
    before = background()
    with anyio.fail_after(HANG):
        await made.open()
        with anyio.CancelScope() as scope:
            scope.cancel()
            await made.aclose()
        await made.aclose()
    assert background() <= before


async def test_close_from_a_loop_callback_ends_the_background_tasks(made):
    before = background()
    with anyio.fail_after(HANG):
        await made.open()
        loop_caller()(made.close)
        await anyio.lowlevel.checkpoint()
        await has_ended(before)
        await made.aclose()


async def test_channel_is_usable_after_the_task_that_opened_it_has_ended():
    async with AsyncExitStack() as stack:
        pair = ChannelFor([Echo()], codec=RawCodec())
        stack.push_async_callback(pair.aclose)
        opened = []

        async def open_it():
            opened.append(await pair.open())

        await in_a_task_of_its_own(open_it)
        assert await EchoStub(opened[0]).unary(b"x") == b"x"


@pytest.mark.parametrize("inner", ["timeout", "task group", "block"])
async def test_closing_an_async_resource_inside_its_own_block_keeps_cancel_scopes_intact(make, inner):
    made = make()
    with anyio.fail_after(HANG), anyio.CancelScope() as around:
        async with made, AsyncExitStack() as stack:
            if inner == "timeout":
                stack.enter_context(anyio.fail_after(HANG))
            else:
                await stack.enter_async_context(anyio.create_task_group() if inner == "task group" else make())
            await made.aclose()
        around.cancel()
        await anyio.sleep_forever()
    assert around.cancelled_caught
