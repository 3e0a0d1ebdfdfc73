"""The manual's recipes for reconnecting and for refreshing a token, run together."""

import random
import re
from contextlib import aclosing
from pathlib import Path
from types import SimpleNamespace

import anyio
import pytest

from orbit_net.errors import CallReset, RpcError
from orbit_net.health import OrbitHealthService
from orbit_net.proto.orbit.shared import HealthCheckRequest
from orbit_net.proto.orbit.shared.services import HealthServiceStub
from orbit_net.server import current_call
from orbit_net.status import Status
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec

pytestmark = [pytest.mark.anyio, pytest.mark.once, pytest.mark.usefixtures("virtual_time")]


class Tokens:
    current = 0

    async def refresh(self):
        self.current += 1
        return self.current


class StoryCodec(RawCodec):
    def decode(self, data, message_type):
        return SimpleNamespace(number=int(data))


class News(Echo):
    """Each token is valid for one call, which gets the next number of ``stories`` and lasts a minute."""

    def __init__(self, valid, stories):
        self.valid, self.stories = valid, stories

    async def count(self, request):
        call = current_call()
        if call.metadata["authorization"] == f"Bearer {self.valid}":
            if not self.stories:
                call.abort(Status.NOT_FOUND, "the feed has ended")
            for step in range(self.stories.pop(0)):
                yield b"%d" % (request.number + step + 1)
            await anyio.sleep(60)
            self.valid += 1
        call.abort(Status.UNAUTHENTICATED, "the token has expired")


async def followed(news):
    shown = []
    names = {**globals(), "tokens": Tokens(), "show": shown.append, "random": random.Random(1), "NewsStub": None}
    names["CallReset"] = CallReset
    names["Topic"] = lambda after: b"%d" % after
    for page in (Path(__file__).parents[2] / "docs/grpc").glob("*.md"):
        for code in re.findall(
            r"```py\n(async def (?:follow|refresh_token)\(.*?)```", page.read_text("utf-8"), re.DOTALL
        ):
            exec(code, names)
    async with ChannelFor([news], codec=StoryCodec(), interceptors=[names["refresh_token"]]) as channel:
        with pytest.raises(RpcError) as caught:
            await names["follow"](SimpleNamespace(subscribe=EchoStub(channel).count))
    return [story.number for story in shown], caught.value.status


async def test_subscriber_survives_tokens_that_expire_before_a_stream_during_one_and_on_a_quiet_one():
    assert await followed(News(1, [2, 0, 0, 0, 0, 1])) == ([1, 2, 3], Status.NOT_FOUND)


async def test_subscriber_stops_when_new_tokens_are_rejected_too():
    assert await followed(News(-1, [1])) == ([], Status.UNAUTHENTICATED)


async def test_subscriber_stops_at_a_status_of_internal():
    class Broken(Echo):
        async def count(self, request):
            yield b"1"
            current_call().abort(Status.INTERNAL, "a bug")

    assert await followed(Broken()) == ([1], Status.INTERNAL)


async def test_health_service_of_the_manual_learns_that_a_watcher_has_come_and_gone():
    page = (Path(__file__).parents[2] / "docs/transports/health.md").read_text("utf-8")
    [code] = re.findall(r"```py\n(class Health\(.*?)```", page, re.DOTALL)
    names = {**globals(), "aclosing": aclosing, "OrbitHealthService": OrbitHealthService, "watchers": set()}
    exec(code, names)
    async with ChannelFor([names["Health"]()]) as channel:
        async with HealthServiceStub(channel).watch(HealthCheckRequest()) as responses:
            assert (await anext(responses)).status.name == "SERVING"
            assert len(names["watchers"]) == 1
        await anyio.sleep(30)
        assert names["watchers"] == set()
