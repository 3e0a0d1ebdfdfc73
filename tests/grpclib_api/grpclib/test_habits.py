"""Arguments, listeners and mistakes that are common in programs written for grpclib."""

import socket
from pathlib import Path

import anyio
import pytest
from grpclib.const import Cardinality, Status
from grpclib.events import SendTrailingMetadata, listen
from grpclib.exceptions import ProtocolError

from orbit_net.errors import ConfigurationError
from orbit_net.grpclib import _installed, client, server
from orbit_net.testing import virtual_time
from support.failing_peer import PATH, RawCodec
from support.raw_grpclib import Service, call, echo

pytestmark = [pytest.mark.once, pytest.mark.slow]


@pytest.mark.anyio
@pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="not applicable without Unix sockets")
async def test_unix_path_may_be_a_path_object(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # an absolute path may be too long
    async with server.Server([Service(echo)], codec=RawCodec()) as running:
        await running.start(path=Path("socket"))
        async with client.Channel(path=Path("socket"), codec=RawCodec()) as channel:
            assert await call(channel) == b"request"


def test_host_with_a_port_is_rejected_with_the_remedy():
    with pytest.raises(ConfigurationError, match=r"use Channel\(host, port\)"):
        client.Channel("127.0.0.1:5000")
    client.Channel("::1", 5000)


@pytest.mark.anyio
@pytest.mark.parametrize("status", [Status.DEADLINE_EXCEEDED, Status.UNKNOWN, Status.OK])
async def test_listener_sees_the_status_of_a_cancelled_handler_once(status):
    async def handler(stream):
        if status is Status.OK:
            await echo(stream)
            await stream.send_trailing_metadata()
        await anyio.sleep_forever()

    async def record(event):
        await anyio.sleep(0.1)
        seen.append(event.status)

    seen = []
    pair = _installed.ChannelFor([Service(handler)], RawCodec())
    async with virtual_time(), pair as channel:
        listen(pair._server, SendTrailingMetadata, record)
        if status is Status.DEADLINE_EXCEEDED:
            with pytest.raises(TimeoutError):
                await call(channel, timeout=5)
        else:
            with anyio.move_on_after(1):
                await call(channel, timeout=5)
        await anyio.sleep(10)
    assert seen == [status]


@pytest.mark.anyio
@pytest.mark.parametrize("receive", ["recv_message", "recv_initial_metadata", "recv_trailing_metadata"])
async def test_receive_is_rejected_until_a_task_has_sent(receive):
    async def send():
        await stream.send_message(b"request", end=True)

    async with virtual_time(), _installed.ChannelFor([Service(echo)], RawCodec()) as channel:
        stream = channel.request(PATH, Cardinality.STREAM_STREAM, bytes, bytes)
        async with stream, anyio.create_task_group() as tasks:
            with pytest.raises(ProtocolError, match="not sent yet"):
                await getattr(stream, receive)()
            tasks.start_soon(send)
            await anyio.sleep(1)
            assert await stream.recv_message() == b"request"
