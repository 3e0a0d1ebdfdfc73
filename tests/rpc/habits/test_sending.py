"""What a program sends is what arrives, and it arrives while the program blocks. grpclib and grpcio are the controls.

The deliberate differences from them are listed under "When a message is sent" in ``docs/grpc/streams.md``.
"""

import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import anyio
import pytest

from orbit_net import sync
from orbit_net.client import Channel, WebProtocol
from orbit_net.server import Server
from support.certificates import Site
from support.habits import CHAT, DOWNLOAD, UPLOAD, Block, Peer, Sending, apis, deliver, path_of, send_on_stream
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

each_api = pytest.mark.parametrize(("api", "anyio_backend"), apis())
each_stream = pytest.mark.parametrize(
    ("side", "kind"),
    [("client", UPLOAD), ("client", CHAT), ("handler", DOWNLOAD), ("handler", CHAT)],
    ids=["upload", "chat requests", "download", "chat responses"],
)
one_way = pytest.mark.parametrize(
    ("side", "kind"), [("client", UPLOAD), ("handler", DOWNLOAD)], ids=["upload", "download"]
)
WINDOW = 65_535
EMPTY_SETTINGS = bytes.fromhex("000000040000000000")


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    return Site(tmp_path_factory.mktemp("site"))


@each_stream
@each_api
async def test_reused_message_and_buffer_arrive_as_they_were_sent(api, side, kind):
    """The messages exceed the window and the send queue together, so some sends wait."""
    contents = [bytes([number]) * 4_096 for number in range(70)]

    def reusing():
        message = Block(bytearray(4_096))
        for content in contents:
            message.data[:] = content
            yield message
        message.data[:] = bytes(4_096)

    peer = Peer(window=WINDOW)
    await deliver(api, side, kind, peer, reusing())
    assert peer.received == contents


def blocking_after(peer, bursts, size):
    """Yield bursts of messages, and block the thread after each until the peer has them."""
    sent = 0
    for length in bursts:
        for _ in range(length):
            sent += 1
            yield Block(bytes([sent]) * size)
        peer.wait_for(sent)


@each_stream
@each_api
async def test_messages_arrive_while_their_sender_blocks(api, side, kind):
    peer = Peer()
    await deliver(api, side, kind, peer, blocking_after(peer, [1, 1, 3, 1, 70, 1], 10))
    assert [data[0] for data in peer.received] == list(range(1, 78))


@pytest.mark.slow
@one_way
@each_api
async def test_messages_arrive_over_tls_while_their_sender_blocks(api, side, kind, site):
    peer = Peer(site)
    await deliver(api, side, kind, peer, blocking_after(peer, [1, 3, 1], 10))
    assert len(peer.received) == 5


@pytest.mark.timed
@pytest.mark.parametrize(("count", "size"), [(200, 1_024), (20, 20_480)])
@one_way
@each_api
async def test_sender_that_only_blocks_still_gets_new_flow_control_credit(api, side, kind, count, size):
    """The credit must be in the socket when the sender looks for it, which takes real time."""

    def paced():
        for message in blocking_after(peer, [1] * count, size):
            time.sleep(0.005)
            yield message

    peer = Peer(window=WINDOW)
    await deliver(api, side, kind, peer, paced())
    assert len(peer.received) == count


@each_api
async def test_metadata_that_changes_after_the_first_message_arrives_as_it_was(api):
    metadata = [("colour", "red")]

    def changing():
        yield Block()
        metadata[0] = ("colour", "blue")
        yield Block()

    peer = Peer()
    with peer.serving() as port:
        await api.send(peer, port, CHAT, changing(), metadata)
    assert peer.metadata["colour"] == "red"


EXITING = """
import os, sys, anyio
from support.habits import CONTROLS, OURS, UPLOAD, Block, Peer

def exiting():
    yield from [Block(b"first"), Block(b"last")]
    os._exit(0)

anyio.run((OURS | CONTROLS)[sys.argv[1]].send, Peer(), int(sys.argv[2]), UPLOAD, exiting())
"""


@pytest.mark.slow
@pytest.mark.once
@pytest.mark.parametrize(
    "name", ["native yield", "native blocking send", "grpclib adapter", "grpcio adapter send", "grpclib"]
)
def test_message_is_not_lost_if_its_process_exits_after_the_send(name):
    """The server is a bare socket, since one of gRPC may discard what precedes a lost connection."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        command = [sys.executable, "-c", EXITING, name, str(listener.getsockname()[1])]
        with subprocess.Popen(command, cwd=Path(__file__).parents[2]) as process:
            listener.settimeout(HANG)
            connection, _ = listener.accept()
            with connection:
                connection.sendall(EMPTY_SETTINGS)
                assert process.wait(HANG) == 0
                received = b""
                with suppress(ConnectionResetError):
                    while data := connection.recv(65_536):
                        received += data
    assert b"first" in received
    assert b"last" in received


@pytest.mark.parametrize("http2", [False, True], ids=["HTTP/1.1", "HTTP/2"])
async def test_requests_of_a_web_channel_arrive_while_their_sender_blocks(http2):
    peer = Peer()
    with sync.Server([peer], web=True) as server:
        [address] = server.listen("127.0.0.1:0")
        async with Channel(address, protocol=WebProtocol("connect", http_version="2" if http2 else "1.1")) as channel:
            await send_on_stream(channel, UPLOAD, blocking_after(peer, [1, 3, 1], 10), None)
    assert len(peer.received) == 5


@pytest.mark.parametrize("http2", [False, True], ids=["HTTP/1.1", "HTTP/2"])
async def test_responses_to_a_web_client_arrive_while_their_handler_blocks(http2):
    peer = Peer()

    def call(address):
        with sync.Channel(address, protocol=WebProtocol("connect", http_version="2" if http2 else "1.1")) as channel:
            for message in sync.Stub(channel)._unary_stream(path_of(DOWNLOAD), Block(), Block):
                peer.record(message)

    async with Server([Sending(blocking_after(peer, [1, 3, 1], 10))], web=True) as server:
        await anyio.to_thread.run_sync(call, *await server.listen("127.0.0.1:0"))
    assert len(peer.received) == 5
