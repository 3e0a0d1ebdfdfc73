"""Certificates that change under running calls."""

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.server import Server
from support.certificates import Authority, NodeFiles
from support.echo import Echo, EchoStub, RawCodec

pytestmark = [pytest.mark.anyio, pytest.mark.stress]

CALLS = 1_000
WORKERS = 4
POLL = NodeFiles.POLL


class WhoCalls(Echo):
    """Answers with the serial number of the client's certificate."""

    async def chat(self, stream):
        await stream.send_message(b"%d" % stream.peer.certificate.serial_number)


class Traffic:
    """Calls on channels, one after the other on each, and the certificates of each one's newest connection."""

    def __init__(self, server, target, node):
        self.server = server
        self.target = target
        self.node = node
        self.calls = 0
        self.first = (0, 0)
        self.newest = {}
        self.over = False
        self.channels = []

    async def call(self, channel):
        """Return the serial numbers of the server's and of the client's certificate, by one call."""
        async with EchoStub(channel).chat() as stream:
            await stream.send_request(end=True)
            client = int(await stream.recv_message())
            self.calls += 1
            return stream.peer.certificate.serial_number, client

    async def steady(self):
        """Call on a connection that stays, and so shows the first certificates for ever."""
        async with Channel(self.target, codec=RawCodec(), tls=self.node.config()) as channel:
            self.channels.append(channel)
            self.first = await self.call(channel)
            [self.stays] = self.server._connections
            while not self.over:
                assert await self.call(channel) == self.first

    async def restless(self):
        """Call on a channel whose connections the server drains."""
        async with Channel(self.target, codec=RawCodec(), tls=self.node.config()) as channel:
            self.channels.append(channel)
            while not self.over:
                self.newest[channel] = await self.call(channel)

    async def drains(self):
        """Make handshakes happen: drain each connection but the one that stays."""
        while not self.over:
            for connection in self.server._connections.keys() - {self.stays}:
                # Only one in use: a GOAWAY in the handshake is a failed attempt.
                if connection.wire.state.last_peer_stream_id:
                    connection.drain()
            await anyio.sleep(POLL)

    async def until(self, condition):
        """Let calls go on until the condition holds."""
        with anyio.fail_after(60):
            while not condition():
                await anyio.sleep(POLL)


async def test_no_call_is_lost_while_certificates_change(tmp_path):
    """1,000 calls run while both sides change theirs three times, their authority too; later handshakes show the new.

    Some calls run on one connection that stays, others on channels that must connect again and again.
    """
    old, new = Authority("old"), Authority("new")
    ours, theirs = NodeFiles(tmp_path, "client", old), NodeFiles(tmp_path, "server", old)
    async with Server([WhoCalls()], codec=RawCodec(), tls=theirs.config()) as server:
        [target] = await server.listen("127.0.0.1:0")
        traffic = Traffic(server, target, ours)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(traffic.steady)
            await traffic.until(lambda: traffic.calls)
            assert traffic.first == (theirs.serial, ours.serial)
            for _ in range(WORKERS):
                tasks.start_soon(traffic.restless)
            tasks.start_soon(traffic.drains)
            await traffic.until(lambda: len(traffic.newest) == WORKERS)
            for step in range(3):
                before = traffic.calls
                # Trust the new authority one step before using it. A connection attempt keeps the CAs that it started
                # with, so each channel must first have connected with the certificates of that step.
                if step == 1:
                    for node in (ours, theirs):
                        node.trust(old, new)
                    for owner in (server, *traffic.channels):
                        owner.tls.reload()
                elif step == 2:
                    ours.authority = theirs.authority = new
                ours.renew()
                theirs.renew()
                expected = theirs.serial, ours.serial
                await traffic.until(lambda expected=expected: set(traffic.newest.values()) == {expected})
                await traffic.until(lambda before=before: traffic.calls >= before + CALLS // 3 + 1)
            traffic.over = True
    assert traffic.calls >= CALLS
    assert len(traffic.channels) == WORKERS + 1
