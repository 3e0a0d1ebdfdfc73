"""Reading request headers (PROTOCOL-HTTP2 "Requests"; answers as grpc-go gives them)."""

import pytest
from grpclib.const import Cardinality, Handler

from orbit_net._rpc.http2 import HeaderBlock
from orbit_net._rpc.server.request import Rejection, metadata_of, read_request
from orbit_net.server import ServerSettings
from orbit_net.status import Status

HANDLER = Handler(None, Cardinality.UNARY_UNARY, bytes, bytes)
SETTINGS = ServerSettings(max_header_list=1_024)


def read(*extra, size=100, settings=SETTINGS, **changes):
    """Read a request that is fine but for the changes."""
    return read_request(request(*extra, size=size, **changes), {"/a.B/C": HANDLER}, settings)


def request(*extra, size=100, **changes):
    """Return the headers of a request that is fine but for the changes."""
    fields = {":method": "POST", ":scheme": "http", ":path": "/a.B/C", "content-type": "application/grpc"}
    fields |= {name.replace("_", "-") if name != "method" else ":method": value for name, value in changes.items()}
    pairs = [(name.encode(), value.encode()) for name, value in fields.items() if value is not None]
    return HeaderBlock([*pairs, *extra], size)


def test_valid_request_headers_yield_handler_user_agent_and_metadata():
    block = request(
        (b"te", b"trailers"),
        (b"grpc-timeout", b"1500m"),
        (b"user-agent", b"me"),
        (b"x-key", b"1"),
        (b"x-key", b"2"),
        (b"x-bin", b"AAE,Ag=="),
        (b"grpc-internal", b"x"),
    )
    head = read_request(block, {"/a.B/C": HANDLER}, SETTINGS)
    assert head.rejection is None
    assert head.handler is HANDLER
    assert (head.path, head.content_type, head.user_agent) == ("/a.B/C", "application/grpc", "me")
    assert list(metadata_of(block).items()) == [("x-key", "1"), ("x-key", "2"), ("x-bin", b"\0\1"), ("x-bin", b"\2")]


@pytest.mark.parametrize(
    "content_type",
    [
        "application/grpc+proto",
        "application/grpc;x=y",
        "application/grpc+proto; x=a+b",
        "Application/GRPC+Proto",
        " application/grpc\t",
        "APPLICATION/grpc ; charset=utf-8",
    ],
)
def test_grpc_content_type_is_accepted_with_any_case_or_parameters(content_type):
    """Whatever begins with application/grpc as a word, in any case, with blanks around it (RFC 9110 §8.3.1)."""
    assert read(content_type=content_type).rejection is None


@pytest.mark.parametrize("content_type", [None, "", "text/plain", "application/grpc-web", "application/json"])
def test_non_grpc_content_type_is_rejected_with_http_415(content_type):
    assert read(content_type=content_type).rejection.http_status == 415


def test_a_content_subtype_other_than_protobuf_needs_a_custom_codec():
    block = request(content_type="application/grpc+JSON; x=y")
    rejection = Rejection(Status.UNIMPLEMENTED, "no codec for the content subtype 'json'")
    assert read_request(block, {"/a.B/C": HANDLER}, SETTINGS).rejection == rejection
    assert read_request(block, {"/a.B/C": HANDLER}, SETTINGS, custom_codec=True).rejection is None


def test_non_post_request_is_rejected_with_http_405():
    assert read(method="GET").rejection.http_status == 405


def test_request_parser_rejects_an_unknown_path_as_unimplemented():
    block = HeaderBlock(
        [(b":method", b"POST"), (b":path", b"/a.B/D"), (b"content-type", b"application/grpc")],
        0,
    )
    assert read_request(block, {"/a.B/C": HANDLER}, SETTINGS).rejection == Rejection(
        Status.UNIMPLEMENTED, "Method not found: /a.B/D"
    )


def test_oversized_request_headers_are_resource_exhausted():
    assert read(size=1_025).rejection.status is Status.RESOURCE_EXHAUSTED


def test_unknown_or_disabled_request_encoding_is_unimplemented():
    """UNIMPLEMENTED for one that is unknown or switched off; identity is always fine (compression.md)."""
    only = ServerSettings(accept_compression=("deflate",))
    rejection = read((b"grpc-encoding", b"snappy")).rejection
    assert rejection.status is Status.UNIMPLEMENTED
    assert "'snappy'" in rejection.message
    assert read((b"grpc-encoding", b"gzip"), settings=only).rejection.status is Status.UNIMPLEMENTED
    assert read((b"grpc-encoding", b"deflate"), settings=only).encoding == "deflate"
    head = read((b"grpc-encoding", b"identity"))
    assert (head.rejection, head.encoding) == (None, None)


def test_reply_encoding_is_the_servers_default_only_if_accepted():
    squeezing = ServerSettings(compression="gzip")
    accept = b"grpc-accept-encoding"
    head = read((accept, b"identity, deflate,gzip ,br"), settings=squeezing)
    assert (head.accepts, head.compression) == ({"gzip", "deflate"}, "gzip")
    head = read((accept, b"deflate"), settings=squeezing)
    assert (head.accepts, head.compression) == ({"deflate"}, None)
    assert read(settings=squeezing).compression is None
    assert read((accept, b"gzip")).compression is None


@pytest.mark.parametrize("timeout", [b"", b"1", b"S", b"1s", b"-1S", b"123456789S", b"1.5S", b" 1S"])
def test_malformed_grpc_timeout_is_internal_and_quoted(timeout):
    rejection = read((b"grpc-timeout", timeout)).rejection
    assert rejection.status is Status.INTERNAL
    assert repr(timeout) in rejection.message


def test_invalid_base64_request_metadata_is_internal():
    assert read((b"x-bin", b"*")).rejection.status is Status.INTERNAL


def test_non_ascii_request_metadata_is_dropped():
    assert list(metadata_of(request((b"x", b"\xff"), (b"y", b"z"))).items()) == [("y", "z")]
