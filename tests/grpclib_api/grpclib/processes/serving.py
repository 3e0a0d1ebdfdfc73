"""A server in the shape of grpclib's README, as a program: the event loop, and what it does, are its arguments."""

# ruff: noqa: N802 - methods are called as in the proto

import sys

import anyio
from grpclib.server import Server
from grpclib.utils import graceful_exit
from relay.v1.relay_grpc import RelayBase
from relay.v1.relay_pb2 import Reply

LOOP, STAGE = sys.argv[1:]


class Relay(RelayBase):
    async def Say(self, stream):
        note = await stream.recv_message()
        await stream.send_message(Reply(text=f"Hello, {note.text}!"))

    Count = Sum = Chat = None


async def main(*, host="127.0.0.1"):
    server = Server([Relay()])
    with graceful_exit([server]):
        if STAGE == "early":
            print("Not yet", flush=True)
            await anyio.sleep_forever()
        await server.start(host, 0)
        print(server._server.sockets[0].getsockname()[1], flush=True)
        await server.wait_closed()
        print("Server closed", flush=True)
        if STAGE == "twice":
            await anyio.sleep_forever()


if __name__ == "__main__":
    anyio.run(main, backend=LOOP)
