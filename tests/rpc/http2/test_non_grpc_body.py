"""Non-gRPC responses are reported by HTTP status and first line, and never parsed as messages."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._base.log.escape import printable
from orbit_net._base.status_codes import status_from_http
from orbit_net._rpc.http2 import H2Connection
from orbit_net._rpc.http2.non_grpc_body import is_grpc
from orbit_net.status import Status
from support import rawframes as raw
from support.wirechecks import assert_sound
from support.wirefuzz import fuzz
from support.wirepair import REQUEST, feed, plain

pytestmark = pytest.mark.once

STATUSES = st.sampled_from([b"200", b"302", b"400", b"404", b"429", b"500", b"503"])
TYPES = st.sampled_from(
    [None, b"text/plain", b"text/html; charset=utf-8", b"application/grpc-web", b"application/json"]
)


def asked():
    """Return a client that has made one request, to be answered with what is fed."""
    client = H2Connection(client=True)
    client.tick(0.0)
    client.open_stream(REQUEST)
    client.receive_data(raw.settings())
    client.data_to_send()
    return client


def page(status=b"429", content_type=b"text/plain", extra=()):
    """Return the header list of a web server's answer."""
    fields = [(b":status", status), *extra]
    return fields if content_type is None else [*fields, (b"content-type", content_type)]


@pytest.mark.parametrize(
    ("content_type", "grpc"),
    [
        (b"application/grpc", True),
        (b"application/grpc+proto", True),
        (b"application/grpc;charset=utf-8", True),
        (b"application/grpc-web", False),
        (b"application/grpcx", False),
        (b"application/ grpc", False),
        (b"text/html", False),
        (b"text/html;application/grpc", False),
        (b"", False),
        (None, False),
    ],
)
def test_grpc_content_type_allows_only_plus_or_semicolon_suffixes(content_type, grpc):
    assert is_grpc(content_type) is grpc


@pytest.mark.release
@given(
    st.sampled_from([b"application/grpc", b"application/grpc+proto", b"text/plain", b"application/grpc-web"]),
    st.lists(st.booleans(), min_size=22, max_size=22),
    st.sampled_from([b"", b" ", b"\t ", b"  "]),
    st.sampled_from([b"", b";", b" ; x=Y", b"\t;charset=utf-8"]),
)
@fuzz(200)
def test_media_types_compare_without_case(media_type, upper, blank, parameters):
    """Neither case nor blanks nor parameters make a difference (RFC 9110 §8.3.1)."""
    mixed = "".join(
        letter.upper() if big else letter for letter, big in zip(media_type.decode(), upper, strict=False)
    ).encode()
    assert is_grpc(blank + mixed + parameters + blank) is is_grpc(media_type)


@pytest.mark.release
@given(STATUSES, TYPES, st.binary(max_size=3_000), st.sampled_from([None, 1, 7, 500]), st.booleans())
@fuzz(300)
def test_non_grpc_body_fails_the_stream_with_the_mapped_http_status(status, content_type, body, chunk, trailers):
    client = asked()
    size = 400 if chunk is None else chunk
    frames = [raw.data(1, body[start : start + size]) for start in range(0, len(body), size)]
    end = raw.headers(1, [(b"x", b"y")], end=True) if trailers else raw.data(1, end=True)
    events = plain(feed(client, b"".join([raw.headers(1, page(status, content_type)), *frames, end]), chunk))
    assert [event[:2] for event in events] == [("failed", 1)]
    assert events[0][2] == status_from_http(status).name
    assert printable(events[0][3]) == events[0][3]
    assert len(events[0][3]) < 400
    client.release(1)
    assert_sound(client)
    assert not client.streams
    assert client.window.available + client.window.owed == client.window.size + client.window.lent


@pytest.mark.release
@given(TYPES, STATUSES, st.binary(max_size=1_000), st.integers(1, 16), st.sampled_from([None, 1, 50]))
@fuzz(200)
def test_grpc_status_in_trailers_is_delivered_despite_a_non_grpc_body(content_type, status, body, number, chunk):
    client = asked()
    answer = raw.headers(1, page(status, content_type)) + raw.data(1, body)
    answer += raw.headers(1, [(b"grpc-status", b"%d" % number)], end=True)
    events = plain(feed(client, answer, chunk))
    assert [event[:2] for event in events] == [("trailers", 1)]
    assert (b"grpc-status", b"%d" % number) in events[0][3]
    client.release(1)
    assert_sound(client)
    assert not client.streams
    assert client.window.available + client.window.owed == client.window.size + client.window.lent


def test_grpc_status_in_headers_of_an_empty_non_grpc_response_is_delivered():
    client = asked()
    fields = page(b"200", None, [(b"grpc-status", b"14"), (b"grpc-message", b"gone")])
    [event] = plain(feed(client, raw.headers(1, fields) + raw.data(1, end=True)))
    assert event[0] == "trailers"
    assert (b"grpc-status", b"14") in event[3]


def test_non_grpc_body_with_ok_trailers_is_unknown():
    client = asked()
    answer = raw.headers(1, page(b"200")) + raw.data(1, b"hi") + raw.headers(1, [(b"grpc-status", b"0")], end=True)
    [event] = feed(client, answer)
    assert event.status is Status.UNKNOWN
    assert re.search(r"text/plain.*hi$", event.reason)


@pytest.mark.parametrize(
    ("body", "extra", "shown"),
    [
        (b"slow down\nplease", (), ": slow down"),
        (b"\r\n\r\n  slow down  \r\n", (), ": slow down"),
        (b"", (), ""),
        (b" \n\t", (), ""),
        ("zu schnell: ü".encode(), (), ": zu schnell: ü"),
        (b"a\x1b[31mb\x00c\xff", (), ": a\\x1b[31mb\\x00c\ufffd"),
        (b"x" * 300, (), ": " + "x" * 199 + "…"),
        (b"x" * 5_000, (), ": " + "x" * 199 + "…"),
        (b"\x1f\x8b\x08", ((b"content-encoding", b"gzip"),), ""),
    ],
)
def test_first_line_of_a_non_grpc_body_is_sanitized_into_the_error(body, extra, shown):
    """It is made printable, cut to 200 characters, and left out where it cannot be read."""
    client = asked()
    [event] = feed(client, raw.headers(1, page(extra=extra)) + raw.data(1, body) + raw.data(1, end=True))
    assert event.reason.endswith("grpc-status" + shown)


def test_non_grpc_response_fails_after_1024_body_bytes():
    client = asked()
    assert not feed(client, raw.headers(1, page()) + raw.data(1, b"x" * 1_023))
    [event] = feed(client, raw.data(1, b"x"))
    assert event.status is Status.UNAVAILABLE
    assert not feed(client, raw.data(1, b"x" * 10_000) + raw.headers(1, raw.TRAILERS, end=True))
    client.release(1)
    assert not client.streams
    assert client.window.available + client.window.owed == client.window.size + client.window.lent
