"""SIGINT and SIGTERM to programs that await ``serve()``: real processes on both loops, however the loop was started."""

import signal
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

from orbit_net._rpc.server.signals import SignalWatch
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from support.echo import EchoStub, RawCodec
from support.platforms import SPARE_SIGNAL
from support.timeouts import HANG

PROGRAM = """
import os, signal, sys
# Whoever runs the tests in the background may have it ignored.
signal.signal(signal.SIGINT, signal.default_int_handler)
import anyio, asyncio, trio
from support.echo import Echo, RawCodec
from orbit_net.server import Server, stop_on_signals

BACKEND = {backend!r}

class Slow(Echo):
    async def unary(self, request):
        print("called", flush=True)
        await anyio.sleep(float(request))
        return request

async def announce(server, *, task_status=anyio.TASK_STATUS_IGNORED):
    while not server.addresses:
        await anyio.sleep(0.001)
    await anyio.sleep(0.05)
    print(server.addresses[0], flush=True)

async def main():
    before = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    async with Server([Slow()], codec=RawCodec()) as server, anyio.create_task_group() as tasks:
        tasks.start_soon(announce, server)
        {body}
    print("restored" if before == [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)] else "not")

{start}
print("end")
"""
SERVE = "await server.serve('127.0.0.1:0')"
RUN = "anyio.run(main, backend=BACKEND)"
NATIVE = "asyncio.run(main()) if BACKEND == 'asyncio' else trio.run(main)"


@pytest.fixture
def program(anyio_backend):
    """Give a function that starts a program and returns it with its server's target."""
    started = []

    def start(body=SERVE, start=RUN):
        text = PROGRAM.format(backend=anyio_backend, body=body, start=start)
        process = subprocess.Popen(
            [sys.executable, "-c", text],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env={"PYTHONPATH": str(Path(sys.modules["support"].__file__).parents[1])},
        )
        started.append(process)
        target = process.stdout.readline().strip()
        assert target, process.stderr.read()
        return process, target

    yield start
    for process in started:
        process.kill()
        process.communicate()


def ended(process):
    """Wait for a process; return its exit status, its output and its errors."""
    output, errors = process.communicate(timeout=15)
    return process.returncode, output.split(), errors


@pytest.mark.release
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("start", [RUN, NATIVE], ids=["anyio", "native"])
def test_serve_exits_cleanly_on_signal_and_restores_signal_handlers(program, number, start):
    process, _ = program(start=start)
    process.send_signal(number)
    assert ended(process) == (0, ["restored", "end"], "")


@pytest.mark.release
@pytest.mark.parametrize("start", [RUN, NATIVE], ids=["anyio", "native"])
@pytest.mark.parametrize("handler", ["signal.SIG_IGN", "signal.SIG_DFL", "lambda *_: None"])
def test_sigterm_drains_whatever_the_handler_of_sigint(program, anyio_backend, handler, start):
    """A shell script starts its background jobs with SIGINT ignored; an open call still gets its response."""
    process, target = program(start=f"signal.signal(signal.SIGINT, {handler})\n{start}")
    assert anyio.run(call_across, signal.SIGTERM, process, target, backend=anyio_backend) == [b"0.2"]
    assert ended(process) == (0, ["restored", "end"], "")


WRAPPING_FACTORY = """
async def traced(coro):
    return await coro
with asyncio.Runner() as runner:
    runner.get_loop().set_task_factory(lambda loop, coro, **more: asyncio.Task(traced(coro), loop=loop, **more))
    runner.run(main())
"""
UNTIL_COMPLETE = "loop = asyncio.new_event_loop(); loop.run_until_complete(main()); loop.close()"


@pytest.mark.release
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize("start", [UNTIL_COMPLETE, WRAPPING_FACTORY], ids=["run_until_complete", "task factory"])
def test_sigterm_drains_however_the_main_task_was_started(program, start):
    process, target = program(start=start)
    assert anyio.run(call_across, signal.SIGTERM, process, target) == [b"0.2"]
    assert ended(process) == (0, ["restored", "end"], "")


async def call_across(number, process, target):
    """Send a signal while a call is open; return the call's outcome in a list."""
    answers = []

    async def ask():
        answers.append(await call(target, 0.2))

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(ask)
        assert await anyio.to_thread.run_sync(process.stdout.readline) == "called\n"
        process.send_signal(number)
    return answers


async def call(target, seconds):
    """Make a call that takes so long; return its answer, or the error."""
    async with Channel(target, codec=RawCodec()) as channel:
        try:
            return await EchoStub(channel).unary(str(seconds).encode(), timeout=15)
        except RpcError as error:
            return error


@pytest.mark.release
def test_sigint_lets_open_calls_finish(program, anyio_backend):
    process, target = program()
    assert anyio.run(call_across, signal.SIGINT, process, target, backend=anyio_backend) == [b"0.2"]
    assert ended(process) == (0, ["restored", "end"], "")


@pytest.mark.release
def test_second_signal_stops_the_server_without_waiting_for_calls(program, anyio_backend):
    process, target = program()

    async def main():
        answers = []

        async def ask():
            answers.append(await call(target, 3_600))

        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ask)
            assert await anyio.to_thread.run_sync(process.stdout.readline) == "called\n"
            process.send_signal(signal.SIGTERM)
            while not answers:
                process.send_signal(signal.SIGTERM)
                await anyio.sleep(0.05)
                if process.poll() is not None:
                    break
        assert answers[0].status is Status.UNAVAILABLE

    anyio.run(main, backend=anyio_backend)
    assert process.wait(15) in (0, -signal.SIGTERM)  # a third one is the program's own


@pytest.mark.release
@pytest.mark.parametrize(
    "body", ["tasks.start_soon(server.serve, '127.0.0.1:0')", "await server.serve('127.0.0.1:0', signals=())"]
)
def test_sigint_raises_keyboard_interrupt_when_serve_watches_no_signals(program, body):
    """A child task may not be all that the program does, and ``()`` is for no signals."""
    process, _ = program(body)
    process.send_signal(signal.SIGINT)
    status, output, errors = ended(process)
    assert status != 0  # the program's task group may have wrapped it
    assert output == []
    assert "KeyboardInterrupt" in errors


@pytest.mark.release
def test_serve_in_a_child_task_watches_explicitly_named_signals(program):
    process, _ = program(
        "from functools import partial\n"
        "        tasks.start_soon(partial(server.serve, '127.0.0.1:0', signals=[signal.SIGINT], grace=1))"
    )
    process.send_signal(signal.SIGINT)
    assert ended(process) == (0, ["restored", "end"], "")


def alarm():
    """Return the descriptor to which the system writes when a signal comes, or -1."""
    found = signal.set_wakeup_fd(-1)
    return found if signal.set_wakeup_fd(found, warn_on_full_buffer=False) == -1 else None


@pytest.mark.anyio
async def test_wakeup_fd_stays_set_until_the_last_signal_watch_ends():
    """The system wakes the loop then, as long as anybody watches: a handler alone would have to wait for it."""
    before = alarm()
    with SignalWatch([SPARE_SIGNAL]) as first:
        with SignalWatch([SPARE_SIGNAL]) as second:
            first.leave()
            assert alarm() != -1
            for _ in range(2):
                signal.raise_signal(SPARE_SIGNAL)
                assert await second.wait() is SPARE_SIGNAL
    assert alarm() == before


FLOOD = 20_000
"""More signals than a Unix socket has room for one-byte messages: Linux takes about 300, and macOS 8,192."""


@pytest.mark.slow
@pytest.mark.anyio
@pytest.mark.posix("needs two signals that nothing else handles")
async def test_signal_is_received_after_a_flood_of_others_has_filled_the_wakeup_socket():
    with SignalWatch([signal.SIGUSR1, signal.SIGUSR2]) as watch, anyio.fail_after(HANG):
        for _ in range(FLOOD):
            signal.raise_signal(signal.SIGUSR1)
        signal.raise_signal(signal.SIGUSR2)
        received = [await watch.wait() for _ in range(3)]
    assert received == [signal.SIGUSR1, signal.SIGUSR1, signal.SIGUSR2]


@pytest.mark.anyio
async def test_cancelled_wait_leaves_the_signal_for_the_next_wait():
    with SignalWatch([SPARE_SIGNAL]) as watch, anyio.fail_after(HANG):
        signal.raise_signal(SPARE_SIGNAL)
        with anyio.CancelScope() as scope:
            scope.cancel()
            await watch.wait()
        assert scope.cancelled_caught
        assert await watch.wait() is SPARE_SIGNAL


@pytest.mark.slow
@pytest.mark.posix("needs a signal that nothing else handles, and SIGTERM")
def test_sigterm_ends_serve_after_a_flood_of_signals_that_the_program_handles(anyio_backend):
    """A profiler's timer sends such a flood while a handler blocks the event loop."""

    class Status:
        def started(self, _):
            for _ in range(FLOOD):
                signal.raise_signal(signal.SIGUSR1)
            signal.raise_signal(signal.SIGTERM)

    async def main():
        async with Server([]) as server:
            with anyio.move_on_after(HANG) as scope:
                await server.serve("127.0.0.1:0", signals=[signal.SIGTERM], task_status=Status())
        return scope.cancelled_caught

    before = signal.signal(signal.SIGUSR1, lambda *_: None)
    try:
        timed_out = anyio.run(main, backend=anyio_backend)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert not timed_out


@pytest.mark.slow
@pytest.mark.parametrize("first", ["server", "second"])
def test_one_signal_stops_two_servers_in_the_same_process(program, first):
    process, _ = program(
        "from functools import partial\n"
        "        async with Server([Slow()]) as second:\n"
        "            tasks.start_soon(partial(second.serve, '127.0.0.1:0', signals=[signal.SIGINT]))\n"
        f"            while {first == 'second'} and signal.getsignal(signal.SIGINT) is before[0]:\n"
        "                await anyio.sleep(0.001)\n"
        "            await server.serve('127.0.0.1:0')\n"
        "            await second.wait_closed()"
    )
    process.send_signal(signal.SIGINT)
    assert ended(process) == (0, ["restored", "end"], "")


@pytest.mark.slow
def test_serve_keeps_the_programs_own_sigint_handler(program):
    process, _ = program(
        "signal.signal(signal.SIGINT, lambda *_: os.write(1, b'mine\\n'))\n        await server.serve('127.0.0.1:0')"
    )
    process.send_signal(signal.SIGINT)
    line = process.stdout.readline()
    assert line == "mine\n", process.stderr.read()
    assert process.poll() is None


@pytest.mark.release
def test_stop_on_signals_beside_serve_exits_cleanly(program):
    process, _ = program(
        "tasks.start_soon(stop_on_signals, server)\n"
        "        await server.serve('127.0.0.1:0')\n"
        "        tasks.cancel_scope.cancel()"
    )
    process.send_signal(signal.SIGINT)
    status, output, errors = ended(process)
    assert (status, output[-1], errors) == (0, "end", "")


@pytest.mark.release
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_signal_drains_a_server_with_an_endless_job_and_the_program_exits(program, anyio_backend, number):
    process, target = program("await server.serve('127.0.0.1:0', background=[anyio.sleep_forever])", NATIVE)
    assert anyio.run(call_across, number, process, target, backend=anyio_backend) == [b"0.2"]
    assert ended(process) == (0, ["restored", "end"], "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("work", "name"),
    [
        ("tasks.start_soon(anyio.sleep_forever)", "sleep_forever"),
        ("import threading; threading.Thread(target=threading.Event().wait, name='feed').start()", "thread feed"),
    ],
    ids=["task", "thread"],
)
def test_process_that_outlives_its_server_logs_the_cause_and_ends_on_the_next_signal(program, work, name):
    process, _ = program(f"{work}; {SERVE}", f"sys.modules['{SignalWatch.__module__}']._EXIT_TIME = 0.2\n{RUN}")
    process.terminate()
    line = process.stderr.readline()
    assert name in line
    assert "TaskOwner" not in line
    process.terminate()
    assert ended(process)[0] == -signal.SIGTERM
