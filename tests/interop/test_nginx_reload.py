"""Calls through nginx while it reloads. Run with ``-s`` to see the counts, and set ``RELOADS`` for a longer run."""

from __future__ import annotations

import itertools
import os
from collections import Counter
from contextlib import AsyncExitStack

import anyio
import pytest

from orbit_net.client import Channel, WebProtocol
from orbit_net.errors import RpcError
from orbit_net.server import Server
from orbit_net.status import Status
from support.certificates import Site
from support.echo import Echo, EchoStub, RawCodec
from support.etcd_server import free_ports
from support.nginx import needs_nginx, nginx
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.stress, needs_nginx]

RELOADS = int(os.environ.get("RELOADS", "20"))
CALLERS = 4
"""Tasks that call without pause on each channel."""
LARGE = 300_000
"""Bytes of every 20th request: more than a call's retry buffer."""

CONFIG = """
daemon off;
user root;
worker_processes 2;
pid {root}/pid;
error_log {root}/error.log notice;
events {{ worker_connections 1024; }}
http {{
    access_log off;
    client_body_temp_path {root}/body;
    proxy_temp_path {root}/proxy;
    fastcgi_temp_path {root}/fastcgi;
    uwsgi_temp_path {root}/uwsgi;
    scgi_temp_path {root}/scgi;
    upstream native {{ server {upstream}; keepalive 64; }}
    upstream web {{ server {upstream}; keepalive 64; }}
    server {{
        listen 127.0.0.1:{http1};
        listen 127.0.0.1:{http2} http2;
        listen 127.0.0.1:{tls} ssl http2;
        ssl_certificate {root}/server.crt;
        ssl_certificate_key {root}/server.key;
        ssl_protocols TLSv1.3;
        location / {{ grpc_pass grpc://native; }}
        location /web/ {{ proxy_pass http://web/; proxy_http_version 1.1; proxy_set_header Connection ""; }}
    }}
}}
"""


class Counting(Echo):
    """Counts the runs of each call, and responds with its name."""

    def __init__(self):
        self.runs = Counter()

    async def unary(self, request):
        name = request.rstrip(b"\0")
        self.runs[name] += 1
        return name


def channels(version, site, ports):
    """Yield a name and a channel for each protocol, with and without TLS."""
    for name, secure in itertools.product(["grpc"] * (version == "2") + ["grpc-web", "connect"], (False, True)):
        port = ports["tls" if secure else f"http{version[0]}"]
        url = f"http{'s' * secure}://127.0.0.1:{port}{'' if name == 'grpc' else '/web'}"
        protocol = name if name == "grpc" else WebProtocol(name, http_version=version)
        tls = site.for_client() if secure else None
        yield f"{name}{' over TLS' * secure}", Channel(url, protocol=protocol, tls=tls, codec=RawCodec())


async def load_with_reloads(version, root):
    """Assert that no call runs twice. Return the status, message and number of runs of each call that failed."""
    service, site, numbers = Counting(), Site(root), itertools.count()
    ports = dict(zip(("http1", "http2", "tls"), free_ports(3), strict=True))
    answered, lost, done = Counter(), [], anyio.Event()

    async def call(kind, stub):
        while not done.is_set():
            number = next(numbers)
            name = b"%d" % number
            try:
                assert await stub.unary(name if number % 20 else name.ljust(LARGE, b"\0")) == name
                answered[kind] += 1
            except RpcError as error:
                lost.append((name, error))

    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(Server([service], codec=RawCodec(), web=True))
        [upstream] = await server.listen("127.0.0.1:0")
        reload = await stack.enter_async_context(nginx(root, CONFIG, upstream=upstream, **ports))
        stubs = {kind: EchoStub(await stack.enter_async_context(one)) for kind, one in channels(version, site, ports)}
        async with anyio.create_task_group() as tasks:
            for (kind, stub), _ in itertools.product(stubs.items(), range(CALLERS)):
                tasks.start_soon(call, kind, stub)
            for _ in range(RELOADS):
                before = answered.copy()
                await reload()
                await until(lambda before=before: all(answered[kind] >= before[kind] + CALLERS for kind in stubs))
            done.set()

    failures = [(error.status, error.message, service.runs[name]) for name, error in lost]
    print(f"{len(lost)} calls lost, {answered.total()} answered", dict(answered), *Counter(failures).items(), sep="\n")
    assert max(service.runs.values()) == 1
    return failures


async def test_reloads_lose_and_repeat_no_call_over_http2(tmp_path):
    assert await load_with_reloads("2", tmp_path) == []


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_reloads_repeat_no_call_over_http1(tmp_path, anyio_backend):
    # A request can cross the close of its connection, and nothing then proves to the client that it was not processed.
    for status, message, runs in await load_with_reloads("1.1", tmp_path):
        assert (status, runs) == (Status.UNAVAILABLE, 0)
        assert "before any HTTP/1.1 response" in message
