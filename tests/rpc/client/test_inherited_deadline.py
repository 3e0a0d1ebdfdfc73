"""The calls of a job that a handler starts, and that outlives the handler's deadline."""

from contextlib import suppress

import anyio
import pytest

from orbit_net.errors import DeadlineExceeded, RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.echo import Echo
from support.memory import in_memory

pytestmark = pytest.mark.anyio

CONFIG = {"methodConfig": [{"name": [{}], "timeout": "5s"}]}


async def outcome_of_job(*, start, timeout, submit=b"submit", request=b"work", **options):
    """Return the response or the error's text of a call that takes 2 s. The submitting call has a timeout of 1 s."""
    outcomes = []

    async def job():
        await anyio.sleep(start)
        try:
            outcomes.append(await stub.unary(request, timeout=timeout))
        except DeadlineExceeded as error:
            message = error.message
            assert "inherited" not in message
            outcomes.append(str(error).removeprefix("DEADLINE_EXCEEDED: "))

    class Jobs(Echo):
        async def unary(self, request):
            if request == b"work":
                await anyio.sleep(2)
            elif request == b"expired elsewhere":
                current_call().abort(Status.DEADLINE_EXCEEDED, "the database timed out")
            else:
                jobs.start_soon(job)
            if request == b"submit and hang":
                await anyio.sleep_forever()
            return request

    async with virtual_time(), in_memory(Jobs(), **options) as (_, _, stub), anyio.create_task_group() as jobs:
        with suppress(RpcError):
            await stub.unary(submit, timeout=1)
    return outcomes[0]


@pytest.mark.parametrize("start", [0.5, 2])
@pytest.mark.parametrize("limit", [{"timeout": 5}, {"timeout": None, "service_config": CONFIG}])
async def test_own_timeout_applies_once_the_handler_has_succeeded(start, limit):
    assert await outcome_of_job(start=start, **limit) == b"work"


@pytest.mark.parametrize("start", [0.5, 2])
async def test_call_without_a_timeout_keeps_the_inherited_deadline(start):
    assert "detached()" in await outcome_of_job(start=start, timeout=None)


@pytest.mark.parametrize("start", [0.5, 2])
async def test_deadline_of_a_running_or_failed_handler_applies(start):
    assert "inherited" in await outcome_of_job(start=start, timeout=5, submit=b"submit and hang")


async def test_other_timeouts_do_not_blame_the_inherited_deadline():
    assert await outcome_of_job(start=0.1, timeout=0.2) == "Deadline exceeded"
    assert await outcome_of_job(start=0.1, timeout=None, request=b"expired elsewhere") == "the database timed out"
