"""Async calls while ``asyncio.run`` cancels the remaining tasks, and while the interpreter exits."""

import asyncio
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from orbit_net import grpcio as grpc
from orbit_net._rpc.transport.sockets.socket import lookup
from orbit_net._rpc.transport.timers import Timers
from orbit_net.grpcio import aio
from orbit_net.net import TcpAddress

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def port():
    methods = {
        "Echo": grpc.unary_unary_rpc_method_handler(lambda request, _: request),
        "Chat": grpc.stream_stream_rpc_method_handler(lambda requests, _: requests),
    }
    with ThreadPoolExecutor(4) as pool:
        server = grpc.server(pool, [grpc.method_handlers_generic_handler("e", methods)])
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        yield port
        server.stop(None).wait()


def at_shutdown(target, prepare, clean_up, *, first, options=()):
    """Return the result or status of ``clean_up``, in a task that is cancelled before or after all others."""

    async def work(ready):
        async with aio.insecure_channel(target, options) as channel:
            prepared = await prepare(channel)
            ready.set()
            try:
                await asyncio.Future()
            except asyncio.CancelledError:
                try:
                    return await clean_up(channel, prepared)
                except aio.AioRpcError as error:
                    return error.code()

    async def main():
        ready = asyncio.Event()
        worker = asyncio.create_task(work(ready))
        await ready.wait()
        # As asyncio.run does, whose order is arbitrary.
        for task in sorted(asyncio.all_tasks() - {asyncio.current_task()}, key=lambda one: (one is worker) != first):
            task.cancel()
        return await asyncio.wait_for(worker, 5)

    return asyncio.run(main())


def echo(channel, _=None):
    return channel.unary_unary("/e/Echo")(b"ok")


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("policy", ["pick_first", "round_robin"])
@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "dns:///localhost"])
def test_aio_call_made_during_event_loop_shutdown_gets_a_new_connection(port, host, policy, first):
    assert at_shutdown(f"{host}:{port}", echo, echo, first=first, options=[("grpc.lb_policy_name", policy)]) == b"ok"


@pytest.mark.parametrize("first", [False, True])
def test_aio_call_made_during_event_loop_shutdown_keeps_its_deadline(first):
    async def wait(channel, _):
        call = channel.unary_unary("/e/Echo")
        await call(b"", timeout=0.02, wait_for_ready=True).code()
        await call(b"", timeout=0.02, wait_for_ready=True)

    async def start(channel):
        await channel.unary_unary("/e/Echo")(b"", timeout=0.02).code()

    with socket.create_server(("127.0.0.1", 0)) as silent:
        target = f"127.0.0.1:{silent.getsockname()[1]}"
        assert at_shutdown(target, start, wait, first=first) is grpc.StatusCode.DEADLINE_EXCEEDED


@pytest.mark.parametrize("first", [False, True])
def test_aio_stream_open_at_event_loop_shutdown_fails_with_unavailable(port, first):
    async def start(channel):
        call = channel.stream_stream("/e/Chat")()
        await call.write(b"a")
        await call.read()
        return call

    status = at_shutdown(f"127.0.0.1:{port}", start, lambda _, call: call.read(), first=first)
    assert status is grpc.StatusCode.UNAVAILABLE


def test_timers_expire_after_asyncio_has_cancelled_their_task():
    async def main():
        timers, expired = Timers(), asyncio.Event()
        task = asyncio.create_task(timers.run())
        asyncio.get_running_loop().call_soon(task.cancel)
        await asyncio.wait([task])
        timers.add(timers.now() + 0.01, SimpleNamespace(expire=expired.set))
        return await asyncio.wait_for(expired.wait(), 5)

    assert asyncio.run(main())


AT_EXIT = """
import asyncio, atexit, sys
from orbit_net.client import Channel
from orbit_net.grpcio import aio
from orbit_net.grpcio._exchange import Payload
from grpclib.const import Cardinality

async def main():
    async with aio.insecure_channel(sys.argv[1]) as channel:
        print(await channel.unary_unary("/e/Echo")(b"adapter"))
    async with Channel(sys.argv[1]) as channel:
        async with channel.request("/e/Echo", Cardinality.UNARY_UNARY, Payload, Payload) as stream:
            await stream.send_message(Payload(b"native"), end=True)
            print(await stream.recv_message())

atexit.register(lambda: asyncio.run(main()))
"""


def test_host_name_is_resolved_in_an_atexit_hook(port):
    command = [sys.executable, "-c", AT_EXIT, f"localhost:{port}"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert (done.stdout.split(), done.stderr) == (["b'adapter'", "b'native'"], "")


def test_host_name_is_resolved_when_no_thread_can_start(monkeypatch):
    def refuse(self):
        raise RuntimeError("can't create new thread at interpreter shutdown")

    async def main():
        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", refuse)
            return await lookup(TcpAddress("localhost", 80))

    assert TcpAddress("127.0.0.1", 80) in asyncio.run(main())
