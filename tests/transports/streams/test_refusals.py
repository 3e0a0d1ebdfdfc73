"""Invocations that a stream cannot carry, or its server cannot honour, fail alone."""

from contextlib import asynccontextmanager
from dataclasses import dataclass

import anyio
import pytest

from orbit_net.actors import Actor, LinkSettings, OrbitConnectionService, connect
from orbit_net.errors import ConfigurationError, ConnectionLost, InvocationFailed
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import Server, current_call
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


@dataclass
class Till:
    total: int = 0


class Shop(Actor[Till]):
    async def charge(self, amount: int) -> int:
        return amount


async def test_call_with_an_idempotency_key_is_refused_and_one_without_runs():
    ran = []

    async with client_of(lambda request: ran.append(request) or "30") as client:
        with pytest.raises(InvocationFailed, match="not run: it has an idempotency key"):
            await client.actor(Shop, "1", idempotency_key="order-1").charge(30)
        assert not ran
        assert await client.actor(Shop, "1").charge(30) == 30


async def test_typed_call_is_not_run_again_after_a_lost_connection():
    ran = []

    async def invoke(request):
        ran.append(request)
        await current_call().cancel()
        return "30"

    async with client_of(invoke) as client:
        with pytest.raises(ConnectionLost, match="may have been applied"):
            await client.actor(Shop, "1").charge(30)
    assert len(ran) == 1


class PlainShop:
    def __init__(self, reference):
        pass

    async def charge(self, amount):
        return amount


async def test_node_whose_class_is_not_durable_refuses_an_idempotency_key():
    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0"}))
    node.register(PlainShop, name="Shop")
    async with node, connect(node.address) as client:
        with pytest.raises(InvocationFailed, match="not run: it has an idempotency key"):
            await client.actor(Shop, "1", idempotency_key="order-1").charge(30)
        assert await client.actor(Shop, "1").charge(30) == 30
