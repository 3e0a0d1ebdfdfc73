"""Patches that give an unchanged ``EmbeddedNode`` the disk and the network of its simulated host."""

from __future__ import annotations

from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from unittest import mock

from orbit_net._rpc.client.channel_factory import ChannelFactory
from orbit_net._transports.common.wal import LocalFiles
from orbit_net.server import Server

__all__ = ["DATA", "on_simulated_machines"]

DATA = Path("/simulated-data").absolute()
"""The folder of each node. It exists only on the simulated disks."""


@contextmanager
def on_simulated_machines(world):
    """Redirect files, listeners and connections to the host that is running."""
    real_read, real_unlink = Path.read_bytes, Path.unlink

    def on_disk(name):
        return lambda _, *arguments, **options: getattr(world.current.disk, name)(*arguments, **options)

    def read_bytes(path):
        if not path.is_relative_to(DATA):
            return real_read(path)
        with closing(world.current.disk.open(path)) as file:
            return file.read(0, file.size())

    def unlink(path, missing_ok=False):
        if not path.is_relative_to(DATA):
            return real_unlink(path, missing_ok)
        with suppress(*[FileNotFoundError] * missing_ok):
            return world.current.disk.remove(path)

    async def listen(server, address, **_):
        world.network.serve(world.current, address, server.serve_stream)

    def connector(_, target):
        return partial(world.network.connect, world.current, target)

    with (
        mock.patch.multiple(LocalFiles, **{name: on_disk(name) for name in vars(LocalFiles) if name[0] != "_"}),
        mock.patch.multiple(Path, read_bytes=read_bytes, unlink=unlink),
        mock.patch.object(Server, "listen", listen),
        mock.patch.object(ChannelFactory, "connector", connector),
    ):
        yield
