"""Plain HTTP/1.1 heads and cached plans give the calls and responses that h11 and the dispatcher give."""

import gzip
import re
from contextlib import suppress
from random import Random
from unittest import mock

import anyio
import pytest

from orbit_net._rpc.server.web.dispatcher import Dispatcher
from orbit_net._rpc.server.web.heads import PlainHeads
from orbit_net._rpc.server.web.http1 import Http1Connection
from orbit_net.server import Server, ServerSettings, WebSettings
from orbit_net.testing import memory_pair
from support.settle import turns
from support.timeouts import HANG
from support.web import JSON, Notes, web_client

pytestmark = pytest.mark.anyio

START = {b"Host": b"a", b"Content-Type": b"application/json", b"user-agent": b"one"}
CHOICES = {
    b"Host": [b"b:80", b"", b"a b", None],
    b"Content-Type": [b"application/json; charset=utf-8", b"application/proto", b"text/plain", None],
    b"user-agent": [b"two", b" a:  b ", b"", None],
    b"origin": [b"https://good.example", b"https://evil.example"],
    b"connect-timeout-ms": [b"1000000", b"9000000", b"soon"],
    b"content-encoding": [b"gzip", b"identity", b"br"],
    b"accept-encoding": [b"gzip", b"gzip;q=0"],
    b"grpc-previous-rpc-attempts": [b"1", b"2"],
    b"key-bin": [b"YQ", b"Yg", b"!!"],
    b"cookie": [b"a=1", b" a=2; b=x: y  ", b"\xe9", b"a\tb"],
    b"padding": [b"p" * 600, b"p" * 1_000],
    b"Connection": [b"keep-alive", b"close"],
}
ODD_LINES = [
    *(b"Content-Length: " + value for value in (b"2", b"02", b"+2", b"2, 2", b"", b"0" * 30)),
    *(b"Transfer-Encoding: chunked", b"transfer-encoding : chunked", b"Upgrade: h2c", b"HOST: b", b"", b": x"),
    *(
        b" folded: x",
        b"bare",
        b"tight:x",
        b"a: b\nc: d",
        b"a: b\rc: d",
        b"a: \0",
        b"a: b\n",
        b"a: b\r\n" * 70 + b"c: d",
    ),
    *[b"accept-encoding: gzip", b"content-encoding: gzip", b"cookie: c=3"] * 3,
]
LINES = [b"POST /test.Notes/Write HTTP/1.1"] * 20 + [
    b"POST /test.Notes/Put?a=b HTTP/1.1",
    b"POST /test.Notes/Unknown HTTP/1.1",
    b"GET /test.Notes/Read?encoding=json&message=%7B%7D HTTP/1.1",
    b"OPTIONS /test.Notes/Write HTTP/1.1",
    b"POST http://b/test.Notes/Write HTTP/1.1",
    b"POST /test.Notes/Write HTTP/1.0",
]
END = b"\0" * 2_000 + b"\r\n\r\n\0\r\n\r\n"
"""Completes any head or body, and then makes the server close the connection."""


def request_pieces(chance, number, usual):
    """Return a request that differs a little from ``usual``, in the pieces in which it is sent."""
    fields = dict(usual)
    for name in chance.sample(list(CHOICES), chance.choice([0, 0, 1, 1, 2])):
        fields[name] = chance.choice(CHOICES[name])
    body = b'{"service":"%s"}' % (b"s" * chance.choice([1, 90, 1_500]))
    if fields.get(b"content-encoding") == b"gzip":
        body = gzip.compress(body, mtime=0)
    fields |= {b"x-any-id": b"%d" % number, b"Content-Length": b"%d" % len(body)}
    lines = [b"%s: %s" % field for field in fields.items() if field[1] is not None]
    if chance.random() < 0.15:
        lines.insert(chance.randrange(len(lines) + 1), chance.choice(ODD_LINES))
    head = bytearray(b"\r\n".join([chance.choice(LINES), *lines, b"", b""]))
    if chance.random() < 0.08:
        head[chance.randrange(len(head) - 12)] = chance.choice(b"\0\t\n\r :;,A\x7f\x80")
    data = bytes(head) + body
    # The response to an incomplete head above the limit would depend on when its rest arrives.
    cut = chance.choice([0, 0, 0, len(head), len(data) - 1, chance.randrange(min(len(data), 300))])
    return list(filter(None, [data[:cut], data[cut:]]))


def conversation(chance):
    name = chance.choice(list(CHOICES))
    usual = START | {name: CHOICES[name][0]}
    pieces = [piece for number in range(8) for piece in request_pieces(chance, number, usual)]
    joined = chance.randrange(len(pieces))  # a pipelined request, or the end of a body with the next head
    pieces[joined : joined + 2] = [b"".join(pieces[joined : joined + 2])]
    return pieces


async def observe(conversations):
    """Return what the handlers and the client of each connection have seen."""
    seen = []

    async def hook(call):
        timeout = call.deadline and round(call.deadline.time_remaining(), -3)
        seen.append((call.method, list(call.raw_metadata), list(call.metadata.items()), call.user_agent, timeout))
        seen.append(call.previous_attempts)

    settings = ServerSettings(max_header_list=1_024, compression="gzip")
    server = Server([Notes(hook)], web=WebSettings(cors_origins=["https://good.example"]), settings=settings)
    with anyio.fail_after(HANG):
        async with server, anyio.create_task_group() as tasks:
            for pieces in conversations:
                ours, theirs = memory_pair()
                tasks.start_soon(server.serve_stream, theirs)
                with suppress(anyio.BrokenResourceError):
                    for piece in [*pieces, END]:
                        await ours.send(piece)
                        await turns(4)
                seen.append(re.sub(rb"date: .*", b"", b"".join([data async for data in ours])))
                await ours.aclose()
    return seen


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "count"), [(1, 4), pytest.param(2, 40, marks=pytest.mark.slow)])
async def test_varied_and_malformed_requests_have_the_same_outcome_as_with_h11(seed, count):
    chance = Random(seed)
    conversations = [conversation(chance) for _ in range(count)]
    fast = await observe(conversations)
    with mock.patch.object(PlainHeads, "parse", return_value=None):
        assert fast == await observe(conversations)
    assert sum(one.count(b"HTTP/1.1 200") for one in fast if isinstance(one, bytes)) > count


@pytest.mark.slow
async def test_each_header_after_a_cached_plan_has_the_same_outcome_as_with_h11():
    def request(number, fields, *odd):
        body = gzip.compress(b"{}", mtime=0) if fields.get(b"content-encoding") == b"gzip" else b"{}"
        fields = START | {b"x-any-id": b"%d" % number, b"Content-Length": b"%d" % len(body)} | fields
        lines = [b"%s: %s" % field for field in fields.items() if field[1] is not None]
        return b"\r\n".join([LINES[0], *lines, *odd, b"", body])

    changes = [{name: value} for name, values in CHOICES.items() for value in values]
    conversations = [[request(1, {}), request(2, one), request(3, one), request(4, {})] for one in changes]
    for fields in {b"content-encoding": b"gzip"}, {b"Content-Length": None}:
        conversations += [[request(1, fields), request(2, fields, line)] for line in dict.fromkeys(ODD_LINES)]
    fast = await observe(conversations)
    with mock.patch.object(PlainHeads, "parse", return_value=None):
        assert fast == await observe(conversations)


@pytest.mark.parametrize("name", ["traceparent", "x-never-heard-of", "authorization"])
async def test_new_value_in_each_request_needs_neither_h11_nor_a_new_plan(name):
    values, seen = ["a", "b", "much longer", "", "a"], []

    async def hook(call):
        seen.append(call.metadata[name])

    with (
        mock.patch.object(Http1Connection, "_parse_head") as parse_with_h11,
        mock.patch.object(Dispatcher, "begin", autospec=True, side_effect=Dispatcher.begin) as begin,
    ):
        async with web_client("http1", Notes(hook)) as client:
            for value in values:
                assert (await client.post("Write", b"{} " + b" " * len(value), JSON | {name: value})).status == 200
    assert seen == values
    assert begin.call_count == 1
    assert not parse_with_h11.called


async def test_client_that_waits_for_100_continue_gets_it():
    async with web_client("http1") as client:
        await client.send("POST", "/test.Notes/Write", JSON | {"content-length": 2, "expect": "100-continue"}, b"")
        assert await client.stream.receive() == b"HTTP/1.1 100 Continue\r\n\r\n"
