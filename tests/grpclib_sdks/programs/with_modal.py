"""Modal's client against a local control plane: directly, through its own proxy code, and with its channel alone."""

# ruff: noqa: N802 - methods are called as in the proto, and the test reads the output

import asyncio
import json
import os
import socket

from grpclib import GRPCError, Status
from grpclib.server import Server
from local_servers import failures_of

LISTENER = socket.create_server(("127.0.0.1", 0))
PORT = LISTENER.getsockname()[1]
os.environ["MODAL_SERVER_URL"] = os.environ["MODAL_STREAMS_URL"] = f"http://127.0.0.1:{PORT}"

import modal  # noqa: E402 - after its default servers are replaced
from modal._utils.grpc_utils import ModalChannel  # noqa: E402
from modal_proto import api_grpc, api_pb2  # noqa: E402


class ControlPlane(api_grpc.ModalClientBase):
    def __init__(self):
        self.entries = {}

    async def ClientHello(self, stream):
        await stream.recv_message()
        self.headers = [stream.metadata["x-modal-token-id"], stream.user_agent.partition("/")[0]]
        await stream.send_message(api_pb2.ClientHelloResponse())

    async def DictGetOrCreate(self, stream):
        if (await stream.recv_message()).deployment_name != "scores":
            raise GRPCError(Status.NOT_FOUND, "no such dict")
        await stream.send_message(api_pb2.DictGetOrCreateResponse(dict_id="di-1"))

    async def DictUpdate(self, stream):
        self.entries |= {entry.key: entry.value for entry in (await stream.recv_message()).updates}
        await stream.send_message(api_pb2.DictUpdateResponse(created=True))

    async def DictGet(self, stream):
        key = (await stream.recv_message()).key
        await stream.send_message(api_pb2.DictGetResponse(found=True, value=self.entries[key]))

    async def DictContents(self, stream):
        await stream.recv_message()
        for key in self.entries:
            await stream.send_message(api_pb2.DictEntry(key=key))


ControlPlane.__abstractmethods__ = frozenset()
tunnels = []


async def tunnel(reader, writer):
    """Serve one CONNECT request, whose tunnel always leads to the control plane."""
    tunnels.append(await reader.readuntil(b"\r\n\r\n"))
    there_reader, there_writer = await asyncio.open_connection("127.0.0.1", PORT)
    writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
    # python-socks discards bytes that arrive with the proxy's response, so hold back the server's SETTINGS.
    there_writer.write(await reader.read(65536))
    await asyncio.gather(pump(reader, there_writer), pump(there_reader, writer), return_exceptions=True)


async def pump(reader, writer):
    try:
        while data := await reader.read(65536):
            writer.write(data)
    finally:
        writer.close()


async def error_of(awaitable):
    try:
        await awaitable
    except (modal.Error, OSError) as error:
        return type(error).__name__
    return None


async def typical_calls():
    client = await modal.Client.from_credentials.aio("ak-test", "as-test")
    await client.hello.aio()
    scores = modal.Dict.from_name("scores", client=client)
    await scores.put.aio("a", 1)
    await scores.put.aio("b", 2)
    seen = {
        "value": await scores.get.aio("a"),
        "keys": [key async for key in scores.keys.aio()],
        "error": await error_of(modal.Dict.from_name("other", client=client).hydrate.aio()),
        "tunnels": len(tunnels),
    }
    await client.close.aio()
    return seen


async def channel_alone():
    channel = ModalChannel("127.0.0.1", PORT, closed_error_message="closed")
    connected = [channel._connected]
    await channel.__connect__()
    connected.append(channel._connected)
    channel.release_connection()
    connected.append(channel._connected)
    stub, request = api_grpc.ModalClientStub(channel), api_pb2.DictGetOrCreateRequest(deployment_name="scores")
    await stub.DictGetOrCreate(request)
    connected.append(channel._connected)
    channel.close()
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        refused = await error_of(ModalChannel(*unused.getsockname()).__connect__())
    return {"connected": connected, "closed": await error_of(stub.DictGetOrCreate(request)), "refused": refused}


async def get_entry(port):
    async with ModalChannel("127.0.0.1", port) as channel:
        await api_grpc.ModalClientStub(channel).DictGet(api_pb2.DictGetRequest())


async def main():
    plane = ControlPlane()
    server = Server([plane])
    await server.start(sock=LISTENER)
    seen = {"library": ModalChannel.__base__.__module__, "direct": await typical_calls(), **await channel_alone()}
    seen["failures"] = await failures_of(get_entry)
    proxy = await asyncio.start_server(tunnel, "127.0.0.1", 0)
    os.environ["http_proxy"] = f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
    seen |= {"proxied": await typical_calls(), "headers": plane.headers}
    proxy.close()
    server.close()
    await server.wait_closed()
    print(json.dumps(seen))


asyncio.run(main())
