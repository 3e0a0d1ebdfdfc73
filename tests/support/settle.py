"""Helpers that yield to the event loop until a condition holds, and leak checks."""

import gc
import itertools
import sys

import anyio
from anyio.lowlevel import checkpoint

from orbit_net._transports.common import repetition
from support.timeouts import HANG

_COUNTS_REFERENCES = sys.implementation.name == "cpython"
"""Elsewhere what is dropped, a stream of responses say, is closed when the collector finds it."""


async def until(condition, *, seconds=HANG):
    """Yield to the event loop until ``condition()`` holds.

    If yielding is not enough, free the CPU: the condition depends on a timer or another process.
    """
    with anyio.fail_after(seconds):
        for _ in range(500):
            if condition():
                return
            await checkpoint()
        for tick in itertools.count():
            if condition():
                return
            if not _COUNTS_REFERENCES and tick in (20, 200, 2_000):
                gc.collect()
            await anyio.sleep(0.001)


async def turns(number):
    """Yield to the event loop ``number`` times, so that pending work can finish."""
    for _ in range(number):
        await checkpoint()


def stand_still(seconds):
    """Block the event loop, to simulate a process pause."""
    token = anyio.lowlevel.current_token()
    loop = getattr(token, "native_token", token)
    if hasattr(loop, "call_soon_threadsafe"):
        loop.time.advance(seconds)
    else:
        sys.modules["trio"].lowlevel.current_clock().jump(seconds)


def connections_of(owner):
    """Return the net connections of a channel or a server."""
    return list(getattr(owner, "subchannel", owner)._connections)


def leaks(owner):
    """Return a description of everything that an idle channel or server still holds."""
    found = []
    for connection in connections_of(owner):
        wire = connection.wire
        window = wire.window
        if connection._streams or wire.streams or wire.open_streams:
            found.append(f"streams {sorted({*connection._streams, *wire.streams})}, {wire.open_streams} counted")
        if window.available + window.owed != window.size + window.lent:
            found.append(f"window {window.available} + {window.owed} != {window.size} + {window.lent}")
        if wire.outbox.data_size or wire.outbox._ready or wire.outbox._starved:
            found.append(f"{wire.outbox.data_size} bytes queued, {len(wire.outbox._ready)} ready")
    if len(owner.timers):
        found.append(f"{len(owner.timers)} timers")
    if hasattr(owner, "subchannel") and owner.subchannel.waiting:
        found.append(f"{owner.subchannel.waiting} waiting calls")
    if hasattr(owner, "_handler_pool") and owner._handler_pool.busy:
        found.append(f"{owner._handler_pool!r}")
    return found


async def assert_no_leaks(*owners, seconds=HANG):
    """Wait until ``owners`` have released everything; otherwise fail with a list of the leaks."""
    try:
        await until(lambda: not any(leaks(owner) for owner in owners), seconds=seconds)
    except TimeoutError:
        raise AssertionError([leaks(owner) for owner in owners]) from None


async def elsewhere(work):
    """Await ``work()`` as another request would: outside the run of the transaction's function that calls this."""
    token = repetition._current.set(None)
    try:
        return await work()
    finally:
        repetition._current.reset(token)
