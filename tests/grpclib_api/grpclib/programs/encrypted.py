"""TLS by contexts of one's own, with certificates of both sides; the files are in the current folder."""

# ruff: noqa: N802 - methods are called as in the proto

import ssl

from grpclib.client import Channel
from grpclib.config import Configuration
from grpclib.server import Server
from relay.v1.relay_grpc import RelayBase, RelayStub
from relay.v1.relay_pb2 import Note, Reply


class Relay(RelayBase):
    async def Say(self, stream):
        await stream.recv_message()
        certificate = stream.peer.cert()
        await stream.send_message(Reply(text="" if certificate is None else str(certificate["subject"])))

    Count = Sum = Chat = None


def context_of(purpose, *, alpn, certificate=True):
    context = ssl.create_default_context(purpose, cafile="ca.crt")
    if certificate:
        context.load_cert_chain("server.crt", "server.key")
    if alpn:
        context.set_alpn_protocols(["h2"])
    return context


async def call(server_context, client_context, config=None, host="localhost"):
    server = Server([Relay()])
    await server.start("127.0.0.1", 0, ssl=server_context)
    port = server._server.sockets[0].getsockname()[1]
    try:
        async with Channel(host, port, ssl=client_context, config=config) as channel:
            return (await RelayStub(channel).Say(Note())).text
    except OSError:
        return "no connection"
    finally:
        server.close()
        await server.wait_closed()


async def main():
    seen = []
    for alpn in (True, False):
        there = context_of(ssl.Purpose.CLIENT_AUTH, alpn=alpn)
        there.verify_mode = ssl.CERT_OPTIONAL
        seen.append(await call(there, context_of(ssl.Purpose.SERVER_AUTH, alpn=alpn)))
        seen.append(await call(there, context_of(ssl.Purpose.SERVER_AUTH, alpn=alpn, certificate=False)))
    here = context_of(ssl.Purpose.SERVER_AUTH, alpn=True)
    seen.append(await call(there, here, Configuration(ssl_target_name_override="elsewhere")))
    seen.append(await call(there, here, Configuration(ssl_target_name_override="localhost"), host="127.0.0.1"))
    paths = ssl.DefaultVerifyPaths("ca.crt", None, "", "", "", "")
    seen.append(await call(there, paths))
    seen.append(await call(there, True))
    return seen
