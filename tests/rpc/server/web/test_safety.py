"""Protection against cross-origin requests, shared identities and oversized input, on every transport."""

import gzip
import json

import anyio
import pytest

from orbit_net._rpc.codec.json.codec import WebJsonCodec
from orbit_net.channelz import Channelz, ChannelzRegistry
from orbit_net.codec import Codec
from orbit_net.errors import DecodeError, MetadataError
from orbit_net.server import ServerSettings, WebSettings
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.rawpeer import message, request_headers
from support.web import JSON, TRANSPORTS, Notes, Text, Value, web_client

pytestmark = pytest.mark.anyio
each_transport = pytest.mark.parametrize("transport", TRANSPORTS)

SHOP = "https://shop.example"
PREFLIGHT = {"access-control-request-method": "POST", "access-control-request-headers": "authorization,content-type"}
GRPC_WEB = {"content-type": "application/grpc-web"}
CHANNELZ = "/grpc.channelz.v1.Channelz/GetServers"


@each_transport
async def test_a_simple_get_or_form_post_reaches_no_handler_with_side_effects(transport):
    notes = Notes()
    async with web_client(transport, notes) as client:
        for name in ("Write", "Put", "Repeat"):
            for method in ("GET", "HEAD"):
                response = await client.request(method, f"/test.Notes/{name}?connect=v1&encoding=json&message=%7B%7D")
                assert (response.status, response.headers["allow"]) == (405, "POST")
        forms = [
            "text/plain",
            "text/plain;application/json",
            "application/x-www-form-urlencoded",
            "multipart/form-data",
        ]
        for headers in [{}, *({"content-type": form} for form in forms)]:
            assert (await client.post("Write", b"{}", headers)).status == 415
        assert not notes.calls
        plain = await client.request("GET", "/test.Notes/Read?encoding=json&message=%7B%22service%22:%22%C3%A4%22%7D")
        binary = await client.request("GET", "/test.Notes/Read?encoding=proto&base64=1&message=CgJ-fg")
    assert (plain.json, binary.body) == ({"service": "ä"}, bytes(Text(service="~~")))


async def test_hidden_methods_cannot_be_told_from_unknown_ones():
    async def deny(call, proceed):
        if "authorization" not in call.metadata:
            call.abort(Status.UNAUTHENTICATED)
        await proceed(call)

    notes, settings = Notes(), ServerSettings(hide_methods=True)
    async with web_client("http1", notes, settings=settings, interceptors=[deny]) as client:
        for name in ("Write", "Repeat", "Missing"):
            get = f"/test.Notes/{name}?encoding=json&message=%7B%7D"
            assert [(await client.post(name)).status, (await client.request("GET", get)).status] == [401, 401]
            assert (await client.request("GET", get, {"authorization": "a"})).json["code"] == "unimplemented"
    assert not notes.calls


@each_transport
async def test_cors_admits_only_the_listed_origins(transport):
    async def hook(call):
        call.abort(Status.NOT_FOUND, metadata={"why": "old"})

    web = WebSettings(cors_origins=[SHOP], cors_credentials=True)
    async with web_client(transport, Notes(hook), web=web) as client:
        allowed = await client.request("OPTIONS", "/test.Notes/Write", {"origin": SHOP, **PREFLIGHT})
        error = await client.post("Write", b"{}", {**JSON, "origin": SHOP})
        for origin in ("null", f"{SHOP}.evil.example", "http://shop.example"):
            denied = await client.request("OPTIONS", "/test.Notes/Write", {"origin": origin, **PREFLIGHT})
            assert (denied.status, [name for name in denied.headers if "access-control" in name]) == (403, [])
    assert (allowed.status, allowed.headers["access-control-allow-headers"]) == (200, "authorization,content-type")
    for response in (allowed, error):
        assert response.headers["access-control-allow-origin"] == SHOP
        assert response.headers["access-control-allow-credentials"] == "true"
    assert error.headers["vary"] == "origin"
    assert {"trailer-why", "grpc-status"} <= set(error.headers["access-control-expose-headers"].split(", "))


async def test_cors_is_off_by_default():
    async with web_client("http1") as client:
        assert (await client.request("OPTIONS", "/test.Notes/Write", {"origin": SHOP, **PREFLIGHT})).status == 403
        assert (
            "access-control-allow-origin" not in (await client.post("Write", b"{}", {**JSON, "origin": SHOP})).headers
        )


@each_transport
@pytest.mark.parametrize("named", [False, True])
async def test_an_internal_service_is_closed_unless_named(transport, named):
    web = WebSettings(cors_origins=["*"], internal_services=["grpc.channelz.v1.Channelz"] * named)
    async with web_client(transport, Channelz(ChannelzRegistry()), web=web) as client:
        connect = await client.request("POST", CHANNELZ, JSON, b"{}")
        grpc_web = await client.request("POST", CHANNELZ, GRPC_WEB, message())
        preflight = await client.request("OPTIONS", CHANNELZ, {"origin": SHOP, **PREFLIGHT})
    assert (connect.status, preflight.status) == ((200, 200) if named else (404, 403))
    assert grpc_web.envelopes[-1][1].startswith(b"grpc-status: 0" if named else b"grpc-status: 12")


@each_transport
async def test_an_identity_is_not_shared_between_requests(transport):
    seen = []

    async def hook(call):
        before = call.peer.identity
        call.identify_peer("ada")
        seen.append((before, call.peer.identity))

    async with web_client(transport, Notes(hook)) as client:
        await client.post("Write")
        if transport == "http2":  # a native call identifies the whole connection
            await client.post("Write", message(), {"content-type": "application/grpc"})
        await client.post("Write")
    assert seen == [(None, "ada")] * (3 if transport == "http2" else 2)


@each_transport
async def test_error_messages_and_metadata_stay_text(transport):
    text = '<script>"\r\nset-cookie: a=b\r\n\r\ngrpc-status: 0'

    async def hook(call):
        with pytest.raises(MetadataError):
            call.initial_metadata = {"a": text}
        call.initial_metadata = {"access-control-allow-origin": "*"}
        call.abort(Status.ABORTED, text)

    async with web_client(transport, Notes(hook)) as client:
        connect = await client.post("Write")
        grpc_web = await client.post("Write", message(), GRPC_WEB)
        unknown = await client.request("GET", "/<script>")
    assert connect.json["message"] == text
    [(_, trailers)] = grpc_web.envelopes
    assert [line.partition(b": ")[0] for line in trailers.splitlines()] == [b"grpc-status", b"grpc-message"]
    for response in (connect, grpc_web, unknown):
        assert response.headers["x-content-type-options"] == "nosniff"
        assert response.headers["content-type"] in ("application/json", "application/grpc-web")
        assert {"set-cookie", "access-control-allow-origin"}.isdisjoint(response.headers)


@each_transport
async def test_input_beyond_a_bound_is_rejected_and_the_connection_goes_on(transport):
    notes, settings = Notes(), ServerSettings(max_receive_message=1_000, max_header_list=2_048)
    fits, large = (json.dumps({"service": "a" * size}).encode() for size in (985, 986))
    async with web_client(transport, notes, settings=settings) as client:
        for body, headers, status, text in [
            (b"{}", {"cookie": "a" * 2_048}, 431, "max_header_list"),
            (b"{}", {f"a{number}": "" for number in range(64)}, 431, "max_header_list"),
            (large, {}, 429, "max_receive_message"),
            (gzip.compress(b" " * 500_000), {"content-encoding": "gzip"}, 429, "after decompression"),
        ]:
            response = await client.post("Write", body, {**JSON, **headers})
            assert (response.status, text in response.json["message"]) == (status, True), response
        # Only the prefix is sent: the length alone is enough.
        announced = await client.post("Write", message(large)[:5], GRPC_WEB)
        assert announced.envelopes[0][1].startswith(b"grpc-status: 8")
        assert not notes.calls
        assert (await client.post("Write", fits)).status == 200


async def test_an_unfinished_http2_request_is_reset_a_while_after_its_rejection():
    async with virtual_time(), web_client("http2") as client:
        fields = request_headers("/test.Notes/Write", content_type="application/json", content_length="5000000")
        await client.peer.begin()
        await client.peer.send(client.peer.headers(1, fields))
        began = anyio.current_time()
        assert (await client.peer.response(1))[0][":status"] == "429"
        assert await client.peer.response(1) == (None, b"", 0)
        assert anyio.current_time() - began == pytest.approx(1)


async def test_json_is_bounded_in_depth_and_in_elements():
    async with web_client("http1", codec=Codec(max_elements=2_000)) as client:
        for depth in (150, 1_999):
            deep = await client.post("Value", b"[" * depth + b"]" * depth)
            assert (deep.status, "nested too deeply" in deep.json["message"]) == (400, True)
        wide = await client.post("Value", json.dumps([[]] * 2_001).encode())
        assert (wide.status, "more than 2000 elements" in wide.json["message"]) == (429, True)
        assert (await client.post("Value", json.dumps([0] * 2_000).encode())).status == 200


@pytest.mark.parametrize("text", [",[{" * 50, '\\",' * 50, '",' * 50, "\\"])
def test_punctuation_in_strings_is_not_counted_as_elements(text):
    codec = WebJsonCodec(max_elements=10)
    assert codec.decode(json.dumps([text] * 10).encode(), Value).to_dict() == [text] * 10
    with pytest.raises(DecodeError, match="more than 10 elements"):
        codec.decode(json.dumps([text] * 11).encode(), Value)
