"""The ASGI application, called directly. tests/system/frameworks runs it in real servers and frameworks."""

from contextvars import ContextVar

import anyio
import pytest

from orbit_net._base.aio.steps import in_steps
from orbit_net.server import AsgiApplication
from support.rawpeer import message
from support.settle import turns
from support.web import JSON, AsgiClient, Notes, Text, web_client

pytestmark = pytest.mark.anyio

USER = ContextVar("user")


async def test_a_mounted_application_sees_the_client_and_the_context_of_the_middleware():
    seen = []

    async def hook(call):
        seen.append((call.method, call.peer.address, USER.get()))

    async with web_client("asgi", Notes(hook)) as client:
        USER.set("ada")
        client.scope = {"root_path": "/rpc"}
        assert (await client.request("POST", "/rpc/test.Notes/Write", JSON, b"{}")).status == 200
        client.scope = {"raw_path": b"/test.Notes%2FWrite"}
        assert (await client.post("Write")).status == 404
    assert seen == [("/test.Notes/Write", ("192.0.2.1", 7), "ada")]


async def test_asgi_application_reopens_with_each_lifespan():
    application, sent = AsgiApplication([Notes()]), []

    async def send(event):
        sent.append(event["type"])

    for _ in range(2):
        await application({"type": "lifespan"}, anyio.lowlevel.checkpoint, send)
    assert sent == ["lifespan.startup.complete", "lifespan.shutdown.complete"] * 2


async def test_asgi_application_opens_on_first_request_unless_closed():
    application, unused = AsgiApplication([Notes()]), AsgiApplication([Notes()])
    async with anyio.create_task_group() as tasks:
        assert (await AsgiClient(application, tasks).post("Write")).status == 200
        for each in (application, unused):
            await each.aclose()
            assert (await AsgiClient(each, tasks).post("Write")).status == 503


async def test_backpressure_applies_in_both_directions_and_a_failed_send_cancels():
    received, produced, broken = [], [], anyio.Event()

    async def hook(call):
        while True:
            await call.send_message(Text(service="a" * 30_000))
            produced.append(1)

    async def flood(call, proceed):
        await hook(call)

    async def receive():
        received.append(1)
        await anyio.lowlevel.checkpoint()
        return {"type": "http.request", "body": message(b"a" * 30_000), "more_body": True}

    async def send(event):
        await broken.wait()
        raise OSError("disconnected")

    scope = {"type": "http", "method": "POST", "path": "/test.Notes/Repeat"}
    scope["headers"] = [(b"content-type", b"application/grpc-web")]
    async with AsgiApplication([Notes()], interceptors=[flood]) as application, anyio.create_task_group() as tasks:
        tasks.start_soon(application, scope, receive, send)
        await turns(50)
        assert (len(received), len(produced)) == (3, 3)
        broken.set()


async def test_a_handler_that_waits_for_a_slow_client_is_not_resumed():
    steps, broken = [], anyio.Event()

    async def produce(call):
        while True:
            await call.send_message(Text(service="a" * 30_000))
            await turns(3)  # so that later messages queue behind the blocked send

    async def flood(call, proceed):
        await in_steps(produce(call), lambda: steps.append(1), int)

    async def send(event):
        await broken.wait()
        raise OSError("disconnected")

    scope = {"type": "http", "method": "POST", "path": "/test.Notes/Repeat"}
    scope["headers"] = [(b"content-type", b"application/grpc-web")]
    async with AsgiApplication([Notes()], interceptors=[flood]) as application, anyio.create_task_group() as tasks:
        tasks.start_soon(application, scope, anyio.sleep_forever, send)
        await turns(100)
        before = len(steps)
        await turns(50)
        assert len(steps) == before > 0
        broken.set()
