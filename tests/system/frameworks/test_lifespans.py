"""Lifespan helpers that open and close resources with a web application."""

from contextlib import asynccontextmanager

import anyio
import pytest

from orbit_net._base.aio.lifecycle import Openable
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError
from orbit_net.frameworks import cleanup_ctx, lifespan, with_lifespan
from orbit_net.server import Server, current_call
from support.echo import Echo, EchoStub, RawCodec

pytestmark = pytest.mark.anyio


class Life(Openable):
    """Notes what becomes of it."""

    def __init__(self, name, seen, error=None):
        self.name, self.seen, self.error = name, seen, error

    async def open(self):
        if self.error is not None:
            raise self.error
        self.seen.append(f"+{self.name}")
        return self

    async def aclose(self):
        await anyio.lowlevel.checkpoint()
        self.seen.append(f"-{self.name}")


async def answer(application, *received):
    """Return what an ASGI application says to what it is sent."""
    sent, messages = [], iter(received)

    async def receive():
        return next(messages)

    async def send(message):
        sent.append((message["type"], message.get("message")))

    try:
        await application({"type": "lifespan"}, receive, send)
    except LookupError as error:
        sent.append(error)
    return sent


CONTEXTS = {
    "lifespan": lambda *lives: lifespan(*lives)(None),
    "cleanup_ctx": lambda *lives: asynccontextmanager(cleanup_ctx(*lives))(None),  # as aiohttp does
}


@pytest.mark.parametrize("kind", CONTEXTS)
async def test_lifespan_opens_resources_in_order_and_closes_them_in_reverse(kind):
    seen = []
    async with CONTEXTS[kind](Life("a", seen), lambda: Life("b", seen)):
        assert seen == ["+a", "+b"]
    assert seen == ["+a", "+b", "-b", "-a"]


@pytest.mark.parametrize("kind", CONTEXTS)
async def test_failed_lifespan_startup_closes_the_resources_already_opened(kind):
    """And the error is that of the start."""
    seen = []
    with pytest.raises(LookupError):
        async with CONTEXTS[kind](Life("a", seen), Life("b", seen, LookupError("no b"))):
            seen.append("never")
    assert seen == ["+a", "-a"]


async def test_lifespan_state_gets_new_resources_from_factories_on_each_start():
    seen = []
    context = lifespan(Life("a", []), first=lambda: Life("b", seen), second=lambda: Life("c", seen))
    for _ in range(2):
        async with context(None) as state:
            assert {name: life.name for name, life in state.items()} == {"first": "b", "second": "c"}
    assert seen == ["+b", "+c", "-c", "-b"] * 2
    async with lifespan(Life("a", []))(None) as state:
        assert state is None


async def test_with_lifespan_handles_lifespan_events_and_forwards_other_scopes():
    seen = []

    async def application(scope, receive, send):
        seen.append(scope["type"])

    whole = with_lifespan(application, Life("a", seen))
    await whole({"type": "http"}, None, None)
    told = await answer(whole, {"type": "lifespan.startup"}, {"type": "lifespan.shutdown"})
    assert told == [("lifespan.startup.complete", None), ("lifespan.shutdown.complete", None)]
    assert seen == ["http", "+a", "-a"]
    told = await answer(with_lifespan(application, Life("a", [], LookupError("no a"))), {"type": "lifespan.startup"})
    assert told[0] == ("lifespan.startup.failed", "no a")
    assert isinstance(told[1], LookupError)


async def test_second_lifespan_start_with_the_same_channel_is_rejected():
    context = lifespan(Channel("127.0.0.1:1"))
    async with context(None):
        pass
    with pytest.raises(ConfigurationError, match=r"channel.*once"):
        async with context(None):
            pass


@pytest.mark.parametrize("give", [lifespan, cleanup_ctx, lambda life: with_lifespan(None, life)])
def test_lifespan_rejects_an_argument_that_cannot_be_opened(give):
    with pytest.raises(ConfigurationError, match="'localhost:1'"):
        give("localhost:1")


@pytest.mark.parametrize("kind", CONTEXTS)
async def test_call_that_is_open_at_shutdown_is_answered(kind):
    begun, draining, replies = anyio.Event(), anyio.Event(), []

    class UntilDrained(Echo):
        async def unary(self, request):
            current_call().on_drain(draining.set)
            begun.set()
            await draining.wait()
            return request

    async def call(target):
        async with Channel(target, codec=RawCodec()) as channel:
            replies.append(await EchoStub(channel).unary(b"answered"))

    server = Server([UntilDrained()], codec=RawCodec())
    async with anyio.create_task_group() as tasks, CONTEXTS[kind](server):
        tasks.start_soon(call, *await server.listen("127.0.0.1:0"))
        await begun.wait()
    assert replies == [b"answered"]


async def test_failed_lifespan_startup_closes_resources_without_draining_them():
    class Drainable(Life):
        async def drain(self):
            self.seen.append("drained")

    seen = []
    with pytest.raises(LookupError):
        async with lifespan(Drainable("a", seen), Life("b", seen, LookupError()))(None):
            pass
    assert seen == ["+a", "-a"]
