"""Seeded workloads for overload control, and a harness that runs them in virtual time.

A workload is a list of streams. Each stream calls one method over one connection, at times that do not depend on the
replies. A request is its own script: it says how long the handler computes and waits.
"""

import json
import threading
from collections import deque
from concurrent.futures import Executor
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field, replace
from random import Random
from typing import NamedTuple

import anyio
import anyio.lowlevel
from grpclib.const import Cardinality, Handler

from orbit_net.client import Channel
from orbit_net.errors import Overloaded
from orbit_net.interceptors import ConcurrencyLimit
from orbit_net.server import Server, ServerSettings, Service
from orbit_net.status import Status
from orbit_net.testing import MemoryConnector
from support.cluster import cluster
from support.echo import EchoStub, RawCodec
from support.load import compute, status_of

SECONDS = 3.0
"""The length of a workload."""
THREADS = 4
CONNECTIONS = 3
REFUSED = (Status.RESOURCE_EXHAUSTED, Overloaded)


class Script(NamedTuple):
    """The seconds of a handler: it computes, awaits, and then computes in slices with a checkpoint between them."""

    first: float = 0.0
    wait: float = 0.0
    slices: int = 0
    each: float = 0.0

    @property
    def cost(self):
        return self.first + self.slices * self.each

    @property
    def seconds(self):
        return self.cost + self.wait


@dataclass(frozen=True)
class Stream:
    """``place`` is where the script runs: "loop", "thread", "actor", or "nested" for an actor that another calls."""

    name: str
    place: str
    connection: int
    calls: list[tuple[float, Script]] = field(repr=False)
    timeout: float = 1_000.0


@dataclass(frozen=True)
class Workload:
    """``pauses`` has the times at which the host application blocks the event loop, and for how long."""

    streams: list[Stream]
    pauses: list[tuple[float, float]]
    is_limited: bool
    """Whether the server has a ``ConcurrencyLimit()``."""

    def with_timeouts(self, timeouts):
        return replace(self, streams=[replace(one, timeout=timeouts[one.name]) for one in self.streams])


class Result(NamedTuple):
    stream: Stream
    script: Script
    due: float
    ended: float
    status: object


_METHODS = {
    "cheap": Script(first=0.0002),
    "costly": Script(first=0.03),
    "costly after an await": Script(0.0002, 0.02, 1, 0.02),
    "costly before an await": Script(0.01, 0.2),
    "cooperative": Script(0.0002, 0, 100, 0.002),
    "cooperative in long slices": Script(0.0002, 0, 10, 0.03),
    "waiting": Script(0.0002, 0.3),
}


def _arrivals(random, count):
    shape = random.choice(["steady", "burst", "waves"])
    if shape == "steady":
        return shape, sorted(random.uniform(0, SECONDS) for _ in range(count))
    moments = [random.uniform(0, SECONDS) for _ in range(1 if shape == "burst" else 3)]
    return shape, sorted(random.choice(moments) for _ in range(count))


def _scale(random, variation, at):
    if variation == "varied":
        return random.expovariate(1)
    if variation == "drifting":
        return 0.2 + 2 * at / SECONDS
    return 10 if variation == "long tail" and random.random() < 0.03 else 1


def draw_stream(random, number, place, share):
    """Return a stream that takes about ``share`` of the event loop, or of the threads."""
    method = "waiting" if place == "thread" else random.choice(list(_METHODS))
    script = _METHODS[method]
    cost = script.wait / THREADS if place == "thread" else script.cost
    shape, times = _arrivals(random, max(1, min(40, int(share * SECONDS / cost))))
    variation = random.choice(["constant", "varied", "drifting", "long tail"])
    calls = []
    for at in times:
        scale = _scale(random, variation, at)
        calls.append((at, script._replace(first=script.first * scale, wait=script.wait * scale)))
    name = f"{number} {place} {method} {shape} {variation}"
    return Stream(name, place, random.randrange(CONNECTIONS), calls)


def draw(seed):
    """Return a workload below capacity, whose bursts may well build long queues."""
    random = Random(seed)
    count = random.randint(1, 4)
    places = random.choices(["loop", "thread", "actor", "nested"], [6, 1, 1, 1], k=count)
    streams = [draw_stream(random, n, place, random.uniform(0.3, 1) / count) for n, place in enumerate(places)]
    pauses = [(random.uniform(0, SECONDS), random.choice([0.05, 0.4])) for _ in range(random.choice([0, 0, 1, 3]))]
    return Workload(streams, sorted(pauses), is_limited=random.random() < 0.3)


class VirtualThreads(Executor):
    """Real threads that run in lockstep with the event loop, so that their sleeps can take virtual time."""

    def __init__(self, tasks):
        self._tasks, self._jobs, self._free = tasks, deque(), THREADS
        self._local = threading.local()

    def submit(self, function, /, *arguments):
        self._jobs.append((function, arguments))
        if self._free:
            self._free -= 1
            self._tasks.start_soon(self._work)

    async def _work(self):
        while self._jobs:
            sleeps, paused, resumed = [], threading.Semaphore(0), threading.Semaphore(0)
            arguments = (*self._jobs.popleft(), sleeps, paused, resumed)
            threading.Thread(target=self._run, args=arguments, daemon=True).start()
            while paused.acquire() and sleeps:
                try:
                    await anyio.sleep(sleeps.pop())
                finally:
                    resumed.release()
        self._free += 1

    def _run(self, function, arguments, sleeps, paused, resumed):
        self._local.state = sleeps, paused, resumed
        try:
            function(*arguments)
        finally:
            paused.release()

    def sleep(self, seconds):
        sleeps, paused, resumed = self._local.state
        sleeps.append(seconds)
        paused.release()
        resumed.acquire()


class Harness(Service):
    """A server and an actor node on one event loop.

    ``held_while_idle`` has the seconds for which the loop was idle while a call could have run.
    """

    def __init__(self):
        self.busy = 0.0
        self.held_while_idle = []
        self.threads = self.stubs = self.node = None
        self._keys = 0

    def idle(self):
        """Return a clock that runs only while the event loop has nothing to do."""
        return anyio.current_time() - self.busy

    def compute(self, seconds):
        self.busy += seconds
        compute(seconds)

    def _expect(self, idle):
        if (late := self.idle() - idle) > 1e-6:
            self.held_while_idle.append(late)

    async def perform(self, sent, script):
        script = Script(*script)
        if not (script.wait and script.slices):  # only a call that computes after an await may be spaced
            self._expect(sent)
        self.compute(script.first)
        if script.wait:
            latest = self.idle() + script.wait
            await anyio.sleep(script.wait)
            self._expect(latest)
        for _ in range(script.slices):
            self.compute(script.each)
            latest = self.idle()
            await anyio.lowlevel.checkpoint()
            self._expect(latest)

    def __mapping__(self):
        async def on_loop(stream):
            await self.perform(*json.loads(await stream.recv_message()))
            await stream.send_message(b"")

        def in_thread(request):
            _, script = json.loads(request)
            self.threads.sleep(Script(*script).seconds)
            return b""

        functions = {"loop": on_loop, "thread": self._unary_unary(in_thread)}
        return {
            f"/test.Load/{place}{number}": Handler(function, Cardinality.UNARY_UNARY, bytes, bytes)
            for place, function in functions.items()
            for number in range(10)
        }

    def actor_class(self):
        harness = self

        class Scripted:
            def __init__(self, reference):
                self.key = reference.key

            async def actor(self, sent, script):
                await harness.perform(sent, script)

            async def nested(self, sent, script):
                await harness.node.ref("Scripted", f"for {self.key}", timeout=1_000).invoke("actor", sent, script)

        return Scripted

    async def call(self, stream, script, timeout):
        if stream.place in ("actor", "nested"):
            self._keys += 1
            await self.node.ref("Scripted", self._keys, timeout=timeout).invoke(stream.place, self.idle(), list(script))
        else:
            path = f"/test.Load/{stream.place}{stream.name[0]}"
            request = json.dumps([self.idle(), script]).encode()
            await self.stubs[stream.connection]._unary_unary(path, request, bytes, timeout=timeout)

    async def run(self, workload):
        """Return the result of each call. As for a remote client, its timeout runs from the time when it was due."""
        results, began = [], anyio.current_time()

        async def call(stream, due, script):
            left = max(began + due + stream.timeout - anyio.current_time(), 1e-6)
            status = await status_of(lambda: self.call(stream, script, left))
            results.append(Result(stream, script, due, anyio.current_time() - began, status))

        async def send(stream):
            for due, script in stream.calls:
                if began + due > anyio.current_time():
                    await anyio.sleep_until(began + due)
                tasks.start_soon(call, stream, due, script)

        async def block():
            for at, seconds in workload.pauses:
                await anyio.sleep_until(began + at)
                self.compute(seconds)

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(block)
            for stream in workload.streams:
                tasks.start_soon(send, stream)
        return results


@asynccontextmanager
async def serving(workload):
    """Yield a :class:`Harness` that can run the workload, and others with the same places."""
    harness = Harness()
    async with AsyncExitStack() as stack:
        tasks = await stack.enter_async_context(anyio.create_task_group())
        harness.threads = VirtualThreads(tasks)
        server = Server(
            [harness],
            codec=RawCodec(),
            executor=harness.threads,
            interceptors=[ConcurrencyLimit()] * workload.is_limited,
            settings=ServerSettings(max_concurrent_streams=10_000),
        )
        await stack.enter_async_context(server)
        connector = MemoryConnector(tasks, server.serve_stream)
        channels = [Channel("server:1", codec=RawCodec(), connector=connector) for _ in range(CONNECTIONS)]
        harness.stubs = [EchoStub(await stack.enter_async_context(channel)) for channel in channels]
        if any(stream.place in ("actor", "nested") for stream in workload.streams):
            [harness.node], _ = await stack.enter_async_context(cluster("n1", actor=harness.actor_class(), hang=1e6))
        yield harness
