"""Tests of a service, without a port: pytest runs them on asyncio and on trio."""

import pytest

from generated.greeter import Hello, Reply
from generated.greeter.services import GreeterBase, GreeterStub
from orbit_net.errors import RpcError
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor

pytestmark = pytest.mark.anyio


class Greeter(GreeterBase):
    """The service under test."""

    async def say(self, request: Hello) -> Reply:
        """Return a greeting."""
        if not request.name:
            current_call().abort(Status.INVALID_ARGUMENT, "nobody has no name")
        return Reply(text=f"Hello, {request.name}")


async def test_greets() -> None:
    """The response contains the name."""
    async with ChannelFor([Greeter()]) as channel:
        assert await GreeterStub(channel).say(Hello(name="Ada")) == Reply(text="Hello, Ada")


async def test_refuses() -> None:
    """An empty name is rejected."""
    async with ChannelFor([Greeter()]) as channel:
        with pytest.raises(RpcError, match="nobody has no name"):
            await GreeterStub(channel).say(Hello())
