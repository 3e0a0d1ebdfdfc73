"""Socket options that the system defines but rejects, as Wine does."""

import errno
import logging
import socket

import pytest

from support.echo import running

pytestmark = pytest.mark.anyio


async def test_unsupported_socket_options_are_logged_and_do_not_fail_the_connection(monkeypatch, caplog):
    real, rejecting = socket.socket.setsockopt, set()

    def setsockopt(self, level, option, *value):
        if level == socket.IPPROTO_TCP or (level, option) == (socket.SOL_SOCKET, socket.SO_KEEPALIVE):
            rejecting.add(self.getsockname())
            raise OSError(errno.ENOPROTOOPT, "Protocol not available")
        return real(self, level, option, *value)

    caplog.set_level(logging.DEBUG, "orbit_net.net")
    async with running() as (_, _, stub):
        monkeypatch.setattr(socket.socket, "setsockopt", setsockopt)
        assert await stub.unary(b"x") == b"x"
    assert len(rejecting) == 2  # the client's socket and the server's
    assert "Protocol not available" in caplog.text
