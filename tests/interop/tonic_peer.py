"""tonic as the other side: a process of ``tests/interop/tonic`` as server, and one for each call as client."""

import json
import os
import subprocess
from contextlib import asynccontextmanager
from pathlib import Path

import anyio

PEER = Path(__file__).parents[2] / os.environ.get("TEST_ORBIT_NET_TONIC", ".tools/tonic") / "orbit-peer"
"""Where ``make interop`` builds it. ``make tonic-newest`` names another folder."""

_PATIENCE = 40.0


def missing():
    """Return why it is not here, or None."""
    return None if PEER.is_file() else "tonic: 'make interop' has not built it"


def _environment():
    return {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}


def _words(verb, options):
    named = (word for name, value in options.items() for word in ("--" + name.replace("_", "-"), str(value)))
    return [str(PEER), *verb, *named]


class Events(list):
    """What a process said, in order: a dict each."""

    def named(self, name):
        """Return those with this name."""
        return [event for event in self if event["event"] == name]

    def one(self, name):
        """Return the only one with this name."""
        [event] = self.named(name)
        return event


async def tonic(verb, target, **options):
    """Have tonic's client do one thing, and return its events but for those about its connection."""
    events = await tonic_with_connections(verb, target, **options)
    return Events(event for event in events if event["event"] not in ("connected", "disconnected"))


async def tonic_with_connections(verb, target, **options):
    """Have tonic's client do one thing, and return all of its events."""
    with anyio.fail_after(_PATIENCE):
        done = await anyio.run_process(
            _words([verb, target], options), env=_environment(), check=False, stdin=subprocess.DEVNULL
        )
    assert done.returncode == 0, done.stderr.decode()
    return Events(map(json.loads, done.stdout.splitlines()))


class TonicServer:
    """A node that runs; ``events`` grows."""

    def __init__(self, process):
        self._process = process
        self.events = Events()
        self.listening = anyio.Event()

    async def read(self):
        """Take what it says, until it ends."""
        rest = b""
        async for chunk in self._process.stdout:
            *lines, rest = (rest + chunk).split(b"\n")
            self.events += map(json.loads, lines)
            if lines:
                self.listening.set()

    @property
    def target(self):
        """Where it is reached."""
        return f"127.0.0.1:{self.events.one('listening')['port']}"


@asynccontextmanager
async def tonic_server(version="new", **options):
    """Give a running :class:`TonicServer`, a node of the old or the new version."""
    words = _words(["serve"], {"version": version, **options})
    async with await anyio.open_process(words, env=_environment(), stderr=None) as process:
        server = TonicServer(process)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(server.read)
            try:
                with anyio.fail_after(_PATIENCE):
                    await server.listening.wait()
                yield server
            finally:
                with anyio.CancelScope(shield=True), anyio.move_on_after(5):
                    await process.stdin.aclose()  # it ends then, and reading with it
                    await process.wait()
                if process.returncode is None:
                    process.kill()
