"""A server that is started twice, or where it cannot be; one that is closed too early; signals that end it."""

import os
import signal
import socket

from grpclib.client import Channel
from grpclib.server import Server
from grpclib.utils import graceful_exit
from relay.v1.relay_grpc import RelayBase


class Relay(RelayBase):
    Say = Count = Sum = Chat = None


def raised_by(function, *args, **options):
    try:
        function(*args, **options)
    except Exception as error:  # noqa: BLE001 - which it is, is the question
        return [kind for kind in (ValueError, TypeError, RuntimeError) if isinstance(error, kind)]


async def raised_in(function, *args, **options):
    try:
        await function(*args, **options)
    except Exception as error:  # noqa: BLE001 - likewise
        return [kind for kind in (ValueError, OSError, RuntimeError) if isinstance(error, kind)]


async def main():
    server = Server([Relay()])
    seen = [
        raised_by(Channel, "localhost", path="/tmp/socket"),
        raised_by(server.close),
        await raised_in(server.wait_closed),
        await raised_in(server.start),
        await raised_in(server.start, "localhost", path="/tmp/socket"),
        await raised_in(server.start, path="/nowhere/at/all/socket"),
    ]

    server = Server([Relay()])
    with socket.create_server(("127.0.0.1", 0)) as taken:
        seen.append(await raised_in(server.start, "127.0.0.1", taken.getsockname()[1]))
    with graceful_exit([server], signals={signal.SIGUSR1}):
        await server.start("127.0.0.1", 0, reuse_address=True, reuse_port=True)
        seen.append(await raised_in(server.start, "127.0.0.1", 0))
        os.kill(os.getpid(), signal.SIGUSR1)
        await server.wait_closed()
    seen += [signal.getsignal(signal.SIGUSR1), await raised_in(server.start, "127.0.0.1", 0)]

    given = socket.socket()
    given.bind(("127.0.0.1", 0))
    local = socket.socket(socket.AF_UNIX)
    local.bind("\0" + given.getsockname()[0] + str(given.getsockname()[1]))
    for options in ({"sock": given}, {"sock": local}, {"host": "localhost", "family": socket.AF_INET}, {"port": 0}):
        async with Server([Relay()]) as server:
            await server.start(**options)
            seen.append({raw.family for raw in server._server.sockets})
    return seen
