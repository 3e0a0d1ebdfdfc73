"""The signals that ``Server.serve`` watches when the caller names none."""

import asyncio
import signal
from contextlib import closing
from importlib import import_module

import anyio
import pytest

from orbit_net.server import Server
from support.loops import NEEDS_UVLOOP

SIGNALS = (signal.SIGINT, signal.SIGTERM)
INHERITED = "orbit_net._rpc.server.signals._STARTED_IGNORING_SIGINT"


@pytest.fixture(autouse=True)
def default_handlers(monkeypatch):
    """Start from the handlers of a program in a terminal, however pytest was started."""
    monkeypatch.setattr(INHERITED, False)
    before = signal.signal(signal.SIGINT, signal.default_int_handler), signal.signal(signal.SIGTERM, signal.SIG_DFL)
    yield
    for number, handler in zip(SIGNALS, before, strict=True):
        signal.signal(number, handler)


async def watched():
    """Serve in the current task; return the signals whose handlers were replaced."""
    before, found = {number: signal.getsignal(number) for number in SIGNALS}, set()

    class Status:
        def started(self, _):
            found.update(number for number in SIGNALS if signal.getsignal(number) != before[number])
            server.close()

    async with Server([]) as server:
        await server.serve("127.0.0.1:0", task_status=Status())
    assert {number: signal.getsignal(number) for number in SIGNALS} == before
    return found


def test_serve_in_the_main_task_watches_sigint_and_sigterm(anyio_backend):
    assert anyio.run(watched, backend=anyio_backend) == set(SIGNALS)


@pytest.mark.private_names
@pytest.mark.parametrize("module", ["asyncio", pytest.param("uvloop", marks=NEEDS_UVLOOP)])
def test_serve_under_run_until_complete_watches_signals_only_in_the_given_task(module):
    async def in_child():
        return await asyncio.create_task(watched())

    with closing(import_module(module).new_event_loop()) as loop:
        assert loop.run_until_complete(watched()) == set(SIGNALS)
        assert loop.run_until_complete(in_child()) == set()


def test_serve_in_a_main_task_that_a_task_factory_has_wrapped_watches_both_signals():
    async def traced(coroutine):
        return await coroutine

    with asyncio.Runner() as runner:
        runner.get_loop().set_task_factory(lambda loop, coro, **more: asyncio.Task(traced(coro), loop=loop, **more))
        assert runner.run(watched()) == set(SIGNALS)


def test_serve_watches_both_signals_if_ignored_sigint_was_inherited(anyio_backend, monkeypatch):
    monkeypatch.setattr(INHERITED, True)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    assert anyio.run(watched, backend=anyio_backend) == set(SIGNALS)


@pytest.mark.parametrize("handler", [signal.SIG_IGN, signal.SIG_DFL, print])
def test_sigint_that_is_ignored_or_handled_leaves_sigterm_watched(anyio_backend, handler):
    signal.signal(signal.SIGINT, handler)
    assert anyio.run(watched, backend=anyio_backend) == {signal.SIGTERM}


@pytest.mark.posix("asyncio's signal handlers")
@pytest.mark.parametrize(("number", "expected"), [(signal.SIGINT, {signal.SIGTERM}), (signal.SIGTERM, set())])
def test_serve_does_not_take_over_a_signal_that_the_application_already_receives(anyio_backend, number, expected):
    async def main():
        with anyio.open_signal_receiver(number):
            return await watched()

    assert anyio.run(main, backend=anyio_backend) == expected


@pytest.mark.parametrize("handler", [signal.default_int_handler, signal.SIG_IGN])
def test_serve_in_a_child_task_watches_no_signals(anyio_backend, handler):
    signal.signal(signal.SIGINT, handler)
    found = []

    async def child():
        found.append(await watched())

    async def main():
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(child)

    anyio.run(main, backend=anyio_backend)
    assert found == [set()]


def test_serve_in_a_native_asyncio_task_watches_no_signals():
    async def main():
        return await asyncio.create_task(watched())

    assert asyncio.run(main()) == set()


def test_serve_outside_the_main_thread_watches_no_signals(anyio_backend):
    with anyio.from_thread.start_blocking_portal(anyio_backend) as portal:
        assert portal.call(watched) == set()
