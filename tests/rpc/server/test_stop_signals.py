"""SIGTERM during a start-up or a slow stop, in real processes, and as PID 1 of a new PID namespace."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from importlib.util import find_spec
from pathlib import Path

import pytest

from support.programs import output_of
from support.timeouts import HANG

pytestmark = [pytest.mark.slow, pytest.mark.once, pytest.mark.posix("SIGTERM")]

FORCED = 128 + signal.SIGTERM
APPLICATION = """
import logging, os, signal, sqlite3, time
import anyio

def say(text):
    os.write(1, f"<{{text}}>\\n".encode())

def block_in_c():
    connection = sqlite3.connect("locked", timeout=600)
    connection.execute("begin exclusive")
    sqlite3.connect("locked", timeout=600).execute("begin exclusive")

{importing}

async def lifespan():
    try:
        say("starting")
        {start}
        yield []
    finally:
        say("cleaning")
        {cleanup}
        await anyio.sleep(0.01)
        say("cleaned")
"""
MODES = {"node": ["--config", "a.toml"], "server": [], "workers": ["--workers", "2"]}
FOREVER = "await anyio.sleep_forever()"
SIGNAL = "signal.raise_signal(signal.SIGTERM)"


def as_in_a_terminal():
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # a background job would pass on SIG_IGN


class Program:
    def __init__(self, arguments, folder, *, as_pid_1):
        self.as_pid_1 = as_pid_1
        self.output = ""
        command = [*(container() if as_pid_1 else []), sys.executable, *arguments]
        self.process = subprocess.Popen(
            command,
            cwd=folder,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            preexec_fn=as_in_a_terminal,
        )

    def wait_for(self, text, count=1):
        while self.output.count(text) < count:
            line = self.process.stdout.readline()
            assert line, self.output
            self.output += line

    def terminate(self, number=signal.SIGTERM):
        pid = self.process.pid
        targets = Path(f"/proc/{pid}/task/{pid}/children").read_text().split() if self.as_pid_1 else [pid]
        for target in targets:
            with suppress(ProcessLookupError):
                os.kill(int(target), number)

    def terminate_again(self, number=signal.SIGTERM):
        with pytest.raises(subprocess.TimeoutExpired):  # long enough that the signal is no duplicate
            self.process.wait(2)
        self.terminate(number)

    def status(self):
        self.process.wait(HANG)
        self.output += self.process.stdout.read()
        assert "Traceback" not in self.output, self.output
        return self.process.returncode


def container():
    command = ["unshare", *(["--map-root-user"] if os.getuid() else []), "--pid", "--fork", "--kill-child"]
    if not shutil.which("unshare") or subprocess.run([*command, "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs PID namespaces")
    return command


@pytest.fixture
def run(tmp_path):
    programs = []

    def start(*arguments, as_pid_1=False):
        programs.append(Program(arguments, tmp_path, as_pid_1=as_pid_1))
        return programs[-1]

    yield start
    for program in programs:
        with program.process:
            program.process.kill()


@pytest.fixture
def serve(run, tmp_path, anyio_backend):
    def start(mode, *, importing="", start="", cleanup="", as_pid_1=False):
        (tmp_path / "app.py").write_text(APPLICATION.format(importing=importing, start=start, cleanup=cleanup))
        (tmp_path / "a.toml").write_text('[node]\nname = "a"\n')
        options = ["--listen", "127.0.0.1:0", "--loop", anyio_backend, *MODES[mode]]
        return run("-m", "orbit_net.cli", "serve", "app:lifespan", *options, as_pid_1=as_pid_1)

    return start


@pytest.mark.release
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize(("start", "as_pid_1"), [(FOREVER, True), ("time.sleep(600)", False)])
def test_sigterm_during_start_up_runs_the_cleanup(serve, mode, start, as_pid_1):
    count = 2 if mode == "workers" else 1
    program = serve(mode, start=start, as_pid_1=as_pid_1)
    program.wait_for("<starting>", count)
    program.terminate()
    assert program.status() == 0
    assert program.output.count("<cleaned>") == count


@pytest.mark.release
@pytest.mark.parametrize("mode", ["node", "server"])
def test_sigterm_just_before_the_yield_and_its_duplicate_run_the_cleanup(serve, mode):
    program = serve(mode, start=f"{SIGNAL}; {SIGNAL}")
    assert program.status() == 0
    assert "<cleaned>" in program.output


@pytest.mark.release
@pytest.mark.parametrize("body", [FOREVER, "pass"])
def test_sigterm_stops_a_start_up_inside_a_task_group(serve, body):
    start = f"async with anyio.create_task_group() as tasks: tasks.start_soon(anyio.sleep, 600); {SIGNAL}; {body}"
    program = serve("server", start=start)
    assert program.status() == 0
    assert "<cleaned>" in program.output


@pytest.mark.release
@pytest.mark.parametrize(("mode", "count"), [("server", 1), ("workers", 2)])
def test_sigterm_ends_a_start_up_that_is_blocked_in_c(serve, mode, count):
    shorter = (
        "from functools import partial\n"
        "from orbit_net._rpc.server import supervisor\n"
        "from orbit_net._tools.cli.node import program, startup\n"
        "supervisor._EXIT_TIMEOUT = startup.STOP_TIMEOUT = 1\n"
        "program.serve_workers = partial(program.serve_workers, grace=1)"
    )
    program = serve(mode, importing=shorter, start="block_in_c()")
    program.wait_for("<starting>", count)
    program.terminate_again()
    assert program.status() == (0 if mode == "workers" else FORCED)


@pytest.mark.release
def test_sigterm_ends_pid_1_while_it_imports_the_application(serve):
    program = serve("node", importing="say('importing')\nwhile True: time.sleep(0.1)", as_pid_1=True)
    program.wait_for("<importing>")
    program.terminate()
    assert program.status() == FORCED


@pytest.mark.release
def test_second_sigterm_ends_a_slow_cleanup_of_pid_1_that_was_starting(serve):
    program = serve("server", start=FOREVER, cleanup=FOREVER, as_pid_1=True)
    program.wait_for("<starting>")
    program.terminate()
    program.wait_for("<cleaning>")
    program.terminate_again()
    assert program.status() == FORCED
    assert "has not stopped" not in program.output


@pytest.mark.release
@pytest.mark.parametrize(("mode", "line"), [("node", "is ready"), ("server", "serving on")])
def test_cleanup_of_pid_1_can_signal_its_own_process_group(serve, mode, line):
    setup = "os.setsid(); from orbit_net._base import termination; termination._DUPLICATE_WINDOW = 0"
    program = serve(mode, importing=setup, cleanup="os.killpg(0, signal.SIGTERM)", as_pid_1=True)
    program.wait_for(line)
    program.terminate()
    assert program.status() == 0
    assert "<cleaned>" in program.output


@pytest.mark.release
@pytest.mark.parametrize(
    ("step", "first", "second"), [("start", "<blocking>", "<blocking>"), ("cleanup", "serving on", "<blocking>")]
)
def test_second_ctrl_c_ends_a_lifespan_that_waits_for_a_thread(serve, step, first, second):
    wait = "await anyio.to_thread.run_sync(lambda: say('blocking') or time.sleep(600))"
    program = serve("server", **{step: wait})
    program.wait_for(first)
    program.terminate(signal.SIGINT)
    program.wait_for(second)
    program.terminate_again(signal.SIGINT)
    assert program.process.wait(HANG) in (128 + signal.SIGINT, -signal.SIGINT)


@pytest.mark.parametrize("handler", ["lambda *_: interrupted()", "signal.default_int_handler"])
def test_two_ctrl_c_do_not_end_a_lifespan_that_handles_them(serve, handler):
    importing = """
from orbit_net._base import termination
from orbit_net._tools.cli.node import startup
termination._DUPLICATE_WINDOW = startup._INTERRUPT_TIMEOUT = 0

def interrupted():
    raise KeyboardInterrupt

def prompt():
    try:
        say("prompt")
        while True:
            time.sleep(0.01)
    except KeyboardInterrupt:
        pass
"""
    start = f"signal.signal(signal.SIGINT, {handler}); prompt(); prompt(); prompt()"
    program = serve("server", importing=importing, start=start)
    for count in (1, 2):
        program.wait_for("<prompt>", count)
        program.terminate(signal.SIGINT)
    program.wait_for("<prompt>", 3)
    program.terminate_again(signal.SIGINT)
    program.wait_for("serving on")


@pytest.mark.release
def test_handler_that_the_lifespan_installs_is_kept(serve):
    program = serve("server", start="signal.signal(signal.SIGTERM, lambda *_: say('mine'))")
    program.wait_for("serving on")
    program.terminate()
    program.wait_for("<mine>")


@pytest.mark.release
@pytest.mark.parametrize("as_pid_1", [False, True])
def test_lifespan_finds_the_default_action(serve, as_pid_1):
    """Libraries decide by it whether to install a handler, and whether that one ends the process."""
    found = "signal.getsignal(signal.SIGTERM) is signal.signal(signal.SIGTERM, print) is signal.SIG_DFL"
    program = serve("server", start=f"assert {found}", as_pid_1=as_pid_1)
    program.wait_for("serving on")


SHORT_TIMEOUT = "from orbit_net._tools.cli.node import startup; startup.STOP_TIMEOUT = {}"
HEALTHY = {
    "handles one SIGTERM itself": {
        "importing": SHORT_TIMEOUT.format(0),
        "start": f"signal.signal(signal.SIGTERM, lambda n, _: signal.signal(n, signal.SIG_DFL)); {SIGNAL}; "
        "time.sleep(1)",
    },
    "shares the wakeup fd with a terminated child": {
        "importing": SHORT_TIMEOUT.format(3),
        "start": "shared = signal.set_wakeup_fd(-1); signal.set_wakeup_fd(shared); "
        "os.write(shared, bytes([signal.SIGTERM])); await anyio.sleep(4)",
    },
    "gevent": {"importing": "from gevent import monkey; monkey.patch_all(aggressive=False, ssl=False)"},
    "eventlet": {"importing": "import eventlet; eventlet.monkey_patch()"},
    "restores the wakeup fd": {
        "start": "_, mine = os.pipe(); os.set_blocking(mine, False); saved = signal.set_wakeup_fd(mine)",
        "cleanup": "signal.set_wakeup_fd(saved)",
    },
    "forks under its own handler": {
        "importing": "def child(): os._exit(signal.set_wakeup_fd(-1) != -1)",
        "start": "saved = signal.signal(signal.SIGTERM, signal.SIG_IGN); "
        "assert os.waitpid(os.fork() or child(), 0)[1] == 0; signal.signal(signal.SIGTERM, saved)",
    },
    "blocks SIGTERM": {
        "start": "stop = [signal.SIGTERM]; signal.pthread_sigmask(signal.SIG_BLOCK, stop); "
        "os.kill(os.getpid(), *stop); signal.sigwait(stop); signal.pthread_sigmask(signal.SIG_UNBLOCK, stop)"
    },
}


@pytest.mark.release
@pytest.mark.parametrize("anyio_backend", ["asyncio"])  # gevent does not support trio, and the others use no loop
@pytest.mark.parametrize("name", HEALTHY)
def test_application_that_changes_the_process_serves_and_stops(serve, name):
    program = serve("server", **HEALTHY[name])
    program.wait_for("serving on")
    program.terminate()
    assert program.status() == 0
    assert "<cleaned>" in program.output


STOP_ON_SIGNALS = """
import signal, sys, time
import anyio
from orbit_net.server import stop_on_signals

class Server:
    async def drain(self, grace):
        self.closed = anyio.Event()
        print("draining", flush=True)
        {drain}

    def close(self):
        print("closed")
        self.closed.set()

async def main():
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(stop_on_signals, Server())
        await anyio.wait_all_tasks_blocked()
        signal.raise_signal(signal.SIGTERM)
        signal.raise_signal(signal.SIGTERM)

anyio.run(main, backend=sys.argv[1])
"""


@pytest.mark.release
@pytest.mark.parametrize(("drain", "status"), [("await self.closed.wait()", 0), ("time.sleep(600)", FORCED)])
def test_second_signal_ends_a_slow_or_blocked_drain(run, anyio_backend, drain, status):
    program = run("-c", STOP_ON_SIGNALS.format(drain=drain), anyio_backend)
    program.wait_for("draining")
    program.terminate_again()
    assert program.status() == status


@pytest.mark.release
def test_duplicate_of_a_signal_does_not_end_a_blocked_drain(anyio_backend):
    drain = "time.sleep(2.5); await anyio.wait_all_tasks_blocked()"
    assert output_of(STOP_ON_SIGNALS.format(drain=drain), anyio_backend) == ["draining"]


IN_SUBINTERPRETER = """
import signal
import anyio
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server

async def main(signals):
    async with Server([]) as server:
        await server.serve("127.0.0.1:0", signals=signals, background=[server.drain])
    print("served", flush=True)

anyio.run(main, None)
try:
    anyio.run(main, [signal.SIGTERM])
except ConfigurationError:
    print("rejected", flush=True)
"""


@pytest.mark.cpython
def test_serve_in_a_subinterpreter_watches_no_signals():
    if find_spec("_interpreters"):
        create = "import _interpreters as module; one = module.create('legacy')"
    else:
        create = "import _xxsubinterpreters as module; one = module.create(isolated=False)"
    program = f"{create}; module.run_string(one, {IN_SUBINTERPRETER!r}); module.destroy(one)"
    assert output_of(program) == ["served", "rejected"]
