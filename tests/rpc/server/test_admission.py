"""Connection limits, and accepting under resource exhaustion (CVE-2023-4785)."""

import errno
import logging
import re

import anyio
import pytest

from orbit_net._rpc.server.acceptor import Acceptor
from orbit_net._rpc.server.admission import Admission
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.server import ConnectionLimits, Server, ServerSettings
from support.echo import Echo, EchoStub, RawCodec
from support.memory import memory_pair
from support.settle import connections_of, until
from support.timeouts import HANG

pytestmark = pytest.mark.anyio


def test_connection_limits_default_to_1000_total_and_256_per_peer():
    assert ServerSettings().connections == ConnectionLimits(total=1_000, per_peer=256)


@pytest.mark.parametrize("name", ["total", "per_peer"])
def test_connection_limits_must_be_positive(name):
    with pytest.raises(ConfigurationError, match=f"{name} is 0"):
        ConnectionLimits(**{name: 0})


def test_admission_enforces_total_and_per_peer_limits_and_frees_slots():
    admission = Admission(ConnectionLimits(total=4, per_peer=2))
    assert [admission.enter("a"), admission.enter("a"), admission.enter("b")] == [None, None, None]
    assert "2 connections from a" in admission.enter("a")
    assert admission.enter(None) is None
    assert "4 connections" in admission.enter("c")
    admission.leave("a")
    assert re.search(r"3 open.*2 addresses", repr(admission))
    assert admission.enter("a") is None
    for host in ("a", "a", "b", None):
        admission.leave(host)
    assert re.search(r"0 open.*0 addresses", repr(admission))


def test_rejected_connections_are_logged_once_a_minute():
    admission = Admission(ConnectionLimits())
    assert [admission.to_log(now) for now in (5.0, 5.1, 64.9, 65.0, 65.5, 126.5)] == [1, 0, 0, 3, 0, 2]
    assert admission.refused == 6


async def test_connection_over_the_per_peer_limit_is_closed_immediately(caplog):
    settings = ServerSettings(connections=ConnectionLimits(per_peer=2))
    with caplog.at_level(logging.WARNING, "orbit_net.server"):
        async with Server([Echo()], codec=RawCodec(), settings=settings) as server:
            [target] = await server.listen("127.0.0.1:0")
            host, _, port = target.rpartition(":")
            async with Channel(target, codec=RawCodec()) as channel, await anyio.connect_tcp(host, int(port)):
                assert await EchoStub(channel).unary(b"x") == b"x"
                await until(lambda: len(connections_of(server)) == 2)
                for _ in range(3):
                    async with await anyio.connect_tcp(host, int(port)) as third:
                        with pytest.raises((anyio.EndOfStream, anyio.BrokenResourceError)):
                            await third.receive()
                assert await EchoStub(channel).unary(b"y") == b"y"
            await until(lambda: not connections_of(server))
            async with Channel(target, codec=RawCodec()) as channel:
                assert await EchoStub(channel).unary(b"z") == b"z"
    assert re.search(r"rejected 1 .* 2 connections.*127\.0\.0\.1", caplog.text)
    assert caplog.text.count("refused") <= 2  # a slow machine may need more than a second


class Exhausted:
    """A listener whose accept fails with ``code`` a number of times, and then gives a connection.

    ``disguised``: it fails as anyio's does on trio.
    """

    def __init__(self, code, times, transport, *, disguised):
        self._disguised = disguised
        self.tries = 0
        self._code = code
        self._times = times
        self._transport = transport

    async def accept(self):
        self.tries += 1
        if self.tries <= self._times:
            error = OSError(self._code, "no more of it")
            if self._disguised:
                raise anyio.BrokenResourceError from error
            raise error
        if self._transport is None:
            await anyio.sleep_forever()
        transport, self._transport = self._transport, None
        return transport

    async def aclose(self):
        """Nothing is open."""


async def accepted(code, *, times, disguised):
    """Accept through ``times`` failures; return the time that took, in seconds."""
    ours, theirs = memory_pair()
    served = anyio.Event()

    async def serve(transport):
        assert transport is theirs
        served.set()

    acceptor = Acceptor(ServerSettings(), serve, lambda: None)
    listener = Exhausted(code, times, theirs, disguised=disguised)
    before = anyio.current_time()
    async with anyio.create_task_group() as tasks:
        acceptor.start(tasks, listener)
        with anyio.fail_after(HANG):
            await served.wait()
        acceptor.stop()
    await ours.aclose()
    await theirs.aclose()
    assert listener.tries <= times + 2
    return anyio.current_time() - before


@pytest.mark.slow
@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM])
@pytest.mark.parametrize("disguised", [False, True])
async def test_accepting_pauses_when_the_system_is_exhausted(code, disguised):
    """No busy loop: a tenth of a second between the tries; and it goes on when there is something again."""
    assert await accepted(code, times=3, disguised=disguised) >= 3 * 0.1


@pytest.mark.parametrize("code", [errno.ECONNABORTED, errno.EPROTO])
@pytest.mark.parametrize("disguised", [False, True])
async def test_accepting_does_not_pause_for_a_client_that_is_gone(code, disguised):
    """Else clients that leave at once would keep the others out."""
    assert await accepted(code, times=1_000, disguised=disguised) < 0.1 * 1_000
