"""pyavd's client against a local workspace service, directly and through its own proxy code.

The client decides from the class and the text of an error whether to repeat a call.
"""

import asyncio
import json
import os
import select
import socket
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock

from grpclib.server import Server
from local_servers import failures_of, server_context
from pyavd._cv.api.arista.workspace import v1 as workspace
from pyavd._cv.client import Channel, CVClient

os.environ["SSL_CERT_FILE"] = "ca.crt"


class Configs(workspace.WorkspaceConfigServiceBase):
    async def set(self, request):
        return workspace.WorkspaceConfigSetResponse(value=request.value)


class Workspaces(workspace.WorkspaceServiceBase):
    async def subscribe(self, request):
        for state in (workspace.WorkspaceState.PENDING, workspace.WorkspaceState.SUBMITTED):
            yield workspace.WorkspaceStreamResponse(value=workspace.Workspace(state=state))


class Web(BaseHTTPRequestHandler):
    """Serves the version that the client requests first, and tunnels to ports of 127.0.0.1."""

    tunnels = 0

    def do_GET(self):
        self.rfile.read(int(self.headers["content-length"]))
        body = b'{"version": "2025.1.0"}'
        self.send_response(200)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def do_CONNECT(self):
        Web.tunnels += 1
        port = int(self.path.rpartition(":")[2])
        with socket.create_connection(("127.0.0.1", port)) as target, suppress(ConnectionError):
            self.send_response(200)
            self.end_headers()
            other = {target: self.connection, self.connection: target}
            while True:
                source = select.select(list(other), [], [])[0][0]
                data = source.recv(65536)
                if not data:
                    return
                other[source].sendall(data)


def serve_web(port, tls=None):
    server = ThreadingHTTPServer(("127.0.0.1", port), Web)
    if tls is not None:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def client_of(port, **options):
    return CVClient("127.0.0.1", token="invented", port=port, use_system_certs=True, **options)


async def submit(port, **options):
    async with client_of(port, **options) as client:
        return (await client.submit_workspace("change")).request.name


async def watch(port):
    async with client_of(port) as client:
        return (await client.wait_for_workspace_state("change", "submitted")).state.name


async def main():
    serve_web(443, server_context("http/1.1"))  # the client has no option for this port; the namespace is the test's
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    seen = {"library": Channel.__module__}
    async with Server([Configs(), Workspaces()]) as server:
        await server.start(sock=listener, ssl=server_context())
        seen["direct"] = [await submit(port), await watch(port)]
        seen["proxied"] = [await submit(port, proxy_host="127.0.0.1", proxy_port=serve_web(0)), Web.tunnels]
    with mock.patch("pyavd._cv.client.async_decorators.asyncio_sleep"):  # its backoff takes 31 s for each call
        seen["failures"] = {
            "submit": await failures_of(submit, secure=True),
            "watch": await failures_of(watch, secure=True),
        }
    print(json.dumps(seen))


asyncio.run(main())
