"""A blocking caller that is alone runs the event loop itself; everything else behaves as if it did not."""

import asyncio
import logging
import sys
import threading

import pytest

from orbit_net._rpc.sync import loop_lender
from orbit_net._rpc.sync.loop_thread import LoopThread
from orbit_net._rpc.sync.operation import Operation
from support.patience import HANG
from support.programs import output_of

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="not applicable: the loop is not lent on Windows")


@pytest.fixture
def thread(monkeypatch):
    """A loop thread whose owner takes the loop back only when it is recalled."""
    monkeypatch.setattr(loop_lender, "_PAUSE", HANG)
    monkeypatch.setattr(loop_lender, "_TURN", HANG)
    monkeypatch.setattr(loop_lender, "_OTHER_SIGNALS", ())  # the test runner has handlers
    monkeypatch.setattr(LoopThread, "last_started", LoopThread.last_started)
    thread = LoopThread()
    thread.start()
    thread.run(runner)
    thread.call_soon(lambda: asyncio.get_running_loop().set_debug(False))
    yield thread
    thread.end()


async def runner():
    await asyncio.sleep(0)
    return threading.get_ident()


def is_borrowed(thread, calls=10_000):
    """Whether the caller gets to run an operation itself. It cannot before the owner has become idle."""
    return any(thread.run(runner) == threading.get_ident() for _ in range(calls))


def test_a_lone_caller_runs_the_loop_and_leaves_no_trace(thread):
    hooks = sys.get_asyncgen_hooks()
    assert is_borrowed(thread)
    assert {thread.run(runner) for _ in range(20)} == {threading.get_ident()}
    assert (asyncio._get_running_loop(), sys.get_asyncgen_hooks(), thread.is_current) == (None, hooks, False)


def test_work_without_a_caller_recalls_the_owner(thread):
    assert is_borrowed(thread)
    called = threading.Event()
    thread.call_soon(called.set)
    assert called.wait(HANG / 2)


def test_an_operation_that_outlasts_the_borrowers_goes_on(thread):
    other = Operation(asyncio.sleep, (0.01, "done"), thread.threads)

    async def start_another():
        beginner = threading.Thread(target=thread.begin, args=(other,))
        beginner.start()
        beginner.join()

    assert is_borrowed(thread)
    thread.run(start_another)
    other.wait()
    assert other.result() == "done"


def test_a_long_wait_is_left_to_the_owner(thread, monkeypatch):
    async def slow():
        first = threading.get_ident()
        while threading.get_ident() == first:
            await asyncio.sleep(0.001)
        return first

    assert is_borrowed(thread)
    monkeypatch.setattr(loop_lender, "_TURN", 0.005)
    assert thread.run(slow) == threading.get_ident()


def test_timers_run_when_no_caller_returns(thread, monkeypatch):
    fired = threading.Event()

    async def set_timer():
        asyncio.get_running_loop().call_later(0.01, fired.set)

    monkeypatch.setattr(loop_lender, "_PAUSE", 0.005)
    assert is_borrowed(thread)
    thread.run(set_timer)
    assert fired.wait(HANG / 2)


def test_timers_run_between_operations_that_never_wait(thread):
    fired = threading.Event()

    async def set_timer():
        asyncio.get_running_loop().call_later(0.01, fired.set)

    async def has_fired():
        return fired.is_set()

    assert is_borrowed(thread)
    thread.run(set_timer)
    assert any(thread.run(has_fired) or fired.wait(0.001) for _ in range(1_000))


def test_a_log_handler_that_borrows_is_not_entered_again(thread):
    logger, results, done = logging.getLogger("orbit_net.client"), [], threading.Event()

    async def ship(text):
        if text == "outer":
            logger.error("inner")
        return text

    class Shipper(logging.Handler):
        def emit(self, record):
            results.append(thread.run(ship, record.msg))
            if len(results) == 2:
                done.set()

    assert is_borrowed(thread)
    logger.addHandler(handler := Shipper())
    try:
        logger.error("outer")
        assert results[0] == "outer"
        assert done.wait(HANG / 2)
    finally:
        logger.removeHandler(handler)


def test_a_pinned_resource_keeps_the_loop_in_its_thread(thread):
    resource = object()

    async def keep():
        thread.keep(resource)

    assert is_borrowed(thread)
    thread.run(keep)
    assert not is_borrowed(thread, 100)
    thread.call_soon(thread.forget, resource)
    assert is_borrowed(thread)


@pytest.mark.anyio
async def test_a_thread_with_a_running_loop_does_not_borrow(thread):
    assert not is_borrowed(thread, 100)


def test_threads_that_come_and_go_never_run_the_loop_together(thread):
    inside, results = [], []

    async def exclusive(number):
        inside.append(number)
        threading.Event().wait(0.0001)  # lets other threads run
        alone = inside == [number]
        inside.remove(number)
        await asyncio.sleep(0)
        return number if alone else None

    def call(first):
        results.extend(thread.run(exclusive, number) for number in range(first, first + 30))

    callers = [threading.Thread(target=call, args=(first,)) for first in (0, 30, 60)]
    assert is_borrowed(thread)
    for caller in callers:
        caller.start()
    for caller in callers:
        caller.join(HANG)
    assert sorted(results) == list(range(90))


PROGRAM = """
import contextlib, os, queue, random, signal, subprocess, sys, threading
from orbit_net import sync
from support.blocking import BlockingEchoStub
from support.echo import RawCodec

SERVER = '''
import sys
from support.blocking import serving
with serving() as stub:
    print(stub.channel.target, flush=True)
    sys.stdin.read()
'''

class Codec(RawCodec):
    interrupt = False
    def decode(self, data, kind):
        Codec.ran_in = threading.get_ident()
        if Codec.interrupt:
            Codec.interrupt = False
            signal.raise_signal(signal.SIGINT)
            print("deferred")
        return data

def borrowed(calls=10_000):
    return any(stub.unary(b"x") and Codec.ran_in == threading.get_ident() for _ in range(calls))

signal.signal(signal.SIGINT, signal.default_int_handler)
with subprocess.Popen([sys.executable, "-c", SERVER], stdin=-1, stdout=-1, text=True) as server:
    stub = BlockingEchoStub(sync.Channel(server.stdout.readline().strip(), codec=Codec()))
    print(borrowed())
    connection = stub.channel.at_home()[1].subchannel.connection
"""


@pytest.mark.slow
def test_ctrl_c_never_interrupts_the_loop_itself():
    program = """
    from orbit_net._rpc.sync import loop_lender
    loop_lender._PAUSE = loop_lender._TURN = 50
    stub.channel.connect()
    borrowed()
    Codec.interrupt = True
    try:
        stub.unary(b"x")
    except KeyboardInterrupt:
        print("raised")
    delays, handled = queue.SimpleQueue(), []
    def interrupt():
        while True:
            threading.Event().wait(delays.get())
            os.kill(os.getpid(), signal.SIGINT)
    def handler(*_):
        handled.append(True)
        raise KeyboardInterrupt
    signal.signal(signal.SIGINT, handler)
    sys.unraisablehook = id  # Python drops an exception that interrupts a finalizer
    threading.Thread(target=interrupt, daemon=True).start()
    chance = random.Random(1)
    for number in range(100):
        with contextlib.suppress(KeyboardInterrupt):
            delays.put(chance.uniform(0, 0.003))
            while len(handled) == number:
                assert stub.unary(b"%d" % number, metadata={"x-number": str(number)}) == b"%d" % number
    print(signal.getsignal(signal.SIGINT) is handler)
    print(borrowed() and stub.channel.at_home()[1].subchannel.connection is connection)
"""
    assert output_of(PROGRAM + program) == ["True", "deferred", "raised", "True", "True"]


@pytest.mark.slow
def test_other_signal_handlers_keep_the_main_thread_out_and_a_fork_starts_anew():
    program = """
    if (child := os.fork()) == 0:
        os._exit(0 if borrowed() else 1)
    print(os.waitpid(child, 0)[1])
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    print(borrowed(100))
    other = threading.Thread(target=lambda: print(borrowed()))
    other.start()
    other.join()
"""
    assert output_of(PROGRAM + program) == ["True", "0", "False", "True"]


@pytest.mark.slow
def test_child_forked_by_another_thread_during_a_turn_has_the_programs_ctrl_c_handler():
    program = """
    def fork():
        if (child := os.fork()) == 0:
            os._exit(signal.getsignal(signal.SIGINT) is not signal.default_int_handler)
        print(os.waitpid(child, 0)[1])
    def decode(self, data, kind):
        Codec.ran_in = threading.get_ident()
        if threading.current_thread() is threading.main_thread():
            other = threading.Thread(target=fork)
            other.start()
            other.join()
        return data
    Codec.decode = decode
    print(borrowed())
"""
    assert output_of(PROGRAM + program) == ["True", "0", "True"]


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize("first_call", [False, True])
def test_loop_is_not_lent_when_gevent_has_patched_all_but_threads(first_call):
    patch = "from gevent import monkey; monkey.patch_all(thread=False, ssl=False, subprocess=False, os=False)"
    program = f"{PROGRAM}    {patch}\n" if first_call else patch + PROGRAM.replace("borrowed())", "borrowed(100))")
    assert output_of(program + "    print(borrowed(100))", warnings="ignore") == [str(first_call), "False"]


@pytest.mark.slow
def test_program_exits_while_a_daemon_thread_borrows_and_hooks_make_calls():
    program = """
import anyio.to_thread, atexit, contextlib, threading
from orbit_net._rpc.sync.loop_thread import loop_thread

async def work():
    if threading.current_thread() is threading.main_thread():
        await anyio.to_thread.run_sync(int)  # starts a worker thread, which must not keep the program alive
    return threading.get_ident()

def borrow():
    print(any(loop_thread().run(work) == threading.get_ident() for _ in range(10_000)))

def forever():
    with contextlib.suppress(Exception):
        while True:
            loop_thread().run(anyio.sleep, 0.001)

borrow()
atexit.register(lambda: print(loop_thread().run(anyio.sleep, 0.001)))
threading.Thread(target=forever, daemon=True).start()
"""
    assert output_of(program) == ["True", "None"]
