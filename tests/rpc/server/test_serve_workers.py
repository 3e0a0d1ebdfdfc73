"""``serve_workers`` with real processes: restarts, rolling replacement and shutdown."""

import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import AsyncExitStack, contextmanager
from functools import partial
from pathlib import Path

import anyio
import pytest

from orbit_net._rpc.server.supervisor import Restarts
from orbit_net._rpc.transport.sockets.address import TcpAddress, UnixAddress
from orbit_net._rpc.transport.sockets.shared_address import SharedAddress
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.server import Server, serve_workers
from orbit_net.status import Status
from support import worker_program
from support.echo import EchoStub, RawCodec
from support.timeouts import HANG
from support.workers import all_of, ask, ended, unary_calls, until_nobody_listens

FAR = 3_600


@contextmanager
def program(backend, *, broken="nowhere", address="127.0.0.1:0"):
    """Start the program; give its process and its target."""
    tests = Path(worker_program.__file__).parents[1]
    path = os.pathsep.join([str(tests), os.environ.get("PYTHONPATH", "")])
    process = subprocess.Popen(
        [sys.executable, worker_program.__file__, backend, address],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": path, "BROKEN": str(broken)},
    )
    try:
        yield process, process.stdout.readline().strip()
    finally:
        process.kill()  # the workers see that, and end
        process.communicate()


@pytest.mark.release
def test_worker_keeps_serving_after_terminating_a_child(anyio_backend):
    with program(anyio_backend) as (_, target):

        async def main():
            assert await ask(target, "fork") in await all_of(target)

        anyio.run(main, backend=anyio_backend)


@pytest.mark.release
def test_killed_worker_process_is_replaced_while_others_serve(anyio_backend):
    with program(anyio_backend) as (process, target):

        async def main():
            before = await all_of(target)
            victim = min(before)
            os.kill(victim, signal.SIGKILL)
            after = await all_of(target, without={victim})
            assert len(after & before) == 1
            process.send_signal(signal.SIGTERM)

        anyio.run(main, backend=anyio_backend)
        status, output, log = ended(process)
        assert (status, output) == (0, "end")
        assert "SIGKILL; restarting" in log


@pytest.mark.release
def test_sigterm_lets_open_calls_finish_in_all_workers(anyio_backend):
    with program(anyio_backend) as (process, target):

        async def main():
            async with AsyncExitStack() as stack:
                calls = []
                for _ in range(7):
                    channel = await stack.enter_async_context(Channel(target, codec=RawCodec()))
                    call = await stack.enter_async_context(EchoStub(channel).chat(timeout=HANG))
                    await call.send_message(b"begun")
                    assert await call.recv_message() == b"begun"
                    calls.append(call)
                async with unary_calls(target, 7):
                    process.send_signal(signal.SIGTERM)
                    await until_nobody_listens(target)
                for call in calls:
                    await call.send_message(b"last", end=True)
                    assert [answer async for answer in call] == [b"last"]
            with pytest.raises(RpcError) as caught:
                await ask(target)
            assert caught.value.status is Status.UNAVAILABLE

        anyio.run(main, backend=anyio_backend)
        assert ended(process)[:2] == (0, "end")


@pytest.mark.stress
def test_second_signal_stops_workers_without_waiting_for_calls(anyio_backend):
    with program(anyio_backend) as (process, target):

        async def main():
            async with Channel(target, codec=RawCodec()) as channel, anyio.create_task_group() as tasks:
                stub, errors = EchoStub(channel), []
                await stub.unary(b"0", timeout=HANG)

                async def call():
                    with pytest.raises(RpcError) as caught:
                        await stub.unary(str(FAR).encode(), timeout=HANG)
                    errors.append(caught.value.status)

                tasks.start_soon(call)
                await stub.unary(b"0", timeout=HANG)  # behind the other one
                process.send_signal(signal.SIGINT)
                assert await anyio.to_thread.run_sync(_until_drains, process)
                process.send_signal(signal.SIGINT)
            assert errors == [Status.UNAVAILABLE]

        anyio.run(main, backend=anyio_backend)
        assert ended(process)[:2] == (0, "end")


def _until_drains(process):
    return next((True for line in process.stderr if "workers for up to 30 s" in line), False)


@pytest.mark.release
def test_sighup_replaces_all_workers_without_losing_a_call(anyio_backend):
    with program(anyio_backend) as (process, target):

        async def main():
            before, calls = await all_of(target), 0

            async def go_on():
                nonlocal calls
                async with Channel(target, codec=RawCodec()) as channel:
                    while True:
                        await EchoStub(channel).unary(b"0.001", timeout=HANG)
                        calls += 1

            async with anyio.create_task_group() as tasks:
                for _ in range(4):
                    tasks.start_soon(go_on)
                process.send_signal(signal.SIGHUP)
                await all_of(target, without=before)
                seen = calls
                with anyio.fail_after(HANG):
                    while calls < seen + 20:
                        await anyio.sleep(0.01)
                tasks.cancel_scope.cancel()
            process.send_signal(signal.SIGTERM)

        anyio.run(main, backend=anyio_backend)
        assert ended(process)[:2] == (0, "end")


@pytest.mark.stress
def test_old_workers_keep_serving_if_a_replacement_fails_to_start(anyio_backend, socket_folder):
    """A renewal that would end badly ends at its first process: the others go on. So do they at a Unix socket."""
    broken, address = socket_folder / "broken", f"unix:{socket_folder}/s"
    with program(anyio_backend, broken=broken, address=address) as (process, target):

        async def main():
            assert target == address
            before = await ask(target)
            broken.touch()
            process.send_signal(signal.SIGHUP)
            assert await anyio.to_thread.run_sync(_until_refused, process)
            assert os.getpgid(before)
            assert await ask(target)

        anyio.run(main, backend=anyio_backend)
        process.send_signal(signal.SIGTERM)
        assert ended(process)[:2] == (0, "end")
        assert not (socket_folder / "s").exists()


def _until_refused(process):
    said = "status 1 (RuntimeError: no database); keeping the current workers"
    return next((True for line in process.stderr if said in line), False)


@pytest.mark.stress
def test_supervisor_exits_with_the_cause_when_workers_crash_loop(tmp_path):
    with program("asyncio", broken=tmp_path) as (process, target):
        assert target == ""
        status, _, log = ended(process)
        assert status == 1
        assert re.search(r"status 1 .*RuntimeError: no database.* 2 before", log)


@pytest.mark.stress
def test_workers_do_not_outlive_their_supervisor():
    """When it is killed they finish their calls and end."""
    with program("asyncio") as (process, target):

        async def main():
            workers = await all_of(target)
            process.kill()
            with anyio.fail_after(HANG):
                while any(Path(f"/proc/{worker}/cmdline").exists() for worker in workers):
                    await anyio.sleep(0.05)

        anyio.run(main)


@pytest.mark.anyio
@pytest.mark.stress
async def test_cancelling_serve_workers_leaves_no_process():
    async with anyio.create_task_group() as tasks:
        serve = partial(serve_workers, worker_program.make_server, "127.0.0.1:0", workers=1)
        [target] = await tasks.start(serve)
        worker = await ask(target)
        tasks.cancel_scope.cancel()
    with pytest.raises(ProcessLookupError):
        os.kill(worker, 0)


@pytest.mark.anyio
@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: other systems give no timeout to an accept")
@pytest.mark.parametrize("path", ["", "s"])
async def test_shared_listener_accept_never_blocks(socket_folder, path):
    """Though a process that was given the socket has made it blocking, for all of them."""
    address = UnixAddress(f"{socket_folder}/{path}") if path else TcpAddress("127.0.0.1", 0)
    shared = await SharedAddress.open(address, processes=2, backlog=1)
    for sockets in shared.processes:
        [raw] = sockets.own
        os.set_blocking(raw.fileno(), True)
        with pytest.raises(BlockingIOError):
            raw.accept()
    await shared.aclose()


def test_worker_restart_backs_off_after_short_runs_and_finally_stops():
    restarts = Restarts()
    assert [restarts.next(1.0) for _ in range(3)] == [0.0, 0.5, 1.0]
    assert restarts.next(60.0) == 0.0
    assert [restarts.next(0.1) for _ in range(5)] == [0.5, 1.0, 2.0, 4.0, None]


@pytest.mark.posix("serve_workers")
@pytest.mark.anyio
async def test_serve_workers_rejects_bad_factory_count_and_used_address():
    with pytest.raises(ConfigurationError, match="other processes can import"):
        await serve_workers(lambda: Server([]), "127.0.0.1:0")
    with pytest.raises(ConfigurationError, match="workers is 0"):
        await serve_workers(worker_program.make_server, "127.0.0.1:0", workers=0)
    async with Server([]) as server:
        [target] = await server.listen("127.0.0.1:0")
        with pytest.raises(ConfigurationError, match="in use"):
            await serve_workers(worker_program.make_server, target, workers=1)


@pytest.mark.posix("serve_workers")
def test_serve_workers_requires_the_main_thread(anyio_backend):
    """Signals do not reach it there."""
    caught = []

    def run():
        with pytest.raises(ConfigurationError, match="main thread") as error:
            anyio.run(serve_workers, worker_program.make_server, "127.0.0.1:0", backend=anyio_backend)
        caught.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    thread.join(HANG)
    assert caught
