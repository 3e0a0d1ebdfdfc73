"""Unauthenticated callers can neither hold concurrency slots nor discover hidden methods."""

import re
from pathlib import Path

import anyio
import pytest
from hyperframe.frame import DataFrame, HeadersFrame, RstStreamFrame

import orbit_net.interceptors
from orbit_net.errors import RpcError
from orbit_net.interceptors import BearerAuthentication, CallLogging, ConcurrencyLimit
from orbit_net.server import ServerSettings
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.rawpeer import message, raw_client, request_headers
from support.settle import until

pytestmark = pytest.mark.anyio

DOCS = Path(__file__).parents[3] / "docs"


@pytest.mark.once
@pytest.mark.parametrize("page", ["interceptors", "grpc/interceptors.md"])
def test_docs_list_authentication_before_the_concurrency_limit(page):
    text = orbit_net.interceptors.__doc__ if page == "interceptors" else (DOCS / page).read_text("utf-8")
    lists = [
        one for one in re.findall(r"interceptors=\[.*?\]|in this order.*", text, re.DOTALL) if "ConcurrencyLimit" in one
    ]
    assert lists
    assert [one for one in lists if one.find("BearerAuthentication") > one.index("ConcurrencyLimit")] == []


@pytest.mark.parametrize("documented", [True, False])
async def test_authenticating_first_keeps_bad_tokens_out_of_concurrency_slots(documented):
    """However many wait to be refused, whoever has a token is served; with the other order nobody would be."""
    go, asked = anyio.Event(), []

    async def verify(token):
        if token == "friend":
            return token
        asked.append(token)
        await go.wait()
        return None

    limit = ConcurrencyLimit(2)
    order = [CallLogging(), BearerAuthentication(verify), limit]
    async with in_memory(server_interceptors=order if documented else order[::-1]) as (_, _, stub):

        async def call(token, answer):
            with pytest.raises(RpcError) as caught:
                await stub.unary(b"x", metadata={"authorization": f"Bearer {token}"})
            assert caught.value.status is answer

        async with anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(call, "stranger", Status.UNAUTHENTICATED)
            await until(lambda: len(asked) == 2)
            assert limit.active == (0 if documented else 2)
            if documented:
                assert await stub.unary(b"x", metadata={"authorization": "Bearer friend"}) == b"x"
            else:
                await call("friend", Status.RESOURCE_EXHAUSTED)
            go.set()


async def verify(token):
    """Know one token."""
    return token == "friend"


async def answered(peer, path, fields, data, end):
    """Make a request, and return all that a client sees of the answer: frame by frame, with their flags and fields."""
    parts = [peer.data(1, part, end=end and part is data[-1]) for part in data] or [peer.data(1, end=end)]
    await peer.send(peer.headers(1, request_headers(path, **fields)), *parts)
    seen = []
    for stream_id in (1, 3):
        if stream_id == 3:  # whatever is said of the first one after its end comes before this answer
            await peer.send(peer.headers(3, request_headers(method="GET"), end=True))
        while not seen or seen[-1].stream_id != stream_id or "END_STREAM" not in seen[-1].flags:
            seen.append(await peer.read(HeadersFrame, DataFrame, RstStreamFrame))
    return [
        (type(frame), set(frame.flags), getattr(frame, "fields", None), getattr(frame, "error_code", None))
        for frame in seen
        if frame.stream_id == 1
    ]


REQUESTS = {
    "whole": ({}, [message(b"x")], True),
    "empty": ({}, [], True),
    "open": ({}, [message(b"x")], False),
    "several": ({}, [message(b"x"), message(b"y")], True),
    "large": ({}, [message(bytes(100_000))[:16_000]], False),
    "broken": ({}, [b"\xff" * 20], True),
    "wrong token": ({"authorization": "Bearer stranger"}, [message(b"x")], True),
    "bad token": ({"authorization": "Basic x"}, [message(b"x")], True),
    "encoding": ({"grpc_encoding": "zstd"}, [message(b"x", flag=1)], True),
    "timeout": ({"grpc_timeout": "x"}, [message(b"x")], True),
    "late": ({"grpc_timeout": "1S"}, [message(b"x")], True),
    "gzip": ({"grpc_accept_encoding": "gzip"}, [message(b"x")], True),
    "binary": ({"x-bin": "%"}, [message(b"x")], True),
    "no POST": ({"method": "GET"}, [message(b"x")], True),
    "no gRPC": ({"content_type": "text/plain"}, [message(b"x")], True),
}


PATHS = ["/test.Other/Unary", "/x", "/test.Echo/Unary", "/test.Echo/Count", "/test.Echo/Sum", "/test.Echo/Chat"]


@pytest.mark.slow
@pytest.mark.parametrize("headers", ["at-once", "first-request", "first-reply"])
@pytest.mark.parametrize("asked", REQUESTS)
@pytest.mark.usefixtures("virtual_time")
async def test_hidden_methods_look_like_unknown_ones_without_a_token(asked, headers):
    settings = ServerSettings(hide_methods=True, response_headers=headers)
    seen = []
    for path in ("/test.Echo/Nothing", *PATHS):
        async with raw_client(settings=settings, interceptors=[BearerAuthentication(verify)]) as (_, peer):
            seen.append(await answered(peer, path, *REQUESTS[asked]))
    assert all(one == seen[0] for one in seen)
    if asked in ("whole", "open", "wrong token"):
        assert dict(seen[0][0][2])["grpc-status"] == str(Status.UNAUTHENTICATED.value)


class Part(Echo):
    """Has no method ``Unary``."""

    def __mapping__(self):
        return {path: handler for path, handler in super().__mapping__().items() if not path.endswith("Unary")}


@pytest.mark.parametrize(
    ("hidden", "token", "status"),
    [
        (True, "friend", Status.UNIMPLEMENTED),
        (True, "stranger", Status.UNAUTHENTICATED),
        (False, "stranger", Status.UNIMPLEMENTED),
    ],
)
async def test_hide_methods_reveals_unimplemented_only_to_authenticated_callers(hidden, token, status):
    order = [BearerAuthentication(verify)]
    async with in_memory(Part(), settings=ServerSettings(hide_methods=hidden), server_interceptors=order) as (
        _,
        _,
        stub,
    ):
        with pytest.raises(RpcError) as caught:
            await stub.unary(b"x", metadata={"authorization": f"Bearer {token}"})
        assert caught.value.status is status
        assert ("Method not found: /test.Echo/Unary" in str(caught.value)) == (status is Status.UNIMPLEMENTED)
