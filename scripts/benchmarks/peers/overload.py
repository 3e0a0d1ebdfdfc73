"""Open-loop load at multiples of the capacity. A sleep stands in for the work, so that the capacity is known."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any

import anyio

from orbit_net import actors
from orbit_net.client import Channel
from orbit_net.errors import OrbitError
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.status import Status

from ..echo import UNARY
from ..processes import Worker
from ..sections import LOADS
from ..workloads import Figures, Workloads
from . import orbit
from .activation import free_addresses
from .durable import running

Call = Callable[[], Awaitable[object]]

_TIMEOUT, _WARM_UP, _RECOVERY = 1.0, 2.0, 3.0
_HANDLER, _TURN = 0.01, 0.02
_SLOTS, _ACTORS, _CONNECTIONS = 4, 300, 8
_pool = anyio.Semaphore(_SLOTS)


async def _offer(call: Call, rate: float, seconds: float) -> list[tuple[float, bool]]:
    """Start calls at random times. Return when each was due, and whether it succeeded within the timeout from then."""
    results, random, began, due = [], Random(1), anyio.current_time(), 0.0

    async def one(due: float) -> None:
        try:
            await call()
        except OrbitError as error:  # a server without a health service shows by this status that it is responsive
            is_answered = getattr(error, "status", None) is Status.UNIMPLEMENTED
        else:
            is_answered = True
        results.append((due, is_answered and anyio.current_time() <= began + due + _TIMEOUT))

    async with anyio.create_task_group() as tasks:
        while (due := due + random.expovariate(rate)) < seconds:
            if began + due > anyio.current_time():
                await anyio.sleep_until(began + due)
            tasks.start_soon(one, due)
    return results


async def _sample(call: Call, health: Channel, capacity: float, load: float, seconds: float) -> Figures:
    figures, length = {}, _WARM_UP + seconds

    async def check() -> None:
        results = await _offer(partial(HealthStub(health).check, HealthCheckRequest(), timeout=_TIMEOUT), 3, length)
        figures["failed_checks"] = float(sum(not ok for _, ok in results))

    async def recover() -> None:
        await anyio.sleep(length)
        figures["recovery"] = max(
            (due for due, ok in await _offer(call, capacity / 10, _RECOVERY) if not ok), default=0
        )

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(check)
        tasks.start_soon(recover)
        results = await _offer(call, capacity * load, length)
    good = sum(ok for due, ok in results if due > _WARM_UP)
    return figures | {"percent": 100 * good / seconds / capacity, "failed": sum(not ok for _, ok in results)}


def _workloads(call: Call, health: Channel, capacity: float) -> Workloads:
    return {load: partial(_sample, call, health, capacity, float(load)) for load in LOADS}


# --- one server ---


async def _compute(request: bytes, context: Any = None) -> bytes:
    time.sleep(_HANDLER)
    return request


async def _wait(request: bytes, context: Any = None) -> bytes:
    async with _pool:
        await anyio.sleep(_HANDLER * _SLOTS)
    return request


def _ours(work: Any, **options: Any) -> Any:
    return orbit.serve(type("Service", (orbit.Echo,), {"unary": staticmethod(work)}), **options)


def _grpcio(work: Any) -> Any:
    from . import grpcio_

    return grpcio_.serve(work)


COMPUTES = SimpleNamespace(serve=partial(_ours, _compute))
WAITS = SimpleNamespace(serve=partial(_ours, _wait, interceptors=[ConcurrencyLimit()]))
GRPCIO_COMPUTES = SimpleNamespace(serve=partial(_grpcio, _compute))
GRPCIO_WAITS = SimpleNamespace(serve=partial(_grpcio, _wait))


class _Stub(orbit.EchoStub):
    async def work(self) -> bytes:
        return await self._unary_unary(UNARY, b"", bytes, timeout=_TIMEOUT)


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Workloads, None]:
    async with AsyncExitStack() as stack, Channel(address) as health:
        channels = [await stack.enter_async_context(Channel(address, codec=orbit.Raw())) for _ in range(_CONNECTIONS)]
        random = Random(1)
        yield _workloads(lambda: _Stub(random.choice(channels)).work(), health, 1 / _HANDLER)


# --- three nodes ---


@dataclass
class Count:
    calls: int = 0


class Computing(actors.Actor[Count]):
    async def work(self, seconds: float) -> None:
        time.sleep(seconds)
        self.state.calls += 1


@asynccontextmanager
async def _member(argument: str) -> AsyncGenerator[Workloads, None]:
    name, peers = json.loads(argument)
    async with running(name, peers[name], [Computing], peers=peers, directory={"kind": "raft"}):
        yield {}


@asynccontextmanager
async def _cluster(loop: str) -> AsyncGenerator[Workloads, None]:
    peers, random = free_addresses("abc"), Random(1)
    with ExitStack() as stack:
        for node in [stack.enter_context(Worker("overload:MEMBER", loop, json.dumps([name, peers]))) for name in peers]:
            node.answer(limit=40)
        async with actors.connect(list(peers.values())) as client, Channel(peers["a"]) as health:
            for key in range(_ACTORS):
                await client.actor(Computing, key).work(0.0)

            async def call() -> None:
                await client.actor(Computing, random.randrange(_ACTORS), timeout=_TIMEOUT).work(_TURN)

            yield _workloads(call, health, len(peers) / _TURN)


MEMBER = SimpleNamespace(connect=_member)
CLUSTER = SimpleNamespace(connect=_cluster)
