"""Waiting for a condition by giving the scheduler turns, and the condition that nothing was leaked."""

import gc
import itertools
import sys

import anyio
from anyio.lowlevel import checkpoint

from support.timeouts import HANG

_COUNTS_REFERENCES = sys.implementation.name == "cpython"
"""Elsewhere what is dropped, a stream of responses say, is closed when the collector finds it."""


async def until(condition, *, seconds=HANG):
    """Give other tasks turns until ``condition()`` holds.

    What does not come by turns alone waits for a timer or another process, which should have the processor.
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
    """Give other tasks ``number`` turns: enough for whatever would happen to have happened."""
    for _ in range(number):
        await checkpoint()


def stand_still(seconds):
    """Let time pass while no task of this process runs, as SIGSTOP and a full swap do."""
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
    """Wait until ``owners`` hold nothing any more; say what they hold if that does not come about."""
    try:
        await until(lambda: not any(leaks(owner) for owner in owners), seconds=seconds)
    except TimeoutError:
        raise AssertionError([leaks(owner) for owner in owners]) from None
