"""nginx in front of two of our servers, which are drained in turn: not one call is lost."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess

import anyio
import anyio.lowlevel
import pytest

from orbit_net.client import BackoffPolicy, Channel, ChannelSettings
from orbit_net.errors import ConfigurationError
from orbit_net.server import Server
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_server import free_ports

NGINX = shutil.which("nginx", path="/usr/sbin:/usr/bin:/usr/local/sbin:/usr/local/bin")

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.stress,
    pytest.mark.skipif(NGINX is None, reason="nginx is not installed: apt-get install nginx-light"),
]

QUICK = ChannelSettings(backoff=BackoffPolicy(initial=0.01, maximum=0.05))
CALLERS, DRAINS, BETWEEN = 8, 6, 60
"""Tasks that call all the time, drains, and calls that are answered between two of them."""

CONFIG = """
daemon off;
master_process off;
pid {root}/pid;
error_log {root}/error.log warn;
events {{ worker_connections 512; }}
http {{
    access_log off;
    client_body_temp_path {root}/body;
    proxy_temp_path {root}/proxy;
    fastcgi_temp_path {root}/fastcgi;
    uwsgi_temp_path {root}/uwsgi;
    scgi_temp_path {root}/scgi;
    upstream servers {{
        # Twice, for two tries are none too many: one finds the server that is going, one a connection of before.
        server {first} max_fails=0;
        server {second} max_fails=0;
        server {first} max_fails=0;
        server {second} max_fails=0;
        keepalive {keepalive};
    }}
    server {{
        listen 127.0.0.1:{port} http2;
        keepalive_requests 100000;
        location / {{
            grpc_pass grpc://servers;
            grpc_next_upstream error timeout non_idempotent;
        }}
    }}
}}
"""


class Place:
    """An address on which one server follows another; ``go`` has the present one drain, ``begun`` counts them."""

    def __init__(self):
        self.address = "127.0.0.1:0"
        self.begun = 0
        self.server = None
        self.go = anyio.Event()

    async def run(self, *, task_status):
        """Serve until cancelled."""
        while True:
            async with Server([Echo()], codec=RawCodec()) as server:
                [self.address] = await listen_again(server, self.address)
                self.server = server
                self.begun += 1
                if self.begun == 1:
                    task_status.started()
                await self.go.wait()
                self.go = anyio.Event()
                await server.drain()

    async def start_drain(self, nginx):
        """Pause nginx until the listening socket has closed.

        The kernel resets a connection that completes between the last accept() and close(), and nginx cannot repeat a
        request that it has sent there. Connections that are queued by then must be served.
        """
        acceptor = self.server._acceptor
        os.kill(nginx.pid, signal.SIGSTOP)
        try:
            os.waitpid(nginx.pid, os.WUNTRACED)
            self.go.set()
            while acceptor.listening:
                await anyio.lowlevel.checkpoint()
        finally:
            os.kill(nginx.pid, signal.SIGCONT)


@pytest.mark.parametrize("keepalive", [1, 16])
async def test_no_call_through_nginx_fails_while_its_backends_drain_in_turn(keepalive, tmp_path):
    port, places = free_ports(1)[0], [Place(), Place()]
    async with anyio.create_task_group() as tasks:
        for place in places:
            await tasks.start(place.run)
        first, second = [place.address for place in places]
        config = tmp_path / "nginx.conf"
        config.write_text(CONFIG.format(root=tmp_path, first=first, second=second, keepalive=keepalive, port=port))
        nginx = subprocess.Popen([NGINX, "-p", str(tmp_path), "-c", str(config)], stderr=subprocess.DEVNULL)
        try:
            async with Channel(f"127.0.0.1:{port}", codec=RawCodec(), settings=QUICK) as channel:
                await drain_in_turn(channel, places, nginx)
        except BaseException:
            print((tmp_path / "error.log").read_text())  # what nginx saw
            raise
        finally:
            nginx.terminate()
            nginx.wait()
        tasks.cancel_scope.cancel()


async def drain_in_turn(channel, places, nginx):
    """Call all the time while the servers are replaced; any call that fails fails the test."""
    stub, answered = EchoStub(channel), 0
    assert await stub.with_options(wait_for_ready=True).unary(b"x") == b"x"

    async def caller():
        nonlocal answered
        while True:
            assert await stub.unary(b"x") == b"x"
            answered += 1

    async with anyio.create_task_group() as tasks:
        for _ in range(CALLERS):
            tasks.start_soon(caller)
        for number in range(DRAINS):
            due = answered + BETWEEN
            while answered < due:
                await anyio.lowlevel.checkpoint()
            place, begun = places[number % 2], places[number % 2].begun
            await place.start_drain(nginx)
            while place.begun == begun:
                await anyio.sleep(0.001)
        tasks.cancel_scope.cancel()


async def listen_again(server, address):
    """Listen on an address that another server is just giving up."""
    while True:
        try:
            return await server.listen(address)
        except ConfigurationError:
            await anyio.sleep(0.01)
