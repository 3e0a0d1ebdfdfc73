"""A task owner that is closed by one of its own tasks."""

import anyio
import pytest

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.tasks import TaskOwner
from support.settle import until

pytestmark = pytest.mark.anyio


async def fail():
    raise KeyError


async def test_own_task_only_starts_the_close_whose_error_is_logged(caplog):
    owner, returned = await TaskOwner("a test").open(), []

    async def close():
        with anyio.CancelScope(shield=True):
            await owner.close(fail)
        returned.append(True)
        await anyio.sleep_forever()

    owner.start_soon(close)
    await until(lambda: caplog.records)
    assert returned
    assert caplog.records.pop().exc_info[0] is KeyError
    assert not owner._tasks


async def test_detached_descendant_waits_for_the_close_and_gets_its_error():
    owner, seen, spawned = await TaskOwner("a test").open(), [], []

    async def close():
        try:
            await owner.close(fail)
        except KeyError:
            seen.append(len(owner._tasks))

    async def spawn():
        spawned.append(current_backend().spawn(close))
        await anyio.sleep_forever()

    owner.start_soon(spawn)
    await until(lambda: seen)
    assert seen == [0]
