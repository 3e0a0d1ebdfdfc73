"""A forked child inherits no signal handler, socket, lock or count of its parent."""

import os

import pytest

from support.programs import output_of

pytestmark = [pytest.mark.release, pytest.mark.skipif(not hasattr(os, "fork"), reason="not applicable: no fork here")]

HEAD = """
import multiprocessing, os, signal, socket, sys, threading
import anyio
from orbit_net.client import Channel
from orbit_net.server import Server, stop_on_signals
from support.echo import Echo, EchoStub, RawCodec, running

signal.signal(signal.SIGINT, signal.default_int_handler)

def idle_child():
    '''Fork a child that lives until its parent ends, and wait until its fork hooks have run.'''
    ours, theirs = socket.socketpair()
    if not os.fork():
        ours.close()
        theirs.send(b"x")
        theirs.recv(1)
        os._exit(0)
    theirs.close()
    ours.recv(1)
    return ours
"""

WATCHERS = {
    "serve": "await tasks.start(partial(server.serve, '127.0.0.1:0', signals=BOTH))",
    "stop_on_signals": "tasks.start_soon(stop_on_signals, server); await anyio.wait_all_tasks_blocked()",
    "graceful_exit": "stack.enter_context(graceful_exit([server]))",
}


@pytest.mark.parametrize("watcher", WATCHERS)
def test_terminating_a_forked_child_leaves_the_parent_server_serving(watcher, anyio_backend):
    program = f"""
from contextlib import ExitStack
from functools import partial
from orbit_net.grpclib.utils import graceful_exit
BOTH = signal.SIGTERM, signal.SIGINT

def check():
    sys.exit(signal.getsignal(signal.SIGINT) is not signal.default_int_handler or signal.set_wakeup_fd(-1) != -1)

def job():
    fork = multiprocessing.get_context("fork")
    checker, victim = fork.Process(target=check), fork.Process(target=signal.pause)
    checker.start()
    victim.start()
    victim.terminate()  # possibly before the child has run at all
    checker.join()
    victim.join()
    print(checker.exitcode, victim.exitcode)

async def main():
    async with running() as (server, _, stub), anyio.create_task_group() as tasks:
        with ExitStack() as stack:
            {WATCHERS[watcher]}
            await anyio.to_thread.run_sync(job)
            print((await stub.unary(b"served")).decode(), "open" in repr(server))
        tasks.cancel_scope.cancel()

anyio.run(main, backend=sys.argv[1])
"""
    assert output_of(HEAD + program, anyio_backend) == ["0", "-15", "served", "True"]


def test_forked_child_keeps_neither_listener_nor_connection_open(anyio_backend):
    program = """
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net.net import connect

async def main():
    async with Server([]) as server:
        [target] = await server.listen("127.0.0.1:0")
        stream = await connect(parse_address(target))
        await stream.receive()
        child = idle_child()
        await stream.aclose()
        while server.connections:
            await anyio.sleep(0.01)
    async with Server([]) as successor:
        print(await successor.listen(target) == [target])
    child.close()

anyio.run(main, backend=sys.argv[1])
"""
    assert output_of(HEAD + program, anyio_backend) == ["True"]


def test_forked_child_that_closes_a_listener_leaves_the_socket_file(socket_folder):
    program = """
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net.net import listen

async def main():
    [listener], _ = await listen(parse_address("unix:" + sys.argv[1]))
    if not os.fork():
        listener.unlink()
        os._exit(0)
    print(os.wait()[1], os.path.exists(sys.argv[1]))
    await listener.aclose()

anyio.run(main)
"""
    assert output_of(HEAD + program, str(socket_folder / "s")) == ["0", "True"]


def test_forked_child_does_not_keep_a_data_directory_locked(tmp_path):
    program = """
from pathlib import Path
from orbit_net._transports.common.wal.files import LocalFiles

path = Path(sys.argv[1])
lock = LocalFiles().lock(path)
with idle_child():
    lock.release()
    print(LocalFiles().lock(path).held())
"""
    assert output_of(HEAD + program, str(tmp_path / "lock")) == ["True"]


def test_forked_child_resets_metrics_even_if_another_thread_held_the_locks():
    program = """
from orbit_net._base.observe.observation import _changing
from orbit_net.telemetry.registry import COUNTING
from orbit_net.telemetry.metrics import Metrics
from support.blocking import serving

def started():
    return sum(n for one, readings in metrics.families() if one.name.endswith("attempt.started") for _, n in readings)

def hold():
    with _changing, COUNTING:
        held.set()
        forked.wait()

held, forked = threading.Event(), threading.Event()
with Metrics() as metrics, serving() as stub:
    stub.unary(b"1")
    stub.unary(b"2")
    threading.Thread(target=hold).start()
    held.wait()
    if not os.fork():
        print(started(), stub.unary(b"child").decode(), started(), flush=True)
        os._exit(0)
    forked.set()
    os.wait()
    print(started())
"""
    assert output_of(HEAD + program) == ["0", "child", "1", "2"]
