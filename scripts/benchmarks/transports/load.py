"""The workloads and the application code that both programs share."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from itertools import count, cycle
from time import perf_counter
from typing import Any, Protocol

from ..echo import Duplex
from ..workloads import Figures, Meter, Workloads, check, repeat

Call = Callable[[], Awaitable[None]]

NODES = 4
MANY_NODES = 40
HOSTS = 3
"""The number of nodes that have actors. Actor ``n`` is on node ``n % HOSTS``."""
ACTORS = 20_000
"""More than any cache of the library holds."""
DATA = '{"amount":100}'
UNDO = '{"action":"credit","amount":100}'
COMMAND = json.dumps({"Set": {"key": "k" * 20, "value": "v" * 47}}).encode()
_IN_FLIGHT = 64


class Participant:
    """Agrees to every transaction."""

    def __init__(self, yes: object) -> None:
        self._yes = yes

    async def prepare(self, transaction_id: object, operations: Sequence[object], timeout: object) -> object:
        return self._yes if operations else None

    async def commit(self, transaction_id: object) -> None:
        pass


async def echo(request: Any) -> str:
    return request.arguments


class Client(Protocol):
    """Each call checks its response."""

    shared: Any
    """The message classes of the package ``orbit.shared``."""

    def stream(self) -> AbstractAsyncContextManager[Duplex]: ...
    def prepare(self, operations: int) -> Call: ...
    def commit(self, actors: range) -> Call: ...
    async def check(self) -> None: ...
    async def append(self, entries: int) -> None: ...
    async def heartbeat(self) -> None: ...


def _percentiles(latencies: list[float]) -> Figures:
    latencies.sort()
    return {f"p{percent}_us": latencies[int(len(latencies) * percent / 100)] * 1e6 for percent in (50, 99, 99.9)}


async def _calls(call: Call, callers: int, seconds: float) -> Figures:
    async def timed(_: int) -> None:
        began = perf_counter()
        await call()
        latencies.append(perf_counter() - began)

    latencies: list[float] = []
    return await repeat(timed, callers, seconds) | _percentiles(latencies)


async def _invocations(client: Client, length: int, seconds: float) -> Figures:
    async def invoke() -> None:
        number = next(numbers)
        sent[number] = perf_counter()
        key = shared.KeyProto(string_key=f"account-{number}")
        reference = shared.AddressableReferenceProto(addressable_type="Account", key=key)
        request = shared.InvocationRequestProto(reference=reference, method="echo", arguments=arguments)
        content = shared.MessageContentProto(invocation_request=request)
        await stream.send(shared.MessageProto(message_id=number, content=content))

    shared, numbers = client.shared, count(1)
    arguments = json.dumps(["x" * length])
    sent: dict[int, float] = {}
    latencies = []
    meter = Meter(seconds)
    async with client.stream() as stream:
        for _ in range(_IN_FLIGHT):
            await invoke()
        while sent:
            reply = await stream.receive()
            check(reply.content.invocation_response.value, arguments)
            latencies.append(perf_counter() - sent.pop(reply.message_id))
            if meter.count():
                await invoke()
    return meter.figures() | _percentiles(latencies)


def _changing_commit(client: Client, size: int) -> Call:
    calls = cycle([client.commit(range(first, first + size)) for first in range(0, ACTORS, size)])
    return lambda: next(calls)()


def workloads(client: Client) -> Workloads:
    one_caller = {
        "one-check": client.check,
        "heartbeat": client.heartbeat,
        **{f"targets-{size}": client.commit(range(size)) for size in (10, 100, 1_000)},
        **{f"changing-{size}": _changing_commit(client, size) for size in (100, 1_000)},
        **{f"operations-{size}": client.prepare(size) for size in (100, 1_000)},
        **{f"entries-{size}": partial(client.append, size) for size in (64, 640)},
    }
    return {
        "stream": partial(_invocations, client, 16),
        "stream-1kb": partial(_invocations, client, 1_000),
        "check": partial(_calls, client.check, _IN_FLIGHT),
        "prepare": partial(_calls, client.prepare(1), _IN_FLIGHT),
        **{name: partial(_calls, call, 1) for name, call in one_caller.items()},
    }
