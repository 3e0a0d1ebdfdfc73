"""Random programs for both sides of the calls on one connection, and the properties that they must keep.

Each call has a list of steps on either side, and then one of the endings below. All steps have a timeout, because two
programs may wait for each other. The endings have none: they are the waits that must end by themselves.
"""

import gc
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from random import Random

import anyio
from grpclib.exceptions import GRPCError

from orbit_net.client import ChannelSettings
from orbit_net.errors import LocalProtocolError, RpcError
from orbit_net.server import ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import leaks

SIZES = [8, 8, 1_000, 40_000, 70_000, 300_000]
CLIENT_ENDINGS = ["read all", "exit", "break", "aclose", "drop", "collect in a thread", "raise", "cancel"]
SERVER_ENDINGS = ["read all", "return", "raise", "feed", "wait"]
LAST = b"the last"
"""The reply after which a server that commits sends no other."""
LONG = 1_000
"""Virtual seconds that no program needs."""


def on_trio():
    return anyio.get_cancelled_exc_class().__module__.startswith("trio")


class Failed(Exception):
    """Raised inside a client's block."""


@dataclass
class Side:
    steps: list
    ending: str
    sent: list = field(default_factory=list)
    received: list = field(default_factory=list)
    saw_the_end: bool = False
    tried: int = 0

    def message(self, size):
        self.tried += 1
        return self.tried.to_bytes(8).ljust(size)

    async def send(self, stream, size):
        message = self.message(size)
        try:
            await stream.send_message(message)
        except LocalProtocolError:
            if not stream.answered:
                raise
            return
        self.sent.append(message[:8])

    def note(self, message):
        if message is None:
            self.saw_the_end = True
        else:
            self.received.append(message[:8])

    async def read_all(self, stream):
        while not self.saw_the_end:
            self.note(await stream.recv_message())

    async def run_steps(self, stream):
        for step, size, seconds in self.steps:
            with anyio.move_on_after(seconds):
                if step == "send":
                    await self.send(stream, size)
                elif step == "offer":
                    message = self.message(size)
                    if stream.send_nowait(message, max_queued=100_000):
                        self.sent.append(message[:8])
                elif step == "receive":
                    self.note(await stream.recv_message())
                else:
                    await anyio.sleep_forever()


@dataclass
class Plan:
    client: Side
    server: Side
    half_closes: bool
    timeout: float | None
    started: bool = False
    cleaned: bool = False
    reported: Status | None = None
    """What the exit after the last reply raised, or OK."""
    concluded: Status | None = None
    """How the handler ended after its commit."""

    @classmethod
    def draw(cls, random):
        def steps(kinds):
            count = random.randrange(9)
            return [(random.choice(kinds), random.choice(SIZES), random.choice([0.01, 0.3, 1])) for _ in range(count)]

        kinds = ["send", "send", "send", "receive", "receive", "pause"]
        client = Side(steps(kinds), random.choice(CLIENT_ENDINGS))
        server = Side(steps([*kinds, "offer"]), random.choice(SERVER_ENDINGS))
        if random.random() < 0.2:
            client.ending = random.choice(["break at the last", "receive the last"])
            server.ending = random.choice(["commit", "fail to commit"])
            return cls(client, server, True, random.choice([None, None, 500]))
        half_closes = client.ending == "read all" or random.random() < 0.6
        # Only a deadline ends a client that wants the status from a server that never sends one.
        stuck = server.ending in ("feed", "wait") and half_closes and client.ending in ("read all", "exit")
        stuck |= server.ending == "wait" and half_closes and client.ending in ("drop", "collect in a thread")
        timeout = random.choice([0.5, 5]) if stuck or random.random() < 0.1 else None
        return cls(client, server, half_closes, timeout)

    def check(self, disturbed):
        if self.client.ending.endswith("the last") and (self.reported is Status.OK or not disturbed):
            assert self.reported is self.concluded is not None, "the exit missed the status"
        assert self.cleaned == self.started, "a handler's cleanup did not finish"
        for sender, receiver in ((self.client, self.server), (self.server, self.client)):
            expected = sender.sent if receiver.saw_the_end else sender.sent[: len(receiver.received)]
            assert receiver.received == expected, "other messages arrived than were sent"


class Scripted(Echo):
    def __init__(self, plans):
        self.plans = plans

    async def unary(self, request):
        return bytes(int(request))

    async def count(self, request):
        while True:
            yield bytes(int(request))

    async def chat(self, stream):
        plan = self.plans[int(current_call().metadata["plan"])]
        side, plan.started = plan.server, True
        try:
            await side.run_steps(stream)
            if side.ending == "read all":
                await side.read_all(stream)
            elif side.ending == "raise":
                raise GRPCError(Status.ABORTED)
            elif side.ending.endswith("commit"):
                await side.read_all(stream)
                await stream.send_message(LAST)
                side.sent.append(LAST)
                await anyio.sleep(5)
                plan.concluded = Status.OK if side.ending == "commit" else Status.ABORTED
                if plan.concluded is not Status.OK:
                    raise GRPCError(plan.concluded)
            while side.ending == "feed":
                await side.send(stream, 20_000)
                await anyio.sleep(0.05)
            if side.ending == "wait":
                await anyio.sleep_forever()
        finally:
            # A cancellation may also arrive during a cleanup that has another cause.
            with anyio.CancelScope(shield=on_trio() or not stream.cancelled):
                await anyio.sleep(0.1)
            plan.cleaned = True


async def run_client(stub, number, plan):
    side = plan.client

    async def talk(stream):
        await stream.send_request()
        await side.run_steps(stream)
        if plan.half_closes:
            await stream.end()

    def call():
        return stub.chat(metadata={"plan": str(number)}, timeout=plan.timeout)

    if side.ending.endswith("the last"):
        try:
            async with call() as stream:
                await talk(stream)
                receive = aiter(stream).__anext__ if side.ending.startswith("break") else stream.recv_message
                while LAST not in side.received:
                    side.note(await receive())
            plan.reported = Status.OK
        except RpcError as error:
            plan.reported = error.status
        return
    has_listened = any(step == "receive" for step, *_ in side.steps)
    is_blind = side.ending == "exit" and not plan.half_closes and not has_listened
    with suppress(RpcError, Failed, *[LocalProtocolError] * is_blind), anyio.CancelScope() as scope:
        if side.ending in ("drop", "collect in a thread", "aclose"):
            holder = [call()]
            await talk(holder[0])
            if side.ending == "aclose":
                await holder[0].aclose()
            elif side.ending == "collect in a thread":
                holder.append(holder)
                del holder
                thread = threading.Thread(target=gc.collect, args=(1,))
                thread.start()
                thread.join()
            return
        async with call() as stream:
            await talk(stream)
            if side.ending == "read all":
                await side.read_all(stream)
            elif side.ending == "break":
                scope.deadline = anyio.current_time() + 20  # the server may send nothing
                async for message in stream:
                    side.note(message)
                    break
                scope.deadline = float("inf")
            elif side.ending == "raise":
                raise Failed
            elif side.ending == "cancel":
                scope.cancel()
                await anyio.sleep_forever()


async def pause_two_readers(stub):
    async with stub.count(b"3000000"), stub.count(b"3000000"):
        await anyio.sleep(0.5)
        assert len(await stub.unary(b"400000", timeout=0.5)) == 400_000


async def pass_on(call, proceed):
    async def hook(message):
        await anyio.lowlevel.checkpoint()
        return message

    home = threading.get_ident()
    call.on_send(hook)
    call.on_end(lambda *_: WRONG_THREADS.extend({threading.get_ident()} - {home}))
    await proceed(call)


WRONG_THREADS = []


async def run_programs(seed):
    """Run the programs of one seed, in virtual time, and assert the properties."""
    random = Random(seed)
    plans = [Plan.draw(random) for _ in range(random.randrange(1, 9))]
    event = random.choice(["paused readers", "drain", "close the server", "close the channel", None, None])
    windows = random.choice([{}, {"stream_window": 16_384, "connection_window": 65_535}])
    limit = 100 if event == "paused readers" else random.choice([2, 100])
    interceptors = random.choice([[], [], [pass_on]])
    async with in_memory(
        Scripted(plans),
        settings=ServerSettings(max_concurrent_streams=limit, **windows),
        channel_settings=ChannelSettings(**windows),
        interceptors=interceptors,
        server_interceptors=interceptors,
        hang=2 * LONG,
    ) as (server, channel, stub):
        with anyio.fail_after(LONG):
            async with anyio.create_task_group() as tasks:
                for number, plan in enumerate(plans):
                    tasks.start_soon(run_client, stub, number, plan)
                await anyio.sleep(random.uniform(0.01, 3))
                if event == "paused readers":
                    await pause_two_readers(stub)
                elif event == "drain":
                    await server.drain(random.choice([0, 1, 30]))
                elif event == "close the server":
                    await server.aclose()
                elif event == "close the channel":
                    await channel.aclose()
        # A dropped feed gets at least 10 s.
        for collects in (False, True):
            await anyio.sleep(12)
            if not (found := leaks(server) + leaks(channel) + ["replay buffers"] * bool(channel.retries.budget.used)):
                break
            assert not collects, found
            gc.collect()  # for interpreters without reference counts, and cycles that were in an older generation
    assert not WRONG_THREADS
    for plan in plans:
        plan.check(disturbed=event not in (None, "paused readers"))
