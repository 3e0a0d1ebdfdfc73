"""Clients for the tests of ``serve_workers``, whose servers return the ID of the process or thread that responds."""

from contextlib import AsyncExitStack, asynccontextmanager

import anyio
from anyio.abc import SocketAttribute

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.echo import EchoStub, RawCodec
from support.timeouts import HANG
from support.worker_program import WORKERS


async def ask(target, wait="0"):
    """Make one call over a connection of its own; return the worker that has answered."""
    async with Channel(target, codec=RawCodec()) as channel:
        return int(await EchoStub(channel).unary(wait.encode(), timeout=HANG))


async def all_of(target, *, without=frozenset()):
    """Make calls until all workers have answered, but for those that are gone; return them."""
    found = set()
    with anyio.fail_after(HANG):
        while len(found) < WORKERS:
            found |= {await ask(target)} - without
    return found


async def until_nobody_listens(target):
    """Make calls until a connection is refused: each worker hears of a signal when it has its turn."""
    errors = []
    with anyio.fail_after(HANG):
        while not errors or "Connection refused" not in str(errors[-1]):
            try:
                await ask(target)
            except RpcError as error:
                errors.append(error)
    assert {error.status for error in errors} == {Status.UNAVAILABLE}, errors


@asynccontextmanager
async def unary_calls(target, count):
    """Inside, the handlers of so many unary calls have begun and wait; behind it they have answered."""
    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listening, AsyncExitStack() as stack:
        [listener] = listening.listeners
        async with anyio.create_task_group() as tasks:
            for _ in range(count):
                tasks.start_soon(ask, target, f"port {listener.extra(SocketAttribute.local_port)}")
            gates = [await stack.enter_async_context(await listener.accept()) for _ in range(count)]
            yield
            for gate in gates:
                await gate.send(b".")


def ended(process):
    """Wait for the program; return its exit status, its output and its log."""
    output, errors = process.communicate(timeout=HANG)
    return process.returncode, output.strip(), errors
