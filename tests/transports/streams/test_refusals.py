"""Invocations that a stream cannot carry, or its server cannot honour, fail alone."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net.actors import LinkSettings, OrbitConnectionService, connect
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.server import Server
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def client_of(invoke):
    async with Server([OrbitConnectionService(NodeId("a"), invoke, max_message=1_000)]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with connect(target, settings=LinkSettings(max_message=1_000, timeout=HANG)) as client:
            yield client


async def test_request_that_is_too_large_outside_its_arguments_fails_no_other():
    started, refused = anyio.Event(), anyio.Event()

    async def invoke(request):
        started.set()
        await refused.wait()
        return "true"

    async def pay():
        assert await client.ref("Order", "1").invoke("pay") is True

    async with client_of(invoke) as client, anyio.create_task_group() as tasks:
        tasks.start_soon(pay)
        await started.wait()
        with pytest.raises(ConfigurationError, match="exceeds max_message"):
            await client.ref("Order", "2").invoke("語" * 30_000)
        refused.set()
