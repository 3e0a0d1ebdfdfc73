"""CloudVision's client against a local inventory service over TLS, on the event loop that the argument names."""

import json
import socket
import sys

import anyio
from cloudvision.api.arista.inventory import v1 as inventory
from cloudvision.api.client import AsyncCVClient
from grpclib import GRPCError
from grpclib.events import RecvRequest, listen
from grpclib.server import Server
from local_servers import failures_of, server_context


class Devices(inventory.DeviceServiceBase):
    async def get_all(self, request):
        for name in ("leaf", "spine"):
            yield inventory.DeviceStreamResponse(value=inventory.Device(hostname=name))


def client_of(port):
    return AsyncCVClient.from_token("invented", "127.0.0.1", port, cacert="ca.crt")


async def hostnames(port):
    with client_of(port) as channel:
        replies = inventory.DeviceServiceStub(channel).get_all(inventory.DeviceStreamRequest())
        return [reply.value.hostname async for reply in replies]


async def main():
    async def note_token(event):
        seen["token"] = event.metadata["authorization"]

    seen = {}
    listener = socket.create_server(("127.0.0.1", 0))
    port = listener.getsockname()[1]
    async with Server([Devices()]) as server:
        listen(server, RecvRequest, note_token)
        await server.start(sock=listener, ssl=server_context())
        seen["devices"] = await hostnames(port)
        with client_of(port) as channel:
            seen["library"] = type(channel).__module__
            try:
                await inventory.DeviceServiceStub(channel).get_one(inventory.DeviceRequest())
            except GRPCError as error:
                seen["error"] = error.status.name
    seen["failures"] = await failures_of(hostnames, secure=True)
    print(json.dumps(seen))


anyio.run(main, backend=sys.argv[1])
