"""An exception that no layer expects in a connection attempt fails the call."""

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.status import Status
from support.echo import EchoStub, RawCodec
from support.patience import HANG

pytestmark = pytest.mark.anyio


async def test_lookup_that_raises_fails_the_call_with_unavailable(monkeypatch):
    async def broken(*_, **__):
        raise RuntimeError("cannot schedule new futures")

    monkeypatch.setattr(anyio, "getaddrinfo", broken)
    channel = await Channel("localhost:1", codec=RawCodec(), proxy=None).open()
    with anyio.fail_after(HANG), pytest.raises(RpcError, match="cannot schedule new futures") as raised:
        await EchoStub(channel).unary(b"")
    assert raised.value.status is Status.UNAVAILABLE
    await channel.aclose()
