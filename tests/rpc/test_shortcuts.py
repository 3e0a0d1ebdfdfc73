"""Differential tests: each optimisation gives the same result as the plain path that it replaces."""

import asyncio
import sys
from contextvars import ContextVar
from random import Random

import anyio
import pytest
from grpclib import GRPCError

from orbit_net._base.aio.backend import resume_now
from orbit_net._base.aio.steps import in_steps
from orbit_net._rpc.client.response import outcome_of
from orbit_net._rpc.http2.header_block import HeaderBlock
from orbit_net._rpc.http2.hpack import HeaderDecoder, HeaderEncoder, HeaderTemplate, list_size
from orbit_net._rpc.server.request import metadata_of, read_request
from orbit_net._rpc.server.web import dispatcher, http1, plain, protocols, responses
from orbit_net._rpc.server.web.heads import PlainHeads
from orbit_net.server import ServerSettings, current_call
from orbit_net.status import Status
from support.echo import Echo
from support.memory import in_memory
from support.settle import until
from support.web import Notes, web_client

pytestmark = pytest.mark.anyio

variable = ContextVar("variable", default="unset")
REQUEST = [(b":method", b"POST"), (b":path", b"/test.Echo/Unary"), (b"content-type", b"application/grpc")]


def test_cached_header_blocks_equal_freshly_parsed_ones():
    random, encoder, decoder = Random(1), HeaderEncoder(), HeaderDecoder(65_536)
    handlers, settings = Echo().__mapping__(), ServerSettings(max_header_list=1_024)
    start = [(b":method", b"POST"), (b":scheme", b"http"), (b":authority", b"a")]
    templates = [
        HeaderTemplate([*start, (b":path", path), (b"content-type", b"application/grpc")])
        for path in (b"/test.Echo/Unary", b"/test.Echo/Sum", b"/unknown")
    ]
    choices = {
        b"grpc-timeout": [b"10m", b"20m", b"1S", b"10x"],
        b"traceparent": [b"a", b"b", b"c" * 700],
        b"grpc-encoding": [b"gzip", b"none"],
        b"user-agent": [b"one", b"two"],
        b"key-bin": [b"YQ", b"!!"],
        b"x-request-id": [b"1", b"2", b"33"],
    }
    values, shared = {name: options[0] for name, options in choices.items()}, 0
    for _ in range(600):
        template, name = random.choices(templates, [8, 1, 1])[0], random.choice(list(choices))
        extra = list((values | {name: random.choice(choices[name])}).items())
        cached = decoder.decode(encoder.encode(template, extra))
        fields = [*template.fields, *extra]
        plain = HeaderBlock(fields, list_size(fields))
        for attribute in ("pseudo", "fields", "size", "fault", "timeout", "encoding", "ok", "content_length"):
            assert getattr(cached, attribute) == getattr(plain, attribute)
        shared += cached.parsed is not None
        cached.parsed = cached.parsed or read_request(cached, handlers, settings)
        assert cached.parsed == read_request(plain, handlers, settings)
        if cached.parsed.rejection is None:
            assert metadata_of(cached) == metadata_of(plain)
    assert shared > 100


@pytest.mark.parametrize(
    ("parse", "fields"),
    [
        (lambda block: read_request(block, Echo().__mapping__(), ServerSettings()), REQUEST),
        (outcome_of, [(b"grpc-status", b"5")]),
        (outcome_of, [(b":status", b"200")]),
    ],
    ids=["request", "trailers", "response that is not gRPC"],
)
def test_parsed_block_is_not_shared_if_a_header_differs_that_its_parser_reads(parse, fields):
    read = set()

    class Watched(HeaderBlock):
        def get(self, name):
            read.add(name)
            return super().get(name)

    parse(Watched(fields, list_size(fields)))
    assert len(read) > 1
    for name in read:
        block = HeaderBlock([(name, b"1")], 0)
        block.parsed = "of the old value"
        changed = block.having([(0, (name, b"2"))])
        assert changed is None or changed.parsed is None, name


async def test_changing_metadata_does_not_affect_later_calls_with_the_same_headers():
    class Changing(Echo):
        async def unary(self, request):
            call = current_call()
            call.trailing_metadata = {"key": "reply"}
            return call.metadata.pop("key").encode()

    async with in_memory(Changing()) as (_, _, stub):
        for _ in range(4):
            call = stub.unary(b"", metadata={"key": "request"})
            assert await call == b"request"
            assert call.trailing_metadata.pop("key") == "reply"


async def test_http1_responses_are_the_same_with_and_without_the_plain_head_parser(monkeypatch):
    def request(padding, size):
        body = b'{"service":"%s"}' % (b"s" * size)
        head = b"POST /test.Notes/Write HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\n"
        return head + b"Pad: %s\r\nContent-Length: %d\r\n\r\n%s" % (b"p" * padding, len(body), body)

    async def responses():
        seen = []

        async def hook(call):
            seen.append((list(call.metadata.items()), list(call.raw_metadata)))

        # With this padding, a head with a two-digit length has exactly the maximum size.
        padding = 1_024 - 4 * 28 - request(0, 0).index(b"{")
        async with web_client("http1", Notes(hook), settings=ServerSettings(max_header_list=1_024)) as client:
            for pad in (1, padding):
                for size in (1, 1, 2, 100, 1):
                    await client.stream.send(request(pad, size))
                    response = await client.response()
                    seen.append((response.status, response.body))
        return seen

    cached = await responses()
    monkeypatch.setattr(PlainHeads, "parse", lambda *_: None)
    assert cached == await responses()
    assert [status for status, _ in cached if status in (200, 431)] == [200] * 8 + [431, 200]


@pytest.mark.slow
@pytest.mark.parametrize("transport", ["http1", "http2", "asgi"])
async def test_responses_are_the_same_with_and_without_the_cached_heads(transport, monkeypatch):
    async def hook(call):
        if "status" in call.metadata:
            call.http.status = int(call.metadata["status"])
        if "header" in call.metadata:
            call.http.add_header(call.metadata["header"], "private")
        if "fail" in call.metadata:
            raise GRPCError(Status[call.metadata["fail"]], "failed")

    message = b"\0\0\0\0\2{}"
    calls = [
        ("Write", "application/json", b"{}"),
        ("Write", "application/proto", b""),
        ("Write", "application/grpc-web+json", message),
        ("Write", "text/plain", b""),
        ("Repeat", "application/connect+json", message),
        ("Unknown", "application/json", b"{}"),
    ]
    extras = [{}, {"status": "201"}, {"header": "cache-control"}, {"fail": "NOT_FOUND"}, {"fail": "UNAUTHENTICATED"}]
    requests = [(name, body, {"content-type": kind, **extra}) for name, kind, body in calls for extra in extras] * 2
    Random(1).shuffle(requests)

    async def replies():
        async with web_client(transport, Notes(hook)) as client:
            seen = [await client.post(*request) for request in requests]
        for response in seen:
            response.headers.pop("date", None)
        return seen

    cached = await replies()
    for module in dispatcher, plain, protocols:
        monkeypatch.setattr(module, "head_template", responses.head_template.__wrapped__)
    monkeypatch.setattr(responses, "_variant", responses._variant.__wrapped__)
    monkeypatch.setattr(http1, "_constant_head", http1._constant_head.__wrapped__)
    monkeypatch.setattr(http1, "_date_line", http1._date_line.__wrapped__)
    assert cached == await replies()
    assert {response.status for response in cached} >= {200, 201, 401, 404, 415}
    assert any(response.headers.get("cache-control") == "private" for response in cached)


@pytest.mark.parametrize("ending", ["send", "throw", "close"])
@pytest.mark.parametrize("reaction", ["return", "raise", "await"])
def test_coroutine_wrapped_with_resume_hooks_behaves_like_a_directly_awaited_one(ending, reaction):
    class Pause:
        def __await__(self):
            return (yield "paused")

    def trace(wrap):
        events = []

        async def work():
            try:
                events.append(await Pause())
            except BaseException as error:
                events.append(type(error))
                if reaction == "raise":
                    raise
            events.append(sys.exception())
            if reaction == "await":
                await Pause()

        async def outer():
            await wrap(work())

        task = outer()
        events += [task.send(None), task.cr_await.cr_frame.f_code.co_name]
        try:
            events.append(getattr(task, ending)(*{"send": [1], "throw": [KeyError()], "close": []}[ending]))
        except (StopIteration, KeyError, RuntimeError) as error:
            events.append(type(error))
        return list(events)

    assert trace(lambda work: in_steps(work, int, int)) == trace(lambda work: work)


async def test_stack_of_a_handler_task_shows_the_handler():
    tasks = []

    class Waiting(Echo):
        async def chat(self, stream):
            tasks.append(anyio.get_current_task())
            await anyio.sleep_forever()

    async with in_memory(Waiting()) as (_, _, stub), stub.chat() as call:
        await call.send_request()
        await until(lambda: tasks)
        awaited, names = tasks[0].coro, []
        while hasattr(awaited, "cr_frame"):
            names.append(awaited.cr_frame.f_code.co_name)
            awaited = awaited.cr_await
        assert "chat" in names


@pytest.mark.parametrize("cancel", [False, True])
def test_eager_future_completion_gives_the_same_results_as_set_result(cancel):
    async def trace(complete):
        loop, events = asyncio.get_running_loop(), []
        future = loop.create_future()

        async def wait():
            variable.set("task")
            events.extend([await future, variable.get(), asyncio.current_task() is task])
            await asyncio.sleep(0)

        def callback():
            variable.set("callback")
            complete(future, "result")
            events_of_callback.append(variable.get())

        events_of_callback, task = [], asyncio.create_task(wait())
        await asyncio.sleep(0)
        future.add_done_callback(lambda _: events.append("done"))
        future.add_done_callback(lambda _: cancel and task.cancel())
        loop.call_soon(callback)
        await asyncio.wait([task])
        return events, events_of_callback, task.cancelled()

    expected = ["result", "task", True, "done"], ["callback"], cancel
    assert asyncio.run(trace(resume_now)) == asyncio.run(trace(asyncio.Future.set_result)) == expected
