"""Descriptions of a lost connection are the same on both event loops, for reader and writer."""

import errno
import os
import socket
import ssl
import struct
from contextlib import suppress

import anyio
import pytest

from orbit_net._rpc.http2 import HeaderTemplate
from orbit_net._rpc.transport.security.tls_stream import TlsStream
from orbit_net._rpc.transport.sockets.loss import describe_loss
from orbit_net.errors import ConnectError, ConnectionLost, InternalError
from orbit_net.net import Connection, SocketStream
from orbit_net.server import Server
from support.loops import THREE_LOOPS
from support.memory import memory_pair
from support.settle import until

pytestmark = pytest.mark.anyio

REQUEST = HeaderTemplate([(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a.B/C"), (b"te", b"trailers")])
RESET = "the connection was reset by the peer"


def caused(error, cause):
    """Return ``error`` as an event loop raises it, with what the system said behind it."""
    error.__cause__ = cause
    return error


def meanwhile(error, context):
    """Return ``error`` as it is raised while another is handled."""
    error.__context__ = context
    return error


@pytest.mark.parametrize("depth", range(4))
@pytest.mark.parametrize("number", [errno.ECONNRESET, errno.EPIPE, errno.ECONNABORTED, errno.ESHUTDOWN])
def test_all_connection_reset_errnos_get_the_same_description(number, depth):
    error = OSError(number, os.strerror(number))
    for level in range(depth):
        error = (caused, meanwhile)[level % 2](anyio.BrokenResourceError(), error)
    assert describe_loss(error) == RESET


@pytest.mark.parametrize("depth", range(3))
@pytest.mark.parametrize("number", [errno.ETIMEDOUT, errno.EHOSTUNREACH, errno.ENETDOWN])
def test_other_os_errors_are_described_by_their_strerror(number, depth):
    error = OSError(number, os.strerror(number))
    for _ in range(depth):
        error = caused(anyio.BrokenResourceError(), error)
    assert describe_loss(error).endswith(f": {os.strerror(number)}")


def test_connection_loss_description_keeps_an_existing_error_message():
    alert = ssl.SSLError(1, "[SSL: TLSV1_ALERT_UNKNOWN_CA] tlsv1 alert unknown ca")
    assert describe_loss(caused(anyio.BrokenResourceError("the server refused our certificate"), alert)) == (
        "the server refused our certificate"
    )
    assert "unknown ca" in describe_loss(alert)
    assert describe_loss(OSError("no number")) == "no number"


def test_connection_loss_without_a_message_gets_a_generic_description():
    for error in (anyio.BrokenResourceError(), anyio.ClosedResourceError(), OSError()):
        assert describe_loss(error) == "the connection was lost"
    endless = anyio.BrokenResourceError()
    endless.__context__ = other = anyio.BrokenResourceError()
    other.__context__ = endless
    assert describe_loss(endless) == "the connection was lost"


class Rude:
    """A listener of one connection that is ended by a RST, as a process that is killed under load ends its own."""

    def __init__(self, listener):
        self.port = listener.getsockname()[1]
        self._listener = listener
        self._socket = None
        self.taken = None

    async def take(self):
        """Accept the connection."""
        await anyio.wait_readable(self._listener)
        self._socket, _ = self._listener.accept()
        self._socket.setblocking(False)
        self.taken = SocketStream(self._socket)

    async def reset(self):
        """End it; a stream of anyio's might say the end of its data before."""
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        await self.taken.aclose()


@pytest.fixture
async def rude():
    """A :class:`Rude`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setblocking(False)
        rude = Rude(listener)
        yield rude
        if rude.taken is not None:
            await anyio.aclose_forcefully(rude.taken)


SEES_RESETS = pytest.mark.parametrize(
    "anyio_backend", ["asyncio", pytest.param("trio", marks=pytest.mark.wine_gap("after a poll, a reset reads as EOF"))]
)


@SEES_RESETS
@pytest.mark.parametrize("writing", [False, True])
async def test_tcp_reset_is_described_the_same_by_reader_and_writer(rude, writing):
    stream = await anyio.connect_tcp("127.0.0.1", rude.port)
    await rude.take()
    connection = Connection(stream, client=True)
    call = connection.open_stream(REQUEST)
    if writing:
        await rude.reset()
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(connection.run)
        if not writing:
            await until(lambda: connection.writer.idle)
            await rude.reset()
        await connection.wait_closed()
    assert isinstance(connection.error, ConnectionLost)
    assert str(connection.error) == call.failure.message == RESET
    call.release()


@SEES_RESETS
@pytest.mark.parametrize("kind", ["reset", "closed"])
async def test_interrupted_tls_handshake_distinguishes_reset_from_close(kind, rude):
    stream = await anyio.connect_tcp("127.0.0.1", rude.port)
    await rude.take()
    context = ssl.create_default_context()
    with pytest.raises(ConnectError) as caught:
        async with anyio.create_task_group() as tasks:

            async def leave():
                await rude.taken.receive()
                await (rude.reset() if kind == "reset" else rude.taken.aclose())

            tasks.start_soon(leave)
            try:
                await TlsStream(stream, context, host="localhost").handshake()
            except ConnectError as error:
                failure = error
            tasks.cancel_scope.cancel()
        raise failure
    assert "handshake" in str(caught.value)
    assert {"reset": RESET, "closed": "server closed"}[kind] in str(caught.value)


@pytest.mark.slow
@pytest.mark.parametrize("method", ["send", "receive"])
@pytest.mark.parametrize("error", [anyio.BrokenResourceError, anyio.ClosedResourceError])
async def test_bare_byte_stream_error_fails_calls_with_a_generic_description(method, error, monkeypatch):
    async def fail(*arguments):
        raise error

    ours, theirs = memory_pair()
    connection = Connection(ours, client=True)
    monkeypatch.setattr(ours, method, fail)
    call = connection.open_stream(REQUEST)
    await connection.run()
    assert str(connection.error) == call.failure.message == "the connection was lost"
    await theirs.aclose()


@THREE_LOOPS
@pytest.mark.parametrize("passes", [0, 5])
async def test_server_logs_no_error_for_a_stream_of_anyio_that_was_reset(rude, passes, caplog):
    stream = await anyio.connect_tcp("127.0.0.1", rude.port)
    await rude.take()
    await rude.reset()
    with suppress(anyio.BrokenResourceError):
        for _ in range(passes):
            await stream.send(b"x")
    async with Server([]) as server:
        await server.serve_stream(stream)
    assert "ERROR" not in caplog.text


@THREE_LOOPS
async def test_runtime_error_of_an_open_stream_is_an_internal_error(rude, monkeypatch, caplog):
    async def fail():
        raise RuntimeError("a bug")

    stream = await anyio.connect_tcp("127.0.0.1", rude.port)
    await rude.take()
    monkeypatch.setattr(stream, "send_eof", fail)
    connection = Connection(stream, client=True)
    connection.close()
    await connection.run()
    assert isinstance(connection.error, InternalError)
    assert "a bug" in caplog.text
