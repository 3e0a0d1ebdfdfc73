"""A job dispatcher on ``OrbitConnectionService``, written with public names, under a seeded schedule of faults.

Each job gets a reply or an error, or its stream ends with a status that is not OK. No job runs twice, although the
dispatchers resend those that a drain has left unread. A reader that keeps reading loses no result, every wait ends,
and the worker's memory is bounded.
"""

import asyncio
import gc
import json
import sys
import weakref
from collections import Counter
from contextlib import suppress
from random import Random

import anyio
import pytest
import sniffio

from orbit_net import orbit_rs as orbit
from orbit_net.client import BackoffPolicy, Channel, ChannelSettings
from orbit_net.errors import InvocationFailed, RpcError
from orbit_net.server import Server
from support.jobs import job, outcome_of
from support.slow_link import SlowLink, SlowNetwork

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.slow(all_loops=True),
    pytest.mark.usefixtures("virtual_time", "repeatable"),
]

TARGET = "worker:1"
DISPATCHERS = 3
JOBS = 60
IN_FLIGHT = 8
LARGE = 150_000
QUOTA = 4_000_000
"""Low enough for the results of one stream to exceed its host's share."""
STALL = 100.0
"""Longer than the 60 s after which a reader counts as stalled."""
SETTINGS = ChannelSettings(backoff=BackoffPolicy(initial=0.05, maximum=0.2))


class Interruptible:
    """Runs one function at a time, which :meth:`cancel` interrupts by anyio's means or by the event loop's own."""

    def __init__(self, random):
        self.random = random
        self.cancel = lambda: None

    async def run(self, function):
        if self.random.random() < 0.5:
            await self._in_scope(anyio.CancelScope(), function)
        elif sniffio.current_async_library() == "trio":
            import trio

            await self._in_scope(trio.CancelScope(), function)
        else:
            task = asyncio.create_task(function())
            self.cancel = task.cancel
            try:
                await asyncio.wait([task])
            finally:
                task.cancel()
            if not task.cancelled():
                task.result()

    async def _in_scope(self, scope, function):
        self.cancel = scope.cancel
        with scope:
            await function()


class Result(str):
    """A result whose lifetime can be observed."""

    __slots__ = ("__weakref__",)


class Worker:
    """Serves jobs, and starts a new server whenever one has ended."""

    def __init__(self, network, random):
        self.network = network
        self.process = Interruptible(random)
        self.runs = Counter()
        self.results = weakref.WeakValueDictionary()
        self.most_results = 0
        self.server = self.service = None

    async def run(self):
        while True:
            await self.process.run(self._serve)
            await anyio.sleep(0.05)

    async def _serve(self):
        self.service = orbit.OrbitConnectionService(
            orbit.NodeId("worker"), self.invoke, max_in_flight=IN_FLIGHT, max_unanswered=QUOTA
        )
        try:
            async with Server([self.service]) as self.server:
                self.network.serve(TARGET, self.server.serve_stream)
                self.network.down.clear()
                await self.server.wait_closed()
        finally:
            self.network.down.add(TARGET)

    async def invoke(self, request):
        name, seconds, size = json.loads(request.arguments)
        self.runs[name] += 1
        await anyio.sleep(seconds)
        if request.method == "fail":
            raise InvocationFailed("the job has failed")
        if request.method == "cancel" and sniffio.current_async_library() == "asyncio":
            asyncio.current_task().cancel()
            await anyio.sleep(1)
        result = self.results[name] = Result(json.dumps([name, "x" * size]))
        self.most_results = max(self.most_results, len(self.results))
        return result


class Dispatcher:
    """Sends each of its jobs until the job may have run, on one stream after another."""

    def __init__(self, name, channel, random):
        self.stub = orbit.ConnectionServiceStub(channel)
        self.random = random
        self.attempt = Interruptible(random)
        self.read_delay = 0.0
        self.stalls = False
        self.jobs = {number: self._new_job(name, number) for number in range(1, JOBS + 1)}
        self.waiting = list(self.jobs)
        self.outcomes = {}

    def _new_job(self, name, number):
        random = self.random
        method = random.choice(["run"] * 8 + ["fail", "cancel"])
        arguments = f"{name}/{number}", random.choice([0, 0.02, 0.3]), random.choice([1, LARGE])
        source = name if name == "named" else None
        return job(number, method, *arguments, source=source, timeout_ms=random.choice([0] * 9 + [100]))

    async def run(self):
        while self.waiting:
            await self.attempt.run(self._dispatch)
            await anyio.sleep(0.05)

    async def _dispatch(self):
        unanswered = set()
        try:
            async with self.stub.open_stream(wait_for_ready=True) as stream:
                await stream.recv_initial_metadata()
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(self._send, stream, unanswered)
                    await self._receive(stream, unanswered)
                    tasks.cancel_scope.cancel()
        except* RpcError:
            if (stream.trailing_metadata or {}).get("orbit-stream") == "drained":  # they have not run
                self.waiting += sorted(unanswered)
                unanswered.clear()
        else:
            assert not unanswered, "the stream has ended with OK"
        finally:
            self.outcomes |= dict.fromkeys(unanswered, "unknown")

    async def _send(self, stream, unanswered):
        pause = self.random.choice([0, 0, 0.02, 0.5])
        with suppress(RpcError):  # the receiver gets it too
            for _ in range(min(len(self.waiting), 20)):
                number = self.waiting.pop(0)
                unanswered.add(number)
                await stream.send_message(self.jobs[number])
                if pause:
                    await anyio.sleep(pause)
            await stream.end()

    async def _receive(self, stream, unanswered):
        has_stalled = False
        async for reply in stream:
            number, outcome = reply.message_id, outcome_of(reply)
            unanswered.remove(number)
            if isinstance(outcome, list):
                name, _, size = json.loads(self.jobs[number].content.invocation_request.arguments)
                assert outcome == [name, "x" * size]
                self.outcomes[number] = "result"
            elif "shutting down" in outcome:
                self.waiting.append(number)
            else:
                assert "quota" not in outcome, "another client has held up this one"
                assert has_stalled or "dropped" not in outcome
                self.outcomes[number] = "error"
            if self.stalls:
                self.stalls, has_stalled = False, True
                await anyio.sleep(STALL)
            await anyio.sleep(self.read_delay)


async def inject_faults(random, worker, dispatchers, tasks):
    async def drain(server, grace):
        await server.drain(grace)

    for _ in range(25):
        await anyio.sleep(random.uniform(0, 0.4))
        dispatcher = random.choice(dispatchers)
        match random.choice(
            ["drain"] * 4 + ["close", "cut", "cancel server", "cancel client", "slow", "fast", "stall"]
        ):
            case "drain":
                tasks.start_soon(drain, worker.server, random.choice([0.1, 2, 2]))
            case "close":
                worker.server.close()
            case "cut":
                await worker.network.cut()
            case "cancel server":
                worker.process.cancel()
            case "cancel client":
                dispatcher.attempt.cancel()
            case "slow":
                dispatcher.read_delay = 0.5
            case "fast":
                dispatcher.read_delay = 0.0
            case "stall":
                dispatcher.stalls = True


@pytest.mark.parametrize("seed", range(2))
async def test_every_job_is_accounted_for_and_runs_at_most_once_under_faults(seed):
    random = Random(seed)
    with anyio.fail_after(3_600):
        async with anyio.create_task_group() as tasks:
            network = SlowNetwork(tasks, SlowLink(rtt=0.01, mbit=1_000))
            worker = Worker(network, Random(random.random()))
            tasks.start_soon(worker.run)
            await anyio.wait_all_tasks_blocked()
            dispatchers = []

            async def dispatch(name, random):
                async with Channel(TARGET, connector=network.connector(TARGET), settings=SETTINGS) as channel:
                    dispatcher = Dispatcher(name, channel, random)
                    dispatchers.append(dispatcher)
                    await dispatcher.run()

            async with anyio.create_task_group() as clients:
                for name in ("named", "anonymous", "other"):
                    clients.start_soon(dispatch, name, Random(random.random()))
                await anyio.wait_all_tasks_blocked()
                await inject_faults(random, worker, dispatchers, tasks)
            await anyio.sleep(5)
            gc.collect()
            left = len(worker.results)
            await network.close()
            tasks.cancel_scope.cancel()

    outcomes = Counter(outcome for dispatcher in dispatchers for outcome in dispatcher.outcomes.values())
    assert outcomes.total() == DISPATCHERS * JOBS
    assert outcomes["result"] > JOBS / 2
    assert set(worker.runs.values()) == {1}
    if sys.implementation.name == "cpython":  # elsewhere a result lives until the next collection
        assert worker.most_results <= DISPATCHERS * (IN_FLIGHT + 1)
    assert left == 0
