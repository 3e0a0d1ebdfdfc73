"""Unix socket listeners: paths in use, stale socket files, and cleanup."""

import os
import signal
import socket
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.net import UnixAddress, listen
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.machine import needs_abstract_sockets

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.posix("Unix sockets")]

CHILD = """
import anyio
from support.echo import Echo, RawCodec
from orbit_net.server import Server

async def main():
    async with Server([Echo()], codec=RawCodec()) as server:
        await server.listen({address!r})
        print("listening", flush=True)
        await anyio.sleep_forever()

anyio.run(main)
"""


async def answers(path):
    """Whether the server on a path answers a call."""
    async with Channel(f"unix:{path}", codec=RawCodec()) as channel:
        return await EchoStub(channel).unary(b"x", timeout=10) == b"x"


def left_behind(path):
    """Leave the file of a socket that nobody listens on."""
    with closing(socket.socket(socket.AF_UNIX)) as dead:
        dead.bind(str(path))
        dead.listen()


async def test_listen_rejects_a_unix_path_in_use_under_any_spelling(socket_folder):
    path = socket_folder / "s"
    (socket_folder / "link").symlink_to(path)
    async with Server([Echo()], codec=RawCodec()) as first, Server([Echo()], codec=RawCodec()) as second:
        await first.listen(f"unix:{path}")
        inode = path.stat().st_ino
        for address in (f"unix:{path}", f"unix://{path}", f"unix:{socket_folder}/./s", f"unix:{socket_folder}/link"):
            for server in (first, second):
                with pytest.raises(ConfigurationError, match="in use: a server listens there"):
                    await server.listen(address)
        assert path.stat().st_ino == inode
        assert await answers(path)
        assert second.addresses == ()


async def test_listen_rejects_a_unix_path_whose_listener_has_a_full_backlog(socket_folder):
    path = socket_folder / "s"
    with closing(socket.socket(socket.AF_UNIX)) as busy:
        busy.bind(str(path))
        busy.listen(0)
        waiting = []
        with pytest.raises(BlockingIOError):
            while True:
                waiting.append(socket.socket(socket.AF_UNIX))
                waiting[-1].setblocking(False)
                waiting[-1].connect(str(path))
        async with Server([Echo()]) as server:
            with pytest.raises(ConfigurationError, match="in use: a server listens there"):
                await server.listen(f"unix:{path}")
        assert path.is_socket()
        for each in waiting:
            each.close()


@pytest.mark.slow
async def test_socket_file_of_a_killed_server_is_replaced(socket_folder):
    path = socket_folder / "s"
    child = subprocess.Popen(
        [sys.executable, "-c", CHILD.format(address=f"unix:{path}")],
        stdout=subprocess.PIPE,
        env={**os.environ, "PYTHONPATH": str(Path(sys.modules["support"].__file__).parents[1])},
    )
    with child, child.stdout:
        assert child.stdout.readline() == b"listening\n"
        async with Server([Echo()], codec=RawCodec()) as server:
            with pytest.raises(ConfigurationError, match="in use"):
                await server.listen(f"unix:{path}")
            child.send_signal(signal.SIGKILL)
            child.wait()
            assert path.is_socket()
            await server.listen(f"unix:{path}")
            assert await answers(path)
    assert not path.exists()


@pytest.mark.parametrize("end", ["block", "close", "drain", "cancel"])
async def test_server_removes_its_socket_file_however_it_stops(socket_folder, end):
    path = socket_folder / "s"
    for _ in range(2):
        left_behind(path)
        with anyio.CancelScope() as scope:
            async with Server([Echo()], codec=RawCodec()) as server:
                await server.listen(f"unix:{path}")
                assert await answers(path)
                if end == "close":
                    server.close()
                elif end == "drain":
                    await server.drain()
                elif end == "cancel":
                    scope.cancel()
                    await anyio.sleep_forever()
        assert not path.exists()


async def test_server_does_not_remove_a_file_that_replaced_its_socket(socket_folder):
    path = socket_folder / "s"
    async with Server([Echo()], codec=RawCodec()) as server:
        await server.listen(f"unix:{path}")
        path.unlink()
        left_behind(path)
    assert path.is_socket()
    async with Server([Echo()], codec=RawCodec()) as server:
        await server.listen(f"unix:{path}")
        path.unlink()
        path.write_text("mine")
    assert path.read_text() == "mine"
    async with Server([Echo()], codec=RawCodec()) as server:
        (socket_folder / "gone").mkdir()
        await server.listen(f"unix:{socket_folder}/gone/s")
        (socket_folder / "gone" / "s").unlink()
        (socket_folder / "gone").rmdir()


async def test_listen_rejects_and_preserves_paths_that_are_not_sockets(socket_folder):
    file, folder, link = socket_folder / "file", socket_folder / "folder", socket_folder / "link"
    file.write_text("text")
    folder.mkdir()
    link.symlink_to(socket_folder / "nowhere")
    async with Server([Echo()]) as server:
        for path, reason in ((file, "not a socket"), (folder, "not a socket"), (link, "dangling")):
            with pytest.raises(ConfigurationError, match=f"cannot listen on unix:{path}: .*{reason}"):
                await server.listen(f"unix:{path}")
        for wrong in (f"{socket_folder}/{'x' * 200}", f"{socket_folder}/a%00b", f"{socket_folder}/\ud800"):
            with pytest.raises(ConfigurationError, match="cannot listen on unix:"):
                await server.listen(f"unix:{wrong}")
    assert sorted(entry.name for entry in socket_folder.iterdir()) == ["file", "folder", "link"]


async def start(path, won, lost):
    """Listen, or keep the reason."""
    try:
        [listener], _ = await listen(UnixAddress(str(path)))
    except ConfigurationError as error:
        lost.append(str(error))
    else:
        won.append(listener)


@pytest.mark.slow
async def test_exactly_one_concurrent_listener_replaces_a_stale_socket(socket_folder):
    path = socket_folder / "s"
    for _ in range(10):
        left_behind(path)
        won, lost = [], []
        async with anyio.create_task_group() as tasks:
            for _ in range(60):
                tasks.start_soon(start, path, won, lost)
        assert (len(won), len(lost)) == (1, 59)
        assert all("in use" in reason for reason in lost)
        await won[0].aclose()
        assert not path.exists()


@needs_abstract_sockets
async def test_abstract_unix_socket_serves_calls_and_rejects_a_second_listener(socket_folder):
    name = f"unix-abstract:{socket_folder}"
    async with Server([Echo()], codec=RawCodec()) as first, Server([Echo()]) as second:
        await first.listen(name)
        with pytest.raises(ConfigurationError, match=r"cannot listen on unix-abstract:.*in use"):
            await second.listen(name)
        async with Channel(name, codec=RawCodec()) as channel:
            assert await EchoStub(channel).unary(b"x", timeout=10) == b"x"
