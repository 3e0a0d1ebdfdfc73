"""Whatever lives in the background is opened and closed in any tasks, in any order, and leaves nothing behind.

What a fixture does to it is in ``test_runners.py``, what the end of an event loop does in ``test_a_loop_that_ends.py``.
"""

from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net._base.aio.backend import loop_caller
from orbit_net.errors import ConfigurationError
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec
from support.lives import LIVES
from support.loops import THREE_LOOPS
from support.patience import HANG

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


async def test_one_task(made):
    """Opened and closed; nothing is left."""
    before = background()
    with anyio.fail_after(HANG):
        assert await made.open() is not None
        await made.aclose()
    assert background() <= before


async def test_two_tasks_that_have_ended(made):
    """As a fixture's set-up and tear-down are."""
    before = background()
    with anyio.fail_after(HANG):
        await in_a_task_of_its_own(made.open)
        await anyio.lowlevel.checkpoint()
        await in_a_task_of_its_own(made.aclose)
    assert background() <= before


async def test_a_block_over_two_tasks(made, anyio_backend_name):
    """``async with`` too may be entered and left in different ones, where the event loop does not forbid it."""
    if anyio_backend_name == "trio":
        pytest.skip("not applicable: trio ties a block to its task; open() and aclose() are free")
    with anyio.fail_after(HANG):
        await in_a_task_of_its_own(made.__aenter__)
        await in_a_task_of_its_own(lambda: made.__aexit__(None, None, None))


async def test_a_block_that_another_task_closes(made):
    """It goes on to its end, and the scopes around it are whole."""
    with anyio.fail_after(HANG), anyio.CancelScope() as around:
        async with made:
            await in_a_task_of_its_own(made.aclose)
            await anyio.lowlevel.checkpoint()
        around.cancel()
        await anyio.sleep_forever()
    assert around.cancelled_caught


async def test_crossed(make):
    """The first that was opened is closed first."""
    with anyio.fail_after(HANG):
        first, second = make(), make()
        await first.open()
        await second.open()
        await first.aclose()
        await second.aclose()


async def test_nested(make):
    """One inside the other, and a cancelled scope between them."""
    with anyio.fail_after(HANG):
        async with make():
            with anyio.CancelScope() as scope:
                async with make():
                    scope.cancel()
                    await anyio.sleep_forever()
            assert scope.cancelled_caught


async def test_twice_and_never(make):
    """Closing again, or before anything was opened, does nothing; opening again is refused."""
    with anyio.fail_after(HANG):
        await make().aclose()
        made = make()
        await made.open()
        with pytest.raises(ConfigurationError):
            await made.open()
        await made.aclose()
        await made.aclose()


async def test_closed_by_several(made):
    """Each returns when the end has come."""
    with anyio.fail_after(HANG):
        await made.open()
        async with anyio.create_task_group() as tasks:
            for _ in range(3):
                tasks.start_soon(made.aclose)


async def test_cancelled_while_it_closes(made):
    """The end is shorter, and complete."""
    before = background()
    with anyio.fail_after(HANG):
        await made.open()
        with anyio.CancelScope() as scope:
            scope.cancel()
            await made.aclose()
        await made.aclose()
    assert background() <= before


async def test_closed_by_a_callback(made):
    """Without a word of ``async``, as a signal handler does it: what runs in the background ends by itself."""
    before = background()
    with anyio.fail_after(HANG):
        await made.open()
        loop_caller()(made.close)
        await anyio.lowlevel.checkpoint()
        await has_ended(before)
        await made.aclose()


async def test_a_channel_that_is_used_across_tasks():
    """Calls work from any of them."""
    async with AsyncExitStack() as stack:
        pair = ChannelFor([Echo()], codec=RawCodec())
        stack.push_async_callback(pair.aclose)
        opened = []

        async def open_it():
            opened.append(await pair.open())

        await in_a_task_of_its_own(open_it)
        assert await EchoStub(opened[0]).unary(b"x") == b"x"


@pytest.mark.parametrize("inner", ["timeout", "task group", "block"])
async def test_closed_from_a_scope_inside_its_own_block(make, inner):
    """The scopes inside and around the block stay intact."""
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
