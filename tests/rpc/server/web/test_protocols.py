"""Connect, gRPC-Web and JSON behave alike on every transport. The conformance suite has the rest of the protocols."""

import base64
import gzip
import json

import anyio
import pytest
from google.protobuf.wrappers_pb2 import StringValue
from grpclib.const import Cardinality, Handler

from orbit_net.client import Channel
from orbit_net.details import RetryInfo
from orbit_net.errors import ConfigurationError
from orbit_net.health import GrpcHealthService, HealthRegistry, ServingStatus
from orbit_net.observe import CallEnded, observe
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.server import Server, ServerSettings, WebSettings
from orbit_net.status import Status
from orbit_net.testing import MemoryConnector
from support.echo import Echo
from support.rawpeer import message
from support.web import JSON, TRANSPORTS, Notes, Text, envelopes, web_client

pytestmark = pytest.mark.anyio
each_transport = pytest.mark.parametrize("transport", TRANSPORTS)

ADA = b'{"service":"Ada"}'
STREAM = {"content-type": "application/connect+json"}


@each_transport
async def test_connect_unary_call_carries_metadata_and_compression(transport):
    async def hook(call):
        assert {"connect-protocol-version", "accept-encoding"}.isdisjoint(call.metadata)
        call.initial_metadata = {"first": call.metadata["x-user"], "content-encoding": "br"}
        call.trailing_metadata = {"last-bin": b"\xff"}

    headers = {"x-user": "u", "connect-protocol-version": "1", "accept-encoding": "gzip, br"}
    async with web_client(transport, Notes(hook), settings=ServerSettings(compression="gzip")) as client:
        small = await client.post("Write", ADA, {**headers, "content-type": "Application/JSON; charset=utf-8"})
        long = bytes(Text(service="a" * 500))
        binary = {**headers, "content-type": "application/proto", "content-encoding": "gzip"}
        large = await client.post("Write", gzip.compress(long), binary)
    assert (small.status, small.body, small.headers.get("content-encoding")) == (200, ADA, None)
    assert (small.headers["first"], small.headers["trailer-last-bin"]) == ("u", "/w")
    assert (gzip.decompress(large.body), large.headers["content-encoding"]) == (long, "gzip")


@each_transport
async def test_connect_error_has_code_message_and_details(transport):
    async def hook(call):
        call.abort(Status.NOT_FOUND, "gone ☺", [RetryInfo()], metadata={"why": "old"})

    error = {
        "code": "not_found",
        "message": "gone ☺",
        "details": [{"type": "google.rpc.RetryInfo", "value": "", "debug": {}}],
    }
    async with web_client(transport, Notes(hook)) as client:
        unary = await client.post("Write")
        stream = await client.post("Repeat", message(ADA), STREAM)
    assert (unary.status, unary.json, unary.headers["trailer-why"]) == (404, error, "old")
    first, (flags, last) = stream.envelopes
    assert (first, flags, json.loads(last)) == ((0, ADA), 2, {"error": error, "metadata": {"why": ["old"]}})


@each_transport
async def test_grpc_web_text_is_read_with_padding_in_the_middle(transport):
    body = b"".join(base64.b64encode(message(bytes(Text(service=part)))) for part in ("a", "bcd", "e"))
    text = {"content-type": "application/grpc-web-text"}
    async with web_client(transport) as client:
        responses = [await client.post("Join", each, text) for each in (body, b"AA!A")]
    good, bad = (
        envelopes(b"".join(base64.b64decode(each.body[at : at + 4]) for at in range(0, len(each.body), 4)))
        for each in responses
    )
    assert good == [(0, bytes(Text(service="abcde"))), (0x80, b"grpc-status: 0\r\n")]
    assert b"grpc-status: 13\r\n" in bad[0][1]


@each_transport
async def test_grpc_with_json_needs_trailers(transport):
    async with web_client(transport) as client:
        client.scope = {"extensions": {"http.response.trailers": {}}}
        response = await client.post("Write", message(ADA), {"content-type": "application/grpc+json"})
    if transport == "http1":
        assert (response.status, b"needs HTTP/2" in response.body) == (505, True)
    else:
        assert (response.envelopes, response.trailers) == ([(0, ADA)], {"grpc-status": "0"})


@each_transport
async def test_invalid_web_request_gets_an_http_status_and_a_reason(transport):
    notes = Notes()
    async with web_client(transport, notes, Echo()) as client:
        for name, body, headers, status, text in [
            ("Missing", b"{}", JSON, 404, "Method not found"),
            ("Missing", b"", STREAM, 404, "Method not found"),
            ("Repeat", b"{}", JSON, 415, "application/connect+json"),
            ("Write", b"", STREAM, 415, "is a unary method"),
            ("Write", b'{"service": 1}', JSON, 400, "HealthCheckRequest.service"),
            ("Write", "{}".encode("utf-16"), JSON, 400, "UTF-8"),
            ("Write", b"{}", {**JSON, "content-encoding": "br"}, 501, "identity, gzip, deflate"),
            ("Write", b"{}", {**JSON, "connect-timeout-ms": "1s"}, 400, "connect-timeout-ms"),
            ("Write", b"{}", {**JSON, "a-bin": "!"}, 400, "not base64"),
        ]:
            response = await client.post(name, body, headers)
            assert (response.status, text in response.body.decode()) == (status, True), response
        assert (await client.request("POST", "/test.Echo/Unary", JSON, b"{}")).status == 415
    assert not notes.calls


@each_transport
async def test_a_deadline_ends_the_call_and_a_disconnect_cancels_the_handler(transport):
    started, cancelled = anyio.Semaphore(0), anyio.Semaphore(0)

    async def hook(call):
        started.release()
        try:
            await anyio.sleep_forever()
        finally:
            cancelled.release()

    async def shorten(call, proceed):
        if "x-late" in call.metadata:
            assert 0 < call.deadline.time_remaining() <= 100
            call.deadline = type(call.deadline).from_timeout(0)
        await proceed(call)

    async with web_client(transport, Notes(hook), interceptors=[shorten]) as client:
        await client.send("POST", "/test.Notes/Write", {**JSON, "connect-timeout-ms": "100000", "x-late": "1"}, b"{}")
        assert (await client.response()).json["code"] == "deadline_exceeded"
    started, cancelled = anyio.Semaphore(0), anyio.Semaphore(0)
    async with web_client(transport, Notes(hook)) as client:
        await client.send("POST", "/test.Notes/Write", JSON, b"{}")
        await started.acquire()
        await client.disconnect()
        await cancelled.acquire()


@each_transport
@pytest.mark.parametrize(("grace", "status"), [(30, 200), (0, 503)])
async def test_a_drain_lets_a_call_finish_within_the_grace_period(transport, grace, status):
    started = anyio.Event()

    async def hook(call):
        draining = anyio.Event()
        started.set()
        if grace:
            call.on_drain(draining.set)
        await draining.wait()

    async with web_client(transport, Notes(hook)) as client, anyio.create_task_group() as tasks:
        await client.send("POST", "/test.Notes/Write", JSON, b"{}")
        await started.wait()
        tasks.start_soon(client.server.drain, grace)
        assert (await client.response()).status == status
        await client.disconnect()


@each_transport
async def test_the_health_endpoint_follows_the_registry_without_interceptors(transport):
    async def deny(call, proceed):
        call.abort(Status.UNAUTHENTICATED)

    registry = HealthRegistry()
    registry.set("shop", ServingStatus.NOT_SERVING)
    async with web_client(transport, GrpcHealthService(registry), interceptors=[deny]) as client:
        answers = [await client.request("GET", f"/healthz{query}") for query in ("", "?service=shop", "?service=x")]
        head = await client.request("HEAD", "/healthz")
    assert [answer.status for answer in answers] == [200, 503, 404]
    assert (answers[0].body, answers[1].body) == (b"SERVING\n", b"NOT_SERVING\n")
    assert (head.status, head.body, head.headers["content-length"]) == (200, b"", "8")


async def test_the_health_endpoint_fails_once_a_drain_starts():
    async with web_client("http1", web=WebSettings(health_path="/ready")) as client:
        assert [(await client.request("GET", path)).status for path in ("/ready", "/healthz")] == [200, 404]
        client.server._context.drain.start()
        assert (await client.request("GET", "/ready")).status == 503


@each_transport
async def test_blocking_handlers_are_served_and_observers_see_each_call(transport):
    class Blocking(Notes):
        def echo(self, request):
            return request

        def repeat(self, request):
            yield from (request, request)

    events = []
    with observe(events.append):
        async with web_client(transport, Blocking()) as client:
            for _ in range(3):  # over HTTP/2, equal requests reuse the first one's dispatch
                assert (await client.post("Write", ADA)).body == ADA
            assert (await client.post("Repeat", message(ADA), STREAM)).envelopes == [(0, ADA), (0, ADA), (2, b"{}")]
            await client.post("Missing")
    ended = [event.status for event in events if isinstance(event, CallEnded)]
    assert ended == [Status.OK] * 4 + [Status.UNIMPLEMENTED]


async def test_routed_handler_with_google_protobuf_messages_is_served_as_json():
    async def upper(call):
        await call.send_message(StringValue(value=(await call.recv_message()).value.upper()))

    handler = Handler(upper, Cardinality.UNARY_UNARY, StringValue, StringValue)
    async with web_client("http1", router=lambda call: handler) as client:
        assert (await client.post("Routed", b'"ada"')).json == "ADA"
        assert (await client.post("Routed", b"[]")).status == 400
        assert (await client.request("GET", "/test.Notes/Routed?encoding=json&message=%22a%22")).status == 405


async def test_native_grpc_is_served_beside_the_web_protocols():
    async with Server([GrpcHealthService(HealthRegistry())], web=True) as server, anyio.create_task_group() as tasks:
        async with Channel("memory:1", connector=MemoryConnector(tasks, server.serve_stream)) as channel:
            assert (await HealthStub(channel).check(Text())).status == ServingStatus.SERVING


@pytest.mark.parametrize(
    "given",
    [
        {"cors_origins": "https://a.example"},
        {"cors_origins": ["https://a.example/"]},
        {"cors_origins": ["https://a.example:443"]},
        {"cors_origins": ["null"]},
        {"cors_origins": ["*"], "cors_credentials": True},
        {"health_path": "healthz"},
        {"internal_services": ["*"]},
    ],
)
def test_invalid_web_settings_are_rejected_by_name(given):
    with pytest.raises(ConfigurationError, match=next(iter(given))):
        WebSettings(**given)


def test_web_takes_only_a_flag_or_settings():
    with pytest.raises(ConfigurationError, match="WebSettings"):
        Server([], web={"cors_origins": ["*"]})
