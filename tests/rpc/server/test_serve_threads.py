"""``serve_workers(threads=True)``: an event loop per thread on one address."""

import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import asynccontextmanager, closing, contextmanager
from contextvars import ContextVar
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import anyio
import pytest

from orbit_net._rpc.server import supervisor
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import Server, serve_workers
from orbit_net.status import Status
from support.echo import EchoStub, RawCodec, running
from support.settle import until
from support.thread_program import Threaded, new_server
from support.timeouts import HANG
from support.workers import all_of, ask, ended, unary_calls, until_nobody_listens

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.posix("serve_workers")]

TESTS = Path(__file__).parents[2]


def server_threads():
    return [thread for thread in threading.enumerate() if thread.name.startswith("orbit_net-server-")]


@asynccontextmanager
async def serving(factory=new_server, address="127.0.0.1:0", workers=2, **options):
    async with anyio.create_task_group() as tasks:
        [target] = await tasks.start(partial(serve_workers, factory, address, workers=workers, threads=True, **options))
        yield target
        tasks.cancel_scope.cancel()


@contextmanager
def started(*arguments):
    path = os.pathsep.join([str(TESTS), os.environ.get("PYTHONPATH", "")])
    process = subprocess.Popen(
        [sys.executable, *arguments],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": path},
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@contextmanager
def program(backend, grace=HANG):
    with started("-m", "support.thread_program", backend, f"{grace:g}") as process:
        yield process, process.stdout.readline().strip()


@pytest.fixture(autouse=True)
def no_restart_delay(monkeypatch):
    monkeypatch.setattr(supervisor, "_RESTART_DELAYS", (0.0, 0.0))


async def test_each_thread_calls_the_factory_in_turn_and_cancellation_ends_them_all():
    events, variable = [], ContextVar("variable", default="empty")

    @asynccontextmanager
    async def factory():
        events.append(("start", variable.get(), anyio.get_cancelled_exc_class()))
        async with new_server() as server:
            await anyio.wait_all_tasks_blocked()
            events.append("ready")
            yield server
        events.append("end")

    variable.set("the caller's")
    async with serving(factory) as target:
        assert await all_of(target) == {thread.native_id for thread in server_threads()}
    assert events == [("start", "empty", anyio.get_cancelled_exc_class()), "ready"] * 2 + ["end"] * 2
    assert server_threads() == []
    await until_nobody_listens(target)


async def test_threads_serve_a_unix_socket_and_remove_its_file(socket_folder):
    async with serving(address=f"unix:{socket_folder}/s") as target:
        assert await ask(target) in {thread.native_id for thread in server_threads()}
    assert not (socket_folder / "s").exists()


@pytest.mark.release
async def test_sigterm_lets_the_calls_of_all_threads_finish(anyio_backend):
    with program(anyio_backend) as (process, target):
        async with unary_calls(target, 12):
            process.send_signal(signal.SIGTERM)
            await until_nobody_listens(target)
        assert ended(process)[:2] == (0, "end")


@pytest.mark.release
async def test_second_signal_stops_the_threads_without_waiting_for_calls(anyio_backend):
    with program(anyio_backend) as (process, target):
        async with Channel(target, codec=RawCodec()) as channel, EchoStub(channel).chat(timeout=HANG) as call:
            await call.send_message(b"open")
            assert await call.recv_message() == b"open"
            process.send_signal(signal.SIGINT)
            await until_nobody_listens(target)
            process.send_signal(signal.SIGINT)
            with pytest.raises(RpcError) as caught:
                await call.recv_message()
        assert caught.value.status is Status.UNAVAILABLE
        assert ended(process)[:2] == (0, "end")


@pytest.mark.release
async def test_sighup_replaces_the_threads_without_failing_a_call(anyio_backend):
    with program(anyio_backend) as (process, target):
        answers, before = [], set()

        async def call_until_replaced():
            while len(set(answers) - before) < 2:
                answers.append(await ask(target))

        with anyio.fail_after(HANG):
            await call_until_replaced()
            before.update(answers)
            process.send_signal(signal.SIGHUP)
            async with anyio.create_task_group() as tasks:
                for _ in range(8):
                    tasks.start_soon(call_until_replaced)
        process.send_signal(signal.SIGTERM)
        assert ended(process)[:2] == (0, "end")


@pytest.mark.release
async def test_blocked_thread_keeps_neither_new_clients_waiting_nor_the_process_running(anyio_backend):
    with program(anyio_backend, grace=0) as (process, target):
        async with Channel(target, codec=RawCodec()) as channel, anyio.create_task_group() as tasks:
            tasks.start_soon(EchoStub(channel).unary, b"block")
            assert await anyio.to_thread.run_sync(process.stdout.readline) == "block\n"
            assert len({await ask(target) for _ in range(8)}) == 1
            tasks.cancel_scope.cancel()
        process.send_signal(signal.SIGTERM)
        status, output, log = ended(process)
        assert (status, output) == (0, "end")
        assert "is abandoned" in log


async def test_rolling_restart_abandons_a_thread_whose_cleanup_blocks(monkeypatch, caplog):
    monkeypatch.setattr(supervisor, "_EXIT_TIMEOUT", 0.1)
    unblock, made = threading.Event(), []

    @asynccontextmanager
    async def factory():
        made.append(threading.get_native_id())
        async with new_server() as server:
            yield server
        if threading.get_native_id() == made[0]:
            unblock.wait(HANG)

    async with serving(factory, grace=0) as target:
        signal.raise_signal(signal.SIGHUP)
        await until(lambda: len(made) == 4)
        assert f"(thread {made[0]}) did not stop" in caplog.text
        # Without a grace period, the second old worker would abort a call that it has accepted.
        await until(lambda: made[1] not in {thread.native_id for thread in server_threads()})
        assert await all_of(target, without=set(made[:2])) == set(made[2:])
    unblock.set()
    await until(lambda: not server_threads())


async def test_second_sighup_gives_up_on_a_replacement_that_does_not_start(monkeypatch, caplog):
    monkeypatch.setattr(supervisor, "_SLOW_START", 0.01)
    made = []

    @asynccontextmanager
    async def factory():
        made.append(threading.get_native_id())
        if len(made) == 2:
            await anyio.sleep_forever()
        async with new_server() as server:
            yield server

    async with serving(factory, workers=1, grace=0) as target:
        signal.raise_signal(signal.SIGHUP)
        await until(lambda: len(made) == 2 and "is still starting" in caplog.text)
        signal.raise_signal(signal.SIGHUP)
        await until(lambda: len(made) == 3 and [one.native_id for one in server_threads()] == made[2:])
        assert int(await ask(target)) == made[2]
    assert "rolling restart aborted" in caplog.text


@pytest.mark.parametrize("threads", [False, True])
@pytest.mark.parametrize("factory", [new_server(), anyio.sleep_forever], ids=["server", "async"])
async def test_what_cannot_be_a_factory_is_rejected_at_once(factory, threads):
    with pytest.raises(ConfigurationError, match="a plain function that returns a new Server"):
        await serve_workers(factory, "127.0.0.1:0", threads=threads)


async def test_crashed_thread_is_logged_and_replaced(caplog):
    class Crashing(Threaded):
        async def unary(self, request):
            return sys.exit(3) if request == b"exit" else await super().unary(request)

    async with serving(lambda: Server([Crashing()], codec=RawCodec())) as target:
        before = await all_of(target)
        with pytest.raises(RpcError):
            await ask(target, "exit")
        await until(lambda: "SystemExit: 3); restarting" in caplog.text)
        assert len(await all_of(target) & before) == 1


async def test_factory_that_keeps_failing_raises_its_error():
    def factory():
        raise RuntimeError("no database")

    with pytest.raises(ConfigurationError, match=r"threads keep failing.*RuntimeError: no database"):
        await serve_workers(factory, "127.0.0.1:0", workers=2, threads=True)
    assert server_threads() == []


async def test_factory_that_returns_the_same_server_again_is_rejected():
    server = new_server()
    with pytest.raises(ConfigurationError, match=r"worker 2 .*a server can be entered once"):
        await serve_workers(lambda: server, "127.0.0.1:0", workers=2, threads=True)
    assert server_threads() == []


async def test_channel_of_another_thread_is_rejected():
    async with running() as (_, _, stub):
        assert await stub.unary(b"here") == b"here"

        @asynccontextmanager
        async def factory():
            await stub.unary(b"there", timeout=HANG)
            yield

        with pytest.raises(ConfigurationError, match="belongs to the event loop that it was opened in"):
            await serve_workers(factory, "127.0.0.1:0", workers=1, threads=True)


@pytest.mark.once
async def test_one_scrape_counts_the_calls_of_all_threads():
    from orbit_net.telemetry.prometheus import metrics_server

    def scrape(address):
        with closing(HTTPConnection(address, timeout=HANG)) as scraper:
            scraper.request("GET", "/metrics")
            return scraper.getresponse().read().decode()

    async with metrics_server("127.0.0.1:0") as page, serving() as target:
        answers = []
        while len(set(answers)) < 2:
            answers.append(await ask(target))
        text = await anyio.to_thread.run_sync(scrape, *page.addresses)
    assert re.findall(r"^grpc_server_call_started_total\S* (.*)", text, re.MULTILINE) == [f"{len(answers)}.0"]


@pytest.mark.once
async def test_worker_metrics_is_rejected_in_a_thread(tmp_path):
    from orbit_net.telemetry.prometheus import worker_metrics

    with pytest.raises(ConfigurationError, match="enter only metrics_server"):
        await serve_workers(partial(worker_metrics, tmp_path), "127.0.0.1:0", workers=1, threads=True)


async def test_sigterm_cancels_a_factory_that_waits(caplog):
    events = []

    @asynccontextmanager
    async def factory():
        try:
            events.append("waiting")
            yield await anyio.sleep_forever()
        finally:
            events.append("cancelled")

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(serve_workers, factory, "127.0.0.1:0", workers=2, threads=True, grace=2 * HANG))
        await until(lambda: events)
        signal.raise_signal(signal.SIGTERM)
    assert (events, server_threads()) == (["waiting", "cancelled"], [])
    assert "abandoned" not in caplog.text


@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: only Linux shuts down a listening socket")
async def test_sigterm_abandons_a_factory_that_blocks_and_frees_the_port(monkeypatch, caplog, free_tcp_port):
    monkeypatch.setattr(supervisor, "_EXIT_TIMEOUT", 0.05)
    blocked, unblock, address = threading.Event(), threading.Event(), f"127.0.0.1:{free_tcp_port}"

    def factory():
        blocked.set()
        unblock.wait(2 * HANG)
        return new_server()

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(partial(serve_workers, factory, address, workers=2, threads=True, grace=2 * HANG))
        await until(blocked.is_set)
        signal.raise_signal(signal.SIGTERM)
    assert "is abandoned" in caplog.text
    async with new_server() as server:
        assert await server.listen(address) == [address]
    unblock.set()
    await until(lambda: not server_threads())


async def test_thread_that_cannot_start_is_reported(monkeypatch):
    class Unstartable(threading.Thread):
        def start(self):
            raise RuntimeError("can't start new thread")

    monkeypatch.setattr("orbit_net._rpc.server.worker.Thread", Unstartable)
    with pytest.raises(ConfigurationError, match=r"did not start \(can't start new thread\)"):
        await serve_workers(new_server, "127.0.0.1:0", workers=2, threads=True)


@pytest.mark.parametrize("workers", [1, 2])
async def test_several_threads_warn_exactly_if_there_is_a_gil(caplog, workers):
    async with serving(workers=workers):
        has_gil = getattr(sys, "_is_gil_enabled", lambda: True)()
        assert caplog.text.count("will not scale") == (has_gil and workers > 1)


async def test_gil_that_a_factory_turns_on_is_reported(monkeypatch, caplog):
    imported = []
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: len(imported) == 2, raising=False)
    async with serving(lambda: imported.append("an extension") or new_server()):
        assert "will not scale" in caplog.text


async def test_number_for_threads_is_rejected():
    with pytest.raises(ConfigurationError, match="threads is 4"):
        await serve_workers(new_server, "127.0.0.1:0", threads=4)


@pytest.mark.release
async def test_serve_command_runs_its_workers_as_threads(anyio_backend):
    options = ["--workers=2", "--threads", "--listen=127.0.0.1:0", f"--loop={anyio_backend}"]
    with started("-m", "orbit_net.cli", "serve", "support.thread_program:new_server", *options) as process:
        target = next(line for line in process.stderr if "serving on" in line).split()[-1]
        threads = await all_of(target)
        assert sys.platform != "linux" or all(os.path.exists(f"/proc/{process.pid}/task/{one}") for one in threads)
        process.send_signal(signal.SIGTERM)
        assert ended(process)[0] == 0
