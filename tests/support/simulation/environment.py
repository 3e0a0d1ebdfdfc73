"""Patches that redirect wall time, threads and randomness to the running simulated host."""

from __future__ import annotations

import logging
import os
import random
import time
from contextlib import contextmanager
from unittest import mock

import anyio
import sniffio
from anyio import from_thread, to_thread
from anyio._backends._asyncio import CancelScope
from anyio.lowlevel import checkpoint

from orbit_net._base.aio.user_errors import raised_by
from orbit_net._base.aio.writer_thread import WriterThread
from orbit_net._base.observe.topics import stopwatch

__all__ = ["environment"]


class _Log(logging.Handler):
    """Puts what is logged into the trace."""

    def __init__(self, world):
        super().__init__()
        self._world = world

    def emit(self, record):
        host = self._world.current
        self._world.say(f"{host.name if host else ''}: {record.levelname} {record.getMessage()}")


class _Scopes(dict):
    """An ordered set of cancel scopes. Cancellation may draw random numbers, so its order must be fixed."""

    add = dict.setdefault
    remove = dict.__delitem__

    def discard(self, scope):
        self.pop(scope, None)


@contextmanager
def environment(world):
    """Patch the sources of nondeterminism to use ``world``."""

    def now():
        return world.now

    def process_time():
        """Return a time that also advances while the running process blocks its event loop."""
        return world.current.now

    def nanoseconds():
        return int(wall() * 1e9)

    def wall():
        host = world.current
        return real() if host is None else host.clock.wall(host.loop.now)

    async def run_sync(function, *arguments, **_):
        """Call ``function`` inline, then wait for its simulated disk latency."""
        host = world.current
        await checkpoint()
        error = None
        with host.disk.worker() as work:
            try:
                result = function(*arguments)
            except BaseException as raised:  # noqa: BLE001 - it is raised when the thread has ended
                error = raised
        ended = anyio.Event()
        world.at(work.done, host.call, ended.set)
        with anyio.CancelScope(shield=True):
            await ended.wait()
        if error is not None:
            raise error
        return result

    def call(_, job, done):
        """Run a writer thread's job in the next loop iteration."""
        world.current.call(work_on, world.current, job, done)

    def work_on(host, job, done):
        with host.disk.worker() as work:
            raised = raised_by(job)
        world.at(work.done, host.call, done, raised)

    async def run(_):
        await anyio.sleep_forever()

    def from_thread_run_sync(function, *arguments, **_):
        return function(*arguments)

    def seed(generator, number=None, version=2):
        sow(generator, world.random.getrandbits(64) if number is None else number, version)

    def enter(scope, *arguments, **options):
        begin(scope, *arguments, **options)
        scope._child_scopes = _Scopes()

    begin = CancelScope.__init__
    logger, real, sow = logging.getLogger("orbit_net"), time.time, random.Random.seed
    with (
        mock.patch.object(sniffio.thread_local, "name", "asyncio"),
        mock.patch.object(CancelScope, "__init__", enter),
        mock.patch.object(time, "time", wall),
        mock.patch.object(time, "time_ns", nanoseconds),
        mock.patch.object(stopwatch, "now", now),
        mock.patch.multiple("orbit_net._rpc.transport.freeze", time=now, monotonic=now),
        mock.patch("orbit_net._transports.raft.snapshots.reader.monotonic", process_time),
        mock.patch.object(to_thread, "run_sync", run_sync),
        mock.patch.object(from_thread, "run_sync", from_thread_run_sync),
        mock.patch.object(WriterThread, "call", call),
        mock.patch.object(WriterThread, "run", run),
        # This timer only logs, and its turns would shorten the runs in which the deliberate bugs are found.
        mock.patch("orbit_net._transports.common.wal.stuck_writes._call_later", return_value=lambda: None),
        mock.patch.object(os, "urandom", world.random.randbytes),
        mock.patch.object(random, "_urandom", world.random.randbytes),
        mock.patch.object(random.Random, "seed", seed),
        mock.patch("orbit_net._rpc.client.channel._RANDOM", random.SystemRandom()),  # not that of support.seeding
        mock.patch.object(logger, "handlers", [_Log(world)]),
        mock.patch.object(logger, "propagate", new=False),
    ):
        yield
