"""Real etcd servers, as processes that a test can kill and start again."""

import os
import shutil
import socket
import subprocess
import tempfile
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import anyio
import pytest

from orbit_net.directory import EtcdClient, EtcdSettings
from orbit_net.errors import OrbitError
from support.go_programs import go_program

BINARY = os.environ.get("ETCD") or shutil.which("etcd")

needs_etcd = pytest.mark.skipif(
    BINARY is None, reason="no etcd here: install it with 'apt-get install etcd-server', or name the binary in $ETCD"
)


@pytest.fixture(params=["installed", pytest.param("3.6", marks=pytest.mark.release)])
def every_etcd(request, monkeypatch):
    """Run a test with the installed etcd, and with that of ``tests/etcd_go``."""
    if request.param == "3.6":
        monkeypatch.setattr(f"{__name__}.BINARY", go_program("etcd"))
    elif BINARY is None:
        pytest.skip(needs_etcd.kwargs["reason"])


FAST = EtcdSettings(lease=2, timeout=10.0, try_timeout=2.0, pause=0.05)
"""A lease of two seconds is the least that etcd gives with its election timeout of these tests: it is to run out."""

STEADY = replace(FAST, lease=30)
"""A lease that a busy machine does not let run out between two steps of a test that wants it kept."""


def free_ports(count):
    """Return ports that nothing listens on now, and that Linux assigns to no other socket for a minute."""
    return [_reserve_port() for _ in range(count)]


def _reserve_port():
    """Leave a connection in TIME_WAIT. Only a server that names the port and sets SO_REUSEADDR can then bind it."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()):
        server.accept()[0].close()
        return server.getsockname()[1]


def abandon_lease(resolver):
    """Abandon a node's lease as a crash would, without renewing or revoking it."""
    membership = resolver._membership
    membership.leaving, membership.incarnation = True, None
    membership._renewing.cancel()


class Etcd:
    """One member; a cluster has several with the same ``peers``."""

    def __init__(self, folder, name, client_port, peers, extra=()):
        self.endpoint = f"127.0.0.1:{client_port}"
        self.folder = Path(folder, name)
        self._process = None
        scheme = "https" if any(flag.startswith("--cert-file") for flag in extra) else "http"
        cluster = ",".join(f"{peer}=http://127.0.0.1:{port}" for peer, port in peers.items())
        url, peer = f"{scheme}://{self.endpoint}", f"http://127.0.0.1:{peers[name]}"
        self._command = [
            BINARY,
            f"--name={name}",
            f"--data-dir={self.folder}",
            f"--listen-client-urls={url}",
            f"--advertise-client-urls={url}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster={cluster}",
            "--heartbeat-interval=100",
            "--election-timeout=1000",
            "--log-level=error",
            *extra,
        ]

    def start(self):
        """Start the member with its existing data."""
        self._process = subprocess.Popen(self._command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

    def kill(self):
        """Kill the process with SIGKILL."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None

    async def ready(self, **options):
        """Wait until the member responds. Restart it if its port was taken."""
        async with EtcdClient([self.endpoint], settings=FAST, **options) as client:
            while True:
                try:
                    await client.range(b"ready")
                except OrbitError:
                    await anyio.sleep(0.05)
                    if self._process.poll() is not None:
                        self.start()
                else:
                    return


@asynccontextmanager
async def etcd(members=1, *, ready=True, extra=()):
    """Run a cluster of ``members`` servers."""
    ports = free_ports(2 * members)
    peers = {f"m{index}": ports[members + index] for index in range(members)}
    with tempfile.TemporaryDirectory(prefix="orbit-etcd-", ignore_cleanup_errors=True) as folder:
        servers = [Etcd(folder, f"m{index}", ports[index], peers, extra) for index in range(members)]
        try:
            for server in servers:
                server.start()
            if ready:
                for server in servers:
                    await server.ready()
            yield servers
        finally:
            for server in servers:
                server.kill()
