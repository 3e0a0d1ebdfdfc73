"""Blocking calls under signals, forks and interpreter exit, each in a subprocess."""

import os

import pytest

from support.programs import output_of

pytestmark = [pytest.mark.once, pytest.mark.slow]

HEAD = """
import gc, os, signal, sys, threading, time
from orbit_net import sync
from orbit_net.errors import ConfigurationError
from support.blocking import BlockingEchoStub, serving
from support.echo import Echo, RawCodec
import anyio

signal.signal(signal.SIGINT, signal.default_int_handler)  # who is started in the background ignores it

class Slow(Echo):
    begun, cancelled = threading.Event(), threading.Event()
    async def wait(self):
        self.begun.set()
        try:
            await anyio.sleep_forever()
        finally:
            self.cancelled.set()
    async def unary(self, request):
        return request if request else await self.wait()
    async def count(self, request):
        yield b"first"
        await self.wait()
    async def sum(self, requests):
        return await self.wait()
    async def chat(self, stream):
        await self.wait()
"""


def run(program):
    """Return what a program prints; it must end well, and have nothing to complain of."""
    return output_of(HEAD + program)


def test_ctrl_c_ends_a_call_that_waits():
    """KeyboardInterrupt is raised where the main thread waits, and the server hears that the call is cancelled."""
    program = """
def blocked():
    yield b"1"
    Slow.begun.wait()
    threading.Event().wait()  # as a queue that stays empty

def endless():
    while True:
        yield b"1"

def interrupt():
    Slow.begun.wait()
    os.kill(os.getpid(), signal.SIGINT)

with serving(Slow()) as stub:
    for wait in [
        lambda: stub.unary(b""),
        lambda: list(stub.count(b"")),
        lambda: stub.sum([b"1"]),
        lambda: stub.sum(blocked()),
        lambda: stub.sum(endless()),
        lambda: stub.chat().recv_message(),
        lambda: list(stub.chat([b"1"])),
        lambda: next(stub.chat(endless())),
    ]:
        Slow.begun.clear()
        Slow.cancelled.clear()
        threading.Thread(target=interrupt).start()
        try:
            wait()
        except KeyboardInterrupt as error:
            print(Slow.cancelled.wait(50))  # while the traceback is kept, as a notebook does
    print(stub.unary(b"goes-on").decode())
"""
    assert run(program) == ["True"] * 8 + ["goes-on"]


def test_blocking_call_interrupted_by_a_signal_at_any_point_is_cancelled_on_the_server():
    """Calls that are interrupted while they begin, wait, or end are all cancelled at the server."""
    program = """
import random

class Stop(BaseException):
    pass

class Counted(Echo):
    open = 0
    async def __aenter__(self):
        Counted.open += 1
    async def __aexit__(self, *_):
        Counted.open -= 1
    async def unary(self, request):
        async with self:
            await anyio.sleep_forever()
    async def count(self, request):
        async with self:
            yield b"first"
            await anyio.sleep_forever()
    async def sum(self, requests):
        async with self:
            return b"%d" % len([request async for request in requests])
    async def chat(self, stream):
        async with self:
            async for request in stream:
                await stream.send_message(request)

def stop(*_):
    raise Stop

def endless():
    while True:
        yield b"1"

signal.signal(signal.SIGALRM, stop)
chance = random.Random(1)
with serving(Counted()) as stub:
    calls = [
        lambda: stub.unary(b""),
        lambda: list(stub.count(b"")),
        lambda: stub.sum(endless()),
        lambda: stub.chat().recv_message(),
        lambda: [None for _ in stub.chat(endless())],
    ]
    stopped = 0
    for number in range(200):
        try:
            signal.setitimer(signal.ITIMER_REAL, chance.uniform(1e-5, 3e-3))
            calls[number % 5]()
        except Stop:
            stopped += 1
    until = time.monotonic() + 50
    while Counted.open and time.monotonic() < until:
        gc.collect()
        time.sleep(0.01)
    print(stopped, Counted.open)
"""
    assert run(program) == ["200", "0"]


def test_program_exits_silently_with_blocking_channels_left_open():
    program = """
server = sync.Server([Slow()], codec=RawCodec())
[target] = server.listen("127.0.0.1:0")
channel = sync.Channel(target, codec=RawCodec())
stub = BlockingEchoStub(channel)
threading.Thread(target=stub.unary, args=[b""], daemon=True).start()
begun = Slow.begun.wait(50)  # before the stream, which sets it too
replies = stub.count(b"")
print(next(replies).decode(), begun)
"""
    assert run(program) == ["first", "True"]


def test_non_daemon_thread_can_call_after_the_main_thread_exits():
    program = """
server = sync.Server([Echo()], codec=RawCodec())
[target] = server.listen("127.0.0.1:0")
stub = BlockingEchoStub(sync.Channel(target, codec=RawCodec()))
def work():
    threading.main_thread().join()
    for _ in range(10):
        print(stub.unary(b"answered").decode())
threading.Thread(target=work).start()
"""
    assert run(program) == ["answered"] * 10


def test_blocking_call_after_the_last_atexit_hook_is_rejected():
    """A finalizer that runs after the last atexit hook gets an error: threads no longer run then."""
    program = """
class Late:
    def __del__(self, refused=ConfigurationError, write=os.write):
        try:
            self.stub.unary(b"x")
        except refused as error:
            write(1, str(error).replace(" ", "-").encode())

server = sync.Server([Echo()], codec=RawCodec())
[target] = server.listen("127.0.0.1:0")
sys.last_value = Late()  # the first thing that the interpreter drops
sys.last_value.stub = BlockingEchoStub(sync.Channel(target, codec=RawCodec()))
sys.last_value.stub.unary(b"x")
"""
    assert run(program) == ["there-is-no-event-loop-for-a-blocking-call:-the-program-is-exiting"]


def test_crashed_loop_thread_fails_its_callers_and_is_replaced():
    program = """
def fail():
    raise SystemExit("out of order")

with serving(Slow()) as stub:
    def break_it():
        Slow.begun.wait()
        stub.channel.at_home()[0].call_soon(fail)
    threading.Thread(target=break_it).start()
    try:
        stub.unary(b"")
    except ConfigurationError as error:
        print("told" if "out of order" in str(error) else error)
with serving() as stub:
    print(stub.unary(b"again").decode())
"""
    assert run(program) == ["told", "again"]


@pytest.mark.release
@pytest.mark.skipif(not hasattr(os, "fork"), reason="not applicable: no fork here")
def test_forked_child_reconnects_and_cannot_use_the_parents_call():
    program = """
with serving(Slow()) as stub:
    replies = stub.count(b"")
    print(next(replies).decode(), flush=True)
    child = os.fork()
    if not child:
        gc.collect()
        print("child", stub.unary(b"anew").decode())
        try:
            next(replies)
        except ConfigurationError as error:
            print("forked" if "forked" in str(error) else error)
        del replies
        gc.collect()
        print(stub.unary(b"again").decode(), flush=True)
        sys.exit(0)  # with all that an interpreter does at its end
    while not os.waitpid(child, os.WNOHANG)[0]:
        stub.unary(b"x")
    print("parent", stub.unary(b"goes-on").decode())
    assert not Slow.cancelled.is_set()
"""
    assert run(program) == ["first", "child", "anew", "forked", "again", "parent", "goes-on"]


@pytest.mark.skipif(not hasattr(os, "fork"), reason="not applicable: no fork here")
def test_fork_during_a_blocking_call_raises_only_in_the_child():
    program = """
signal.signal(signal.SIGUSR1, lambda *_: children.append(os.fork()))
children = []

def fork():
    Slow.begun.wait()
    os.kill(os.getpid(), signal.SIGUSR1)
    while not children:
        time.sleep(0.01)
    print("child", os.waitpid(children[0], 0)[1], flush=True)
    os.kill(os.getpid(), signal.SIGINT)

with serving(Slow()) as stub:
    threading.Thread(target=fork).start()
    try:
        stub.unary(b"")
    except ConfigurationError as error:
        print("forked" if "forked" in str(error) else error, flush=True)
        os._exit(7)
    except KeyboardInterrupt:
        print("parent")
"""
    assert run(program) == ["forked", "child", str(7 << 8), "parent"]
