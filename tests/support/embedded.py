"""Healthy programs, and the host applications in which they are embedded. All run in virtual time."""

from dataclasses import dataclass, field
from types import SimpleNamespace
from unittest.mock import patch

import anyio

from orbit_net.client import ChannelSettings
from orbit_net.errors import RpcError
from support.batches import Batches, blob, chat, echo, rows, serving
from support.load import compute


@dataclass(frozen=True)
class Host:
    """An application that shares its event loop and its memory with a server.

    Attributes:
        blocks: The seconds for which its task holds the loop at a time.
        naps: The seconds for which that task then sleeps. With 0, it runs in every pass.
        passes: How often it sleeps so, as a task does that awaits tasks of its own.
        slowdown: The factor by which its threads slow down all computation.
        memory: The share of the process's memory that it holds at the start.
        growth: The share that it adds each second, until the process is all but full.
    """

    blocks: float = 0.0
    naps: float = 0.0
    passes: int = 1
    slowdown: float = 1.0
    memory: float = 0.1
    growth: float = 0.0

    async def run(self):
        while self.blocks:
            compute(self.blocks)
            for _ in range(self.passes):
                await anyio.sleep(self.naps)

    def process(self):
        began = anyio.current_time()

        def share_in_use():
            return min(0.995, self.memory + self.growth * (anyio.current_time() - began))

        return SimpleNamespace(size=2**29, share_in_use=share_in_use, free_swap=int)


@dataclass(frozen=True)
class PeriodicHost(Host):
    """Its task starts every ``period`` seconds, and skips the ticks that it has missed."""

    period: float = 0.1
    ticks: list = field(default_factory=list)

    async def run(self):
        due = anyio.current_time()
        while True:
            self.ticks.append(anyio.current_time())
            compute(self.blocks)
            due = max(due + self.period, anyio.current_time())
            await anyio.sleep_until(due)


HOSTS = {
    "idle": Host(),
    "polls": Host(blocks=0.1),
    "naps": Host(blocks=0.1, naps=0.001),
    # The loop releases the GIL in each pass, and gets it back after the switch interval.
    "threads": Host(blocks=0.005, slowdown=2),
    "full": Host(memory=0.91),
    "growing": Host(memory=0.85, growth=0.1),
}


class Program(Batches):
    """A service and its ``clients``, which start ``interval`` seconds apart."""

    clients = 1
    interval = 0.0
    settings = None

    def __init__(self, host):
        super().__init__()
        self.host = host

    def compute(self, seconds):
        compute(seconds * self.host.slowdown)

    async def warm_up(self, channel):
        """Make single calls, from which the server learns their cost."""
        for number in range(10):
            await echo(channel, blob(number))

    async def client(self, channel, number):
        return await echo(channel, blob(number), timeout=5)


class GroupCommit(Program):
    """One commit serves all calls that are pending."""

    clients = 150
    interval = 0.02
    is_pending = False

    async def handle(self, request):
        self.is_pending = True
        await anyio.sleep(0.005)
        if self.is_pending:
            self.is_pending = False
            self.compute(0.06)
        return request


class Cache(Program):
    """The warm-up only misses the cache. Then one call in 25 does."""

    clients = 100
    interval = 0.005

    def __init__(self, host):
        super().__init__(host)
        self.cached = set()

    async def handle(self, request):
        await anyio.sleep(0.005)
        if request.blob not in self.cached:
            self.cached.add(request.blob)
            self.compute(0.05)
        return request

    async def client(self, channel, number):
        return await super().client(channel, 100 + number // 25)


class Uploads(Program):
    """Streams that send without waiting for responses."""

    clients = 30

    async def chat(self, stream):
        count = 0
        async for _ in stream:
            self.compute(0.002)
            count += 1
        await stream.send_message(blob(count))

    async def client(self, channel, number):
        async with chat(channel) as call:
            for _ in range(30):
                await call.send_message(blob(1_000))
            await call.end()
            return await call.recv_message()


class Conversations(Program):
    """Long-lived streams, each of which holds one chunk of audio."""

    clients = 90
    interval = 0.01

    async def handle(self, request):
        return blob(len(request.blob) // 1_000)

    async def client(self, channel, number):
        responses = []
        async with chat(channel) as call:
            for _ in range(3):
                await call.send_message(blob(32_000))
                responses.append(await call.recv_message())
                await anyio.sleep(0.5)
            await call.end()
        return responses


class LargeMessages(Program):
    """A table is sent and returned. Coding takes no virtual time, so the handler is charged for it."""

    settings = ChannelSettings(compression="gzip")

    async def handle(self, request):
        self.compute(len(request.rows) * 0.000_01)
        return request

    async def client(self, channel, number):
        return await echo(channel, rows(20_000)) == rows(20_000)


PROGRAMS = [GroupCommit, Cache, Uploads, Conversations, LargeMessages]


async def run_embedded(program_class, host):
    """Return the response or the status of each client, and the seconds until all had finished."""
    program = program_class(host)
    results = {}

    async def client(number):
        await anyio.sleep(number * program.interval)
        try:
            results[number] = await program.client(channel, number)
        except RpcError as error:
            results[number] = error.status

    with patch("orbit_net._rpc.server.memory.budget.ProcessMemory", host.process):
        async with serving(program, hang=1_000) as (_, connect), anyio.create_task_group() as application:
            channel = await connect(settings=program.settings)
            await program.warm_up(channel)
            application.start_soon(host.run)
            began = anyio.current_time()
            async with anyio.create_task_group() as clients:
                for number in range(program.clients):
                    clients.start_soon(client, number)
            seconds = anyio.current_time() - began
            application.cancel_scope.cancel()
    return results, seconds
