"""What programs do with asyncio's own words: callbacks, clean-up after a cancellation, spies."""

# ruff: noqa: N802 - methods are called as in the proto

import asyncio
import logging
import sys
from unittest.mock import patch

from grpclib.client import Channel
from grpclib.server import Server
from relay.v1.relay_grpc import RelayBase, RelayStub
from relay.v1.relay_pb2 import Note, Reply


class Errors(logging.Handler):
    def __init__(self):
        super().__init__(logging.ERROR)
        self.texts = asyncio.Queue()

    def emit(self, record):
        self.texts.put_nowait(record.getMessage())


class Relay(RelayBase):
    def __init__(self):
        self.begun = asyncio.Event()
        self.log = asyncio.Queue()
        self.when_done = lambda: None

    async def Say(self, stream):
        note = await stream.recv_message()
        self.begun.set()
        try:
            await asyncio.sleep(3600)
        except asyncio.CancelledError:
            self.log.put_nowait("cancelled")
            await asyncio.sleep(0.02)
            self.log.put_nowait("cleaned up")
            if note.text == "raise":
                raise RuntimeError from None
            if note.text != "swallow":
                raise
        finally:
            await asyncio.sleep(0.02)
            self.log.put_nowait("done")
            self.when_done()

    async def Count(self, stream):
        await stream.recv_message()
        await stream.send_message(Reply())

    Sum = Chat = None


async def main():
    service, errors = Relay(), Errors()
    logging.getLogger().addHandler(errors)
    server = Server([service])
    await server.start("127.0.0.1", 0)
    port = server._server.sockets[0].getsockname()[1]
    channel = Channel("127.0.0.1", port)
    stub = RelayStub(channel)
    seen = []
    for text in ("", "raise", "swallow"):
        service.begun.clear()
        call = asyncio.create_task(stub.Say(Note(text=text)))
        await service.begun.wait()
        call.cancel()
        seen.append([await service.log.get() for _ in range(3)])
        if text == "raise":
            await errors.texts.get()
            seen.append(errors.texts.empty())

    with patch.object(Channel, "request", autospec=True, side_effect=Channel.request) as spy:
        await stub.Count(Note())
        seen.append(spy.call_count)

    service.begun.clear()
    call = asyncio.create_task(stub.Say(Note()))
    await service.begun.wait()
    if sys.version_info >= (3, 12):
        # There asyncio waits for the connections of a server too, and grpclib leaves it to the client to close them.
        service.when_done = channel.close
    asyncio.get_running_loop().call_later(0.01, server.close)
    await server.wait_closed()
    seen.append([service.log.get_nowait() for _ in range(3)])
    channel.close()
    await asyncio.gather(call, return_exceptions=True)
    logging.getLogger().removeHandler(errors)
    return seen
