"""Metadata and the status message as header fields (PROTOCOL-HTTP2, "Custom-Metadata", "Status-Message")."""

import contextlib
import re
from base64 import b64encode

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from multidict import MultiDict

from orbit_net._rpc.http2 import HeaderBlock
from orbit_net._rpc.http2.metadata import (
    decode_binary,
    decode_message,
    decode_metadata,
    encode_binary,
    encode_message,
    encode_metadata,
)
from orbit_net.errors import LocalProtocolError, OrbitError
from orbit_net.interceptors import BearerToken
from support.wirefuzz import fuzz

pytestmark = pytest.mark.once

RESERVED = ("te", "content-type", "content-length", "user-agent", "host")
FORBIDDEN = ("connection", "keep-alive", "proxy-connection", "transfer-encoding", "upgrade")
KEYS = st.from_regex(r"[0-9a-z_.\-]{1,20}", fullmatch=True).filter(
    lambda key: not key.startswith("grpc-") and key not in (*RESERVED, *FORBIDDEN)
)
TEXT = st.text(st.characters(min_codepoint=0x20, max_codepoint=0x7E), max_size=40)
PAIRS = st.lists(
    st.one_of(
        st.tuples(KEYS.filter(lambda key: not key.endswith("-bin")), TEXT),
        st.tuples(KEYS.map(lambda key: key + "-bin"), st.binary(max_size=60)),
    ),
    max_size=8,
)


@pytest.mark.release
@given(PAIRS)
@fuzz(200)
def test_metadata_arrives_as_it_was_given(pairs):
    """Any legal pairs come back in order, text with its blanks at the ends taken off."""
    received = decode_metadata(encode_metadata(pairs))
    assert list(received.items()) == [
        (key, value.strip(" ") if isinstance(value, str) else value) for key, value in pairs
    ]


@pytest.mark.release
@given(
    st.one_of(KEYS, st.sampled_from([*RESERVED, *FORBIDDEN, "grpc-timeout", "grpc-x"])), st.one_of(TEXT, st.binary())
)
@fuzz(300)
def test_metadata_pair_is_rejected_or_encodes_to_a_valid_http2_field(key, value):
    named = pytest.raises(LocalProtocolError, match=re.escape(repr(key)))
    if key in (*RESERVED, *FORBIDDEN) or key.startswith("grpc-") or isinstance(value, bytes) != key.endswith("-bin"):
        with named:
            encode_metadata([(key, value)])
    else:
        fields = encode_metadata([(key, value)])
        block = HeaderBlock([(b":status", b"200"), *fields], 0)
        assert block.fault is None
        assert block.content_length is None


@pytest.mark.release
@given(st.lists(st.tuples(st.one_of(KEYS, st.sampled_from([*RESERVED, *FORBIDDEN])), TEXT), max_size=8))
@fuzz(200)
def test_received_metadata_can_always_be_forwarded(pairs):
    """The protocol's own fields are not metadata, so a proxy may pass on all that it was given."""
    fields = [(key.encode(), value.encode()) for key, value in pairs if not key.endswith("-bin")]
    received = decode_metadata(fields)
    assert decode_metadata(encode_metadata(received)) == received
    assert not {*RESERVED, *FORBIDDEN} & received.keys()


@pytest.mark.parametrize("field", [(b"x-note", b"a\tb"), (b"x-note", b"\x7f"), (b"x+note", b"a"), (b"host", b"a")])
def test_received_field_that_cannot_be_sent_is_dropped(field):
    """HTTP allows more than gRPC does, and a handler must be able to echo its metadata."""
    assert encode_metadata(decode_metadata([field, (b"kept", b"a b")])) == [(b"kept", b"a b")]


def test_metadata_may_be_a_mapping_pairs_or_a_multidict():
    """Keys may repeat in pairs and in a multi-dict."""
    pairs = [("a", "1"), ("b-bin", b"\0\1"), ("a", "2")]
    fields = [(b"a", b"1"), (b"b-bin", b"AAE"), (b"a", b"2")]
    assert encode_metadata(pairs) == encode_metadata([("a", " 1 "), *pairs[1:]]) == fields
    assert encode_metadata(MultiDict(pairs)) == fields
    assert encode_metadata(dict(pairs[:2])) == fields[:2]
    assert encode_metadata([]) == encode_metadata({}) == []


@pytest.mark.parametrize(
    ("key", "value", "complaint"),
    [
        ("X-Upper", "1", "allowed"),
        ("", "1", "allowed"),
        ("with space", "1", "allowed"),
        ("ünicode", "1", "allowed"),
        (":path", "/", "allowed"),
        ("line\n", "1", "allowed"),
        (b"bytes", "1", "allowed"),
        (None, "1", "allowed"),
        ("grpc-timeout", "1S", "reserved"),
        ("grpc-anything", "1", "reserved"),
        ("grpc-status-details-bin", b"", "reserved"),
        *[(key, "x", "reserved") for key in RESERVED],
        *[(key, "x", "forbidden in HTTP/2") for key in FORBIDDEN],
        ("x-bin", "text", "takes bytes, not str"),
        ("x-bin", None, "takes bytes"),
        ("x", b"bytes", "must be a str, not bytes"),
        ("x", 1, "must be a str, not int"),
        ("x", None, "must be a str"),
        ("x", "a\r\nb: c", "printable ASCII"),
        ("x", "a\nb", "printable ASCII"),
        ("x", "a\0b", "printable ASCII"),
        ("x", "tab\t", "printable ASCII"),
        ("x", "é", "printable ASCII"),
        ("x", "\x7f", "printable ASCII"),
        ("x", "trailing\n", "printable ASCII"),
    ],
)
def test_metadata_that_cannot_be_sent_is_an_error_that_names_it(key, value, complaint):
    """What a user gives is checked when it is given, so nothing can be injected (CVE-2025-57804)."""
    with pytest.raises(LocalProtocolError, match=complaint) as caught:
        encode_metadata([("good", "1"), (key, value)])
    assert repr(key) in str(caught.value)


def test_bytearray_metadata_value_is_copied_when_encoded():
    value = bytearray(b"\0\1")
    fields = encode_metadata({"x-bin": value})
    value[0] = 9
    assert decode_metadata(fields)["x-bin"] == b"\0\1"


def test_protocol_and_non_ascii_fields_are_excluded_from_metadata():
    fields = [
        (b"te", b"trailers"),
        (b"content-type", b"application/grpc"),
        (b"user-agent", b"x"),
        (b"grpc-timeout", b"1S"),
        (b"grpc-status-details-bin", b"%%%"),
        (b"x", b"kept "),
        (b"high", b"caf\xc3\xa9"),
        (b"n\xc3\xa4me", b"1"),
        (b"latin", b"\xff"),
        (b"host", b"h"),
        (b"content-length", b"0"),
    ]
    assert list(decode_metadata(fields).items()) == [("x", "kept")]


@pytest.mark.parametrize(
    ("value", "decoded"),
    [
        (b"", [b""]),
        (b"AAE", [b"\0\1"]),
        (b"AAE=", [b"\0\1"]),
        (b"AA", [b"\0"]),
        (b"AA==", [b"\0"]),
        (b"AAE,AAE=,AA", [b"\0\1", b"\0\1", b"\0"]),
        (b"AAE, AAE", [b"\0\1", b"\0\1"]),
        (b" AAE ", [b"\0\1"]),
        (b",", [b"", b""]),
        (b"+/+/", [b"\xfb\xff\xbf"]),
    ],
)
def test_binary_metadata_is_split_at_commas_and_base64_decoded(value, decoded):
    """Padded and unpadded base64 are accepted; joined values are split at commas first (PROTOCOL-HTTP2)."""
    assert decode_metadata([(b"x-bin", value)]).getall("x-bin") == decoded


@pytest.mark.parametrize(
    "value",
    [
        b"A",
        b"A===",
        b"AAAAA",
        b"A=A=",
        b"=AAE",
        b"AA E",
        b"A\nAE",
        b"-_-_",
        b"AA!E",
        b"\xff\xff",
        b"AAE==,",
        b"AAE====",
    ],
)
def test_invalid_base64_in_binary_metadata_raises_value_error(value):
    """A lenient decoder would hide damage: anything that is not base64 raises (grpclib accepts it)."""
    with pytest.raises(ValueError, match="base64"):
        decode_metadata([(b"x-bin", value)])


@pytest.mark.slow
@given(st.binary(max_size=200))
@fuzz(200)
def test_binary_metadata_round_trips_as_unpadded_base64(value):
    encoded = encode_binary(value)
    assert b"=" not in encoded
    assert decode_binary(encoded) == decode_binary(b64encode(value)) == value


@pytest.mark.release
@given(st.binary(max_size=60))
@example(b"=")
@example(b"====")
@fuzz(300)
def test_decoding_arbitrary_binary_metadata_raises_only_value_error(value):
    with contextlib.suppress(ValueError):
        assert isinstance(decode_binary(value), bytes)


@pytest.mark.release
@given(st.lists(st.tuples(st.binary(max_size=12), st.binary(max_size=20)), max_size=5))
@fuzz(200)
def test_decoding_arbitrary_metadata_fields_raises_only_value_error(fields):
    try:
        for key, value in decode_metadata(fields).items():
            assert isinstance(key, str)
            assert isinstance(value, bytes if key.endswith("-bin") else str)
    except ValueError:
        pass


# --- the status message -------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "encoded"),
    [
        ("", b""),
        ("plain text ~!", b"plain text ~!"),
        ("100%", b"100%25"),
        ("a\tb\r\n", b"a%09b%0D%0A"),
        ("\t\ntest with whitespace\r\nand Unicode BMP ☺ and non-BMP 😈\t\n", None),
        ("ä", b"%C3%A4"),
        ("\x7f", b"%7F"),
        (" ", b"%20"),
        ("  ", b"%20%20"),
        ("  a  b  ", b"%20 a  b %20"),
        (" \n", b"%20%0A"),
    ],
)
def test_a_status_message_is_percent_encoded(text, encoded):
    """All outside space…~, % itself and blanks at the ends are escaped; interop's special_status_message survives."""
    sent = encode_message(text)
    assert encoded is None or sent == encoded
    assert all(0x20 <= byte <= 0x7E for byte in sent)
    assert decode_message(sent) == text


@pytest.mark.release
@given(st.text(max_size=80) | st.text(" %a\n", max_size=8))
@fuzz(300)
def test_any_status_message_round_trips_through_percent_encoding(text):
    """Every text of Unicode scalar values comes back, from a field that has no blank at an end (RFC 9113 §8.2.1)."""
    sent = encode_message(text)
    assert all(0x20 <= byte <= 0x7E for byte in sent)
    assert sent.strip(b" ") == sent
    assert decode_message(sent) == text


@pytest.mark.slow
@given(st.text(st.characters(min_codepoint=0xD800, max_codepoint=0xDFFF, categories=["Cs"]), max_size=5))
@fuzz(30)
def test_lone_surrogates_in_a_status_message_become_question_marks(text):
    assert decode_message(encode_message(text)) == "?" * len(text)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (b"%", "%"),
        (b"%4", "%4"),
        (b"%zz", "%zz"),
        (b"%41%", "A%"),
        (b"%c3%a4", "ä"),
        (b"%25%34%31", "%41"),
        (b"%ff", "\ufffd"),
        (b"raw \xc3\xa4", "raw ä"),
        (b"raw \xff", "raw \ufffd"),
    ],
)
def test_grpc_message_with_invalid_percent_encoding_stays_readable(value, text):
    """Decoding never fails and never drops the text (PROTOCOL-HTTP2: "must not error")."""
    assert decode_message(value) == text


@pytest.mark.slow
@given(st.binary(max_size=60))
@fuzz(200)
def test_decoding_arbitrary_grpc_message_header_bytes_never_raises(value):
    """Arbitrary bytes give some text."""
    assert isinstance(decode_message(value), str)


@pytest.mark.release
@given(st.text(max_size=40) | st.text(" %=a\0\n", max_size=8))
@fuzz(100)
def test_status_message_is_encoded_as_by_a_rule_for_each_byte(text):
    plain = re.sub(rb"\A |[^ -$&-~]| \Z", lambda match: b"%%%02X" % match[0][0], text.encode("utf-8", "replace"))
    assert encode_message(text) == plain


@pytest.mark.slow
@given(st.lists(st.sampled_from([b"%", b"=", b"3", b"d", b"D", b"z", b"_", b" ", b"\r", b"\n", b"\xc3"]), max_size=12))
@fuzz(200)
def test_status_message_is_decoded_as_by_a_rule_for_each_escape(pieces):
    value = b"".join(pieces)
    plain = re.sub(rb"%([0-9A-Fa-f]{2})", lambda match: bytes([int(match[1], 16)]), value)
    assert decode_message(value) == plain.decode("utf-8", "replace")


@pytest.mark.parametrize("use", [BearerToken, lambda token: encode_metadata({"authorization": token})])
def test_error_for_a_token_with_a_line_ending_names_that_and_not_the_token(use):
    with pytest.raises(OrbitError, match="carriage return") as caught:
        use("hunter2\r")
    assert "hunter2" not in str(caught.value)
