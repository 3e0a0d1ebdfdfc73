"""A single-member etcd, for ``make demo DIRECTORY=etcd``."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import anyio
from clusters.etcd import etcd_command, find_etcd
from clusters.processes import Processes

from .checks import DemoError, waiting_for


async def start_etcd(processes: Processes, folder: Path) -> str:
    """Start etcd with its data in ``folder``, and return its address once it listens."""
    binary = find_etcd()
    if binary is None:
        raise DemoError("etcd not found: install it with 'apt-get install etcd-server', or set $ETCD")
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        client, peer = (f"127.0.0.1:{found.getsockname()[1]}" for found in (first, second))
    command = etcd_command(binary, "demo", folder / "etcd", client, {"demo": peer})
    processes.start("etcd", command, output=subprocess.DEVNULL)
    host, _, port = client.rpartition(":")
    with waiting_for("etcd to listen"):
        while True:
            try:
                async with await anyio.connect_tcp(host, int(port)):
                    return client
            except OSError:
                await anyio.sleep(0.05)  # etcd is another process, so poll
