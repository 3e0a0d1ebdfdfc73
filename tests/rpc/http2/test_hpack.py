"""HPACK: templates, block caches, table sizes and limits (RFC 7541; RFC 9113 §4.3, §8.2)."""

from random import Random

import hpack
import pytest

from orbit_net._rpc.http2 import H2Connection, HeaderBlock, HeaderTemplate, WireSettings
from orbit_net._rpc.http2.events import HeadersReceived, TrailersReceived
from orbit_net._rpc.http2.hpack import FieldReader, HeaderDecoder, HeaderEncoder, list_size
from orbit_net.errors import RemoteProtocolError
from support import rawframes as raw
from support.wirepair import RESPONSE, TRAILERS, Pair, feed

pytestmark = pytest.mark.once

PSEUDO = [(b":method", b"POST"), (b":scheme", b"http"), (b":path", b"/a/b"), (b":authority", b"test")]


def template(number, size=20):
    """Return a request template unlike the others."""
    return HeaderTemplate([*PSEUDO, (b"x-template-%d" % number, b"v" * size), (b"te", b"trailers")])


def fields_of(block):
    """Return all the fields of a decoded block in order."""
    return [*block.pseudo.items(), *block.fields]


# --- the encoder, against the decoder of another library ----------------------------------------------


def test_repeated_header_template_encodes_to_one_byte_per_field():
    """Constant fields are in the table after the first block (RFC 7541 §2.3.2), and the bytes are kept."""
    encoder, decoder, mine = HeaderEncoder(), hpack.Decoder(), template(1)
    blocks = [encoder.encode(mine) for _ in range(3)]
    assert len(blocks[0]) > 40
    assert len(blocks[1]) <= len(mine.fields)
    assert blocks[2] == blocks[1]
    for block in blocks:
        assert decoder.decode(block, raw=True) == list(mine.fields)


@pytest.mark.release
@pytest.mark.parametrize(("size", "times"), [(10, 2_000), (200, 1_000), (900, 500), (5_000, 100)])
def test_header_templates_encode_correctly_when_the_hpack_table_is_full(size, times):
    random = Random(size)
    encoder, decoder, ours = HeaderEncoder(), hpack.Decoder(), HeaderDecoder(2**16)
    decoder.max_header_list_size = 2**16
    templates = [template(number, size) for number in range(300)]
    for _ in range(times):
        mine = random.choice(templates)
        extra = [(b"x-extra", b"%d" % random.randint(0, 9))] * random.randint(0, 2)
        early = [(b"grpc-timeout", b"%dS" % random.randint(1, 9))] * random.randint(0, 1)
        block = encoder.encode(mine, extra, early)
        wanted = [*mine.fields[:4], *early, *mine.fields[4:], *extra]
        assert decoder.decode(block, raw=True) == wanted
        assert fields_of(ours.decode(block)) == wanted


@pytest.mark.slow
def test_encoder_stops_inserting_when_the_hpack_table_is_full():
    """When the table is full nothing is added any more, so what was remembered stays valid."""
    encoder, decoder = HeaderEncoder(), hpack.Decoder()
    for number in range(200):
        decoder.decode(encoder.encode(template(number, 100)))
    before = list(decoder.header_table.dynamic_entries)
    for number in range(200, 300):
        decoder.decode(encoder.encode(template(number, 100)))
    assert list(decoder.header_table.dynamic_entries) == before


@pytest.mark.release
def test_hpack_encoding_stays_correct_across_random_table_size_changes():
    """The peer may change SETTINGS_HEADER_TABLE_SIZE at any time, to 0 and back (RFC 7541 §4.2, §6.3)."""
    random = Random(11)
    encoder, decoder, ours = HeaderEncoder(), hpack.Decoder(), HeaderDecoder(2**16)
    templates = [template(number, random.randint(0, 300)) for number in range(50)]
    for _ in range(3_000):
        for _ in range(random.choice((0, 0, 0, 1, 2, 3))):
            size = random.choice((0, 0, 1, 100, 500, 4_095, 4_096, 10_000, 2**32 - 1))
            encoder.limit_table(size)
            decoder.max_allowed_table_size = min(size, 4_096)
        mine = random.choice(templates)
        block = encoder.encode(mine, [(b"x", b"y")] * random.randint(0, 1))
        decoded = decoder.decode(block, raw=True)
        assert [field for field in decoded if field != (b"x", b"y")] == list(mine.fields)
        assert fields_of(ours.decode(block)) == decoded


def test_table_size_update_is_sent_once_at_the_start_of_the_next_block():
    """The size update stands at the beginning of the next block, and of no later one (RFC 7541 §4.2)."""
    encoder, mine = HeaderEncoder(), template(1)
    encoder.encode(mine)
    encoder.limit_table(0)
    first, second = encoder.encode(mine), encoder.encode(mine)
    assert first[:1] == b"\x20"
    assert second == first[1:]
    encoder.limit_table(100)
    encoder.limit_table(0)
    encoder.limit_table(4_096)
    assert encoder.encode(mine)[:2] in (b"\x20\x3f", b"\x3f\x45")


def test_hpack_encoder_caps_its_table_at_4_kib():
    encoder, decoder = HeaderEncoder(), hpack.Decoder()
    encoder.limit_table(2**32 - 1)
    for number in range(100):
        assert decoder.decode(encoder.encode(template(number, 100)), raw=True)
    assert decoder.header_table.maxsize == 4_096


@pytest.mark.parametrize("name", [b"authorization", b"cookie", b"proxy-authorization", b"set-cookie", b"x-api-key"])
def test_credential_headers_are_never_indexed(name):
    """Credentials travel as never-indexed literals, given as extra, early or in a template (RFC 7541 §7.1.3)."""
    secret = (name, b"Bearer 0123456789")
    for mine, extra, early in (
        (HeaderTemplate(PSEUDO), [secret], []),
        (HeaderTemplate(PSEUDO), [], [secret]),
        (HeaderTemplate([*PSEUDO, secret]), [], []),
    ):
        encoder, decoder = HeaderEncoder(), hpack.Decoder()
        for _ in range(3):
            fields = decoder.decode(encoder.encode(mine, extra, early), raw=True)
            assert secret in fields
            [field] = [field for field in fields if field[0] == name]
            assert isinstance(field, hpack.NeverIndexedHeaderTuple)
        assert all(entry[0] != name for entry in decoder.header_table.dynamic_entries)


@pytest.mark.slow
def test_per_call_fields_are_not_added_to_the_hpack_table():
    """What varies from call to call is a literal, so it evicts nothing."""
    encoder, decoder, mine = HeaderEncoder(), hpack.Decoder(), template(1)
    decoder.decode(encoder.encode(mine))
    before = list(decoder.header_table.dynamic_entries)
    for number in range(1_000):
        extra = [(b"x-request-id", b"%d" % number), (b"long" * 50, b"v" * number)]
        assert decoder.decode(encoder.encode(mine, extra), raw=True)[-2:] == extra
    assert list(decoder.header_table.dynamic_entries) == before


# --- the decoder, against the encoder of another library ----------------------------------------------


@pytest.mark.slow
def test_decoder_agrees_with_the_hpack_library_on_random_header_lists():
    random = Random(2)
    encoder, theirs, ours = hpack.Encoder(), hpack.Decoder(), HeaderDecoder(2**16)
    names = [b"te", b"x-a", b"x-b", b"grpc-status", b"content-type"]
    for _ in range(3_000):
        if random.random() < 0.05:
            encoder.header_table_size = random.choice((0, 60, 200, 4_096))
        fields = [
            (random.choice(names), b"%d" % random.randint(0, 4) * random.choice((1, 1, 30)), random.random() < 0.1)
            for _ in range(random.randint(0, 5))
        ]
        block = encoder.encode([*((name, value, False) for name, value in PSEUDO[:2]), *fields])
        assert fields_of(ours.decode(block)) == theirs.decode(block, raw=True)


def test_decoded_header_block_is_cached_until_the_table_changes():
    ours = HeaderDecoder(2**16)
    add_one, add_two = b"\x40\x01x\x011", b"\x40\x01x\x012"  # RFC 7541 §6.2.1: with indexing
    newest = b"\xbe"  # the newest entry
    assert ours.decode(add_one).fields == [(b"x", b"1")]
    first = ours.decode(newest)
    assert ours.decode(newest) is first
    assert ours.decode(add_two).fields == [(b"x", b"2")]
    assert ours.decode(newest).fields == [(b"x", b"2")]
    ours.decode(add_two)
    assert ours.decode(b"\xbf").fields == [(b"x", b"2")], "an equal field inserted again shifts the others"
    ours.decode(b"\x20")
    with pytest.raises(RemoteProtocolError):
        ours.decode(newest)


def test_hpack_duplicate_insertion_that_evicts_an_entry_invalidates_the_decode_cache():
    """A table full of two entries: the newest again pushes out the other, and neither length nor front change."""
    ours = HeaderDecoder(2**16)
    ours.decode(b"\x3f\x25" + b"\x40\x01x\x012" + b"\x40\x01x\x011")  # size 68, then x: 2, then x: 1
    older = b"\xbf"
    assert ours.decode(older).fields == ours.decode(older).fields == [(b"x", b"2")]
    ours.decode(b"\x40\x01x\x011")
    assert ours.decode(older).fields == [(b"x", b"1")]


@pytest.mark.slow
def test_header_block_cache_is_bounded():
    ours = HeaderDecoder(2**16)
    for number in range(10_000):
        ours.decode(raw.block([("x", str(number)), ("grpc-timeout", f"{number % 7 + 1}S")]))
        ours.decode(raw.block([(f"x-{number % 50}", f"{number:04}" * 200)]))
        kept = [*ours._known, *(last.encoded for last in ours._last.values())]
        assert sum(map(len, kept)) < 100_000
    assert ours._known


def literal(name, value):
    """Encode a field that enters no table, as our own side does with what varies."""
    return b"\x00" + bytes([len(name)]) + name + bytes([len(value)]) + value


@pytest.mark.slow
def test_header_blocks_differing_only_in_timeout_share_the_parsed_request():
    """A call that inherits its deadline says another grpc-timeout each time: the rest is read once."""
    encoder, ours, mine = HeaderEncoder(), HeaderDecoder(2**16), template(1)
    for _ in range(3):
        ours.decode(encoder.encode(mine))
    before = [(b"x-first", b"1")]
    first = ours.decode(encoder.encode(mine, early=[*before, (b"grpc-timeout", b"9000m")]))
    first.parsed = "concluded"
    for number in range(8_000, 9_999):
        timeout = (b"grpc-timeout", b"%dm" % number)
        block = ours.decode(encoder.encode(mine, early=[*before, timeout]))
        assert block.parsed == "concluded"
        assert fields_of(block) == [*mine.fields[:4], *before, timeout, *mine.fields[4:]]
        assert (block.get(b"grpc-timeout"), block.timeout) == (timeout[1], pytest.approx(number / 1_000))
        assert (block.size, block.fault) == (first.size, None)
    assert first.timeout == 9
    for value in (b"10000m", b"90000", b"9000x", b"-900m"):
        other = ours.decode(encoder.encode(mine, early=[*before, (b"grpc-timeout", value)]))
        assert other.parsed is None, "of another size, or malformed"
        assert other.get(b"grpc-timeout") == value


def test_header_blocks_differing_only_in_text_metadata_share_the_parsed_request():
    encoder, ours, mine = HeaderEncoder(), HeaderDecoder(2**16), template(1)
    for number in range(1, 9):
        field = (b"traceparent", b"00-%032x-%016x-00" % (number, number))
        block = ours.decode(encoder.encode(mine, [(b"x-last", b"1"), field]))
        if number > 3:
            assert block.parsed == "concluded"
        assert block.metadata is None
        assert (block.get(b"traceparent"), block.get(b"x-last")) == (field[1], b"1")
        assert fields_of(block)[-1] == field
        block.parsed, block.metadata = "concluded", "of this one"
    assert ours.decode(encoder.encode(mine, [(b"x-last", b"2"), field])).parsed == "concluded"


def test_header_block_with_a_malformed_grpc_timeout_does_not_poison_the_parse_cache():
    """A call that is refused for it must not have the next one refused."""
    ours = HeaderDecoder(2**16)
    for value, parsed in ((b"5x", None), (b"5S", None), (b"5y", None), (b"6S", None)):
        block = ours.decode(b"\x83" + literal(b"grpc-timeout", value) + literal(b"x", b"y"))
        assert block.parsed is parsed
        block.parsed = value


@pytest.mark.slow
def test_incremental_header_decoding_rereads_only_changed_fields(monkeypatch):
    """Sixty fields of which a few have another value each time are what they would be if all of them were read."""
    random = Random(8)
    encoder, ours = HeaderEncoder(), HeaderDecoder(2**16)
    methods = [
        HeaderTemplate([*PSEUDO[:3], (b":authority", b"%d" % number), (b"te", b"trailers")]) for number in range(3)
    ]
    for mine in methods * 3:
        ours.decode(encoder.encode(mine))
    extra = [(b"x-%d" % number, b"value %d" % number) for number in range(60)]
    read = []
    whole = FieldReader.read
    monkeypatch.setattr(FieldReader, "read", lambda reader, block: read.append(block) or whole(reader, block))
    for _ in range(2_000):
        mine = random.choice(methods)
        for _ in range(random.randint(0, 3)):
            place = random.choice((0, 1, 30, 57, 58, 59))
            extra[place] = (extra[place][0], b"%d" % random.randint(0, 10**9) * random.choice((0, 1, 1, 20)))
        timeout = (b"grpc-timeout", b"%dm" % random.randint(1, 99_999))
        block = ours.decode(encoder.encode(mine, extra, [timeout]))
        wanted = HeaderBlock([*mine.fields[:4], timeout, *mine.fields[4:], *extra], block.size)
        for name in ("pseudo", "fields", "fault", "encoding", "timeout", "ok", "content_length"):
            assert getattr(block, name) == getattr(wanted, name), name
        assert block.size == list_size(fields_of(block))
        assert block.get(b"x-59") == extra[59][1]
        assert block.parsed is None or block.parsed == (block.pseudo, block.size)
        block.parsed = block.pseudo, block.size
    assert len(read) < 20


@pytest.mark.parametrize("value", [b"a\0b", b"a\nb", b"gzip"])
def test_incremental_hpack_decoding_detects_malformed_fields_and_a_changed_grpc_encoding(value):
    ours = HeaderDecoder(2**16)
    name = b"grpc-encoding" if value == b"gzip" else b"x-id"

    def block(value):
        return b"\x83" + literal(name, value) + b"".join(literal(b"x-%d" % number, b"v" * 100) for number in range(9))

    assert ours.decode(block(b"1")).encoding == (None if name == b"x-id" else "1")
    found = ours.decode(block(value))
    assert (found.fault is None, found.encoding) == ((True, "gzip") if value == b"gzip" else (False, None))


def test_incremental_header_decoding_enforces_the_list_size_limit():
    ours = HeaderDecoder(1_000)
    rest = b"".join(literal(b"x-%d" % number, b"v" * 100) for number in range(6))
    ours.decode(literal(b"x", b"1") + rest)
    assert ours.decode(literal(b"x", b"1" * 100) + rest).size < 1_000
    with pytest.raises(RemoteProtocolError):
        ours.decode(literal(b"x", b"1" * 126) + literal(b"y", b"1" * 126) + rest)
    ours = HeaderDecoder(1_000)
    ours.decode(literal(b"x", b"1") + literal(b"y", b"1") + rest)
    with pytest.raises(RemoteProtocolError):
        ours.decode(literal(b"x", b"1" * 126) + literal(b"y", b"1" * 126) + rest)


def test_embedded_or_duplicate_timeout_fields_decode_like_the_hpack_library():
    inner = literal(b"grpc-timeout", b"1S")
    second = literal(b"grpc-timeout", b"5S")
    for make in (
        lambda value: literal(b"x", literal(b"grpc-timeout", value)) + literal(b"y", b"z"),
        lambda value: literal(b"x", b"v" + inner) + literal(b"grpc-timeout", value),
        lambda value: second + literal(b"grpc-timeout", value),
        lambda value: literal(b"grpc-timeout", value) + second,
        lambda value: literal(b"grpc-timeout", value),
        lambda value: literal(b"grpc-timeout", value)[:-1],
        lambda value: literal(b"grpc-timeout", value)[:-3],
    ):
        ours, theirs = HeaderDecoder(2**16), hpack.Decoder()
        for value in (b"1S", b"2S", b"3S", b"2S"):
            assert read(ours, make(value)) == read_by_hpack(theirs, make(value))


def read(decoder, block):
    """Return the fields of a block, None for one that cannot be read."""
    try:
        return fields_of(decoder.decode(block))
    except RemoteProtocolError:
        return None


def read_by_hpack(decoder, block):
    """Return the same of another library's decoder."""
    try:
        return [tuple(field) for field in decoder.decode(block, raw=True)]
    except (hpack.HPACKError, IndexError):
        return None


PIECES = [
    *(bytes([index]) for index in (0x80, 0x81, 0x82, 0xBD, 0xBE, 0xBF, 0xC0, 0xFE, 0xFF)),
    *(b"\x20", b"\x3f\x25", b"\x3f\xe1\x1f", b"\x3f\xe2\x1f", b"\xff\x00", b"\xff\xff\xff\xff\xff\x7f"),
    *(b"\x40\x01a\x011", b"\x7e\x012", b"\x0f\x2f\x013", b"\x1f\x2f\x013", b"\x0f", b"\x00\x01b", b"\x02\x01c"),
    *(b"\x00\x81\x1f\x82\x10\xff", b"\x40\x81\x1f\x01d", b"\x00\x01e\x7f\x03" + b"f" * 130, b"\x00\x00\x00"),
    *(literal(b"grpc-timeout", b"7S"), literal(b"grpc-timeout", b"8S"), b"\x10\x01g\x01h", b"i"),
]
"""Fields of every kind, and pieces of fields."""


@pytest.mark.slow
@pytest.mark.parametrize("beginning", [b"", b"".join(literal(b"x-%d" % number, b"v" * 100) for number in range(6))])
def test_decoder_accepts_and_rejects_the_same_bytes_as_the_hpack_library(beginning):
    """Whole fields, broken ones and changes of the table in any order: the same lists, and the same are refused.

    With a long beginning too, after which only what differs is read.
    """
    random = Random(21)
    good = 0
    for _ in range(2_000):
        ours, theirs = HeaderDecoder(2**16), hpack.Decoder()
        for _ in range(8):
            block = beginning + b"".join(random.choices(PIECES, k=random.randint(0, 4)))
            expected = read_by_hpack(theirs, block)
            found = read(ours, block)
            if expected is None:
                assert found is None, block
                break
            assert found is not None, block
            assert found == _as_block(expected), block
            good += 1
    assert good > 1_000


def _as_block(fields):
    """Return fields as a block has them: of pseudo headers the last of each name, and those first."""
    return [
        *{name: value for name, value in fields if name[:1] == b":"}.items(),
        *(field for field in fields if field[0][:1] != b":"),
    ]


@pytest.mark.parametrize(
    ("block", "code"),
    [
        pytest.param(b"\x80", "COMPRESSION_ERROR", id="index 0 (§6.1)"),
        pytest.param(b"\xbe", "COMPRESSION_ERROR", id="index beyond the table (§2.3.3)"),
        pytest.param(b"\x00\x05ab", "COMPRESSION_ERROR", id="string cut short (§5.2)"),
        pytest.param(b"\x40", "COMPRESSION_ERROR", id="block cut short"),
        pytest.param(b"\x7f" + b"\xff" * 20_000, "COMPRESSION_ERROR", id="endless integer (§5.1)"),
        pytest.param(b"\x00\x81\x00\x01a", "COMPRESSION_ERROR", id="Huffman padding (§5.2)"),
        pytest.param(b"\x00\x84\xff\xff\xff\xff\x01a", "COMPRESSION_ERROR", id="Huffman end of string (§5.2)"),
        pytest.param(b"\x82\x20", "COMPRESSION_ERROR", id="size update after a field (§4.2)"),
        pytest.param(b"\x3f\xe2\x1f\x82", "COMPRESSION_ERROR", id="size above the setting (§6.3)"),
        pytest.param(raw.block([("x", "y" * 40_000)]), "ENHANCE_YOUR_CALM", id="a huge value"),
        pytest.param(raw.block([("x", "")] * 1_000), "ENHANCE_YOUR_CALM", id="many fields"),
    ],
)
def test_undecodable_header_block_is_a_connection_error(block, code):
    """RFC 9113 §4.3: COMPRESSION_ERROR for the connection; a list that is too large is a flood."""
    with pytest.raises(RemoteProtocolError) as caught:
        HeaderDecoder(32_768).decode(block)
    assert caught.value.error_code.name == code
    assert " 0x" not in str(caught.value), "no addresses for the peer to read"


def test_hpack_bomb_of_indexed_fields_is_stopped_while_it_is_decoded():
    """A value of 4,000 bytes in the table, named by one byte each time: the list limit counts it every time
    (CVE-2016-6581)."""
    ours = HeaderDecoder(32_768)
    ours.decode(b"\x40\x01x" + b"\x7f\xa1\x1e" + b"v" * 4_000)
    assert ours.decode(b"\xbe" * 8).size == 8 * 4_033
    with pytest.raises(RemoteProtocolError):
        ours.decode(b"\xbe" * 16_000)


# --- what a list says ---------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "fault"),
    [
        ([("X-Upper", "1")], "X-Upper"),
        ([("", "1")], "empty"),
        ([("with space", "1")], "with space"),
        ([("colon:inside", "1")], "colon"),
        ([("ünicode", "1")], "8.2.1"),
        ([("connection", "close")], "connection"),
        ([("keep-alive", "5")], "keep-alive"),
        ([("proxy-connection", "x")], "proxy-connection"),
        ([("transfer-encoding", "chunked")], "transfer-encoding"),
        ([("upgrade", "h2c")], "upgrade"),
        ([("te", "gzip")], "te"),
        ([("x", "a\0b")], "NUL"),
        ([("x", "a\rb")], "NUL"),
        ([("x", "a\nb")], "NUL"),
        ([(":path", "/a\n")], "NUL"),
        ([("x", "1"), (":path", "/")], "follows"),
        ([(":path", "/"), (":path", "/")], "repeated"),
    ],
)
def test_malformed_header_list_reports_its_fault(fields, fault):
    """RFC 9113 §8.2.1, §8.2.2, §8.3: names in lower case, no connection-specific fields, pseudo headers first, once."""
    assert fault in HeaderDecoder(32_768).decode(raw.block(fields)).fault


def test_well_formed_header_list_has_no_fault():
    """Any field of RFC 9110 §5.1 in lower case is fine, and so is any visible or high byte in a value."""
    fields = [(":path", "/x"), ("te", "trailers"), ("!#$%&'*+-.^_`|~09az", "\x01\t\xff value "), ("x", "")]
    block = HeaderDecoder(32_768).decode(raw.block(fields))
    assert block.fault is None
    assert block.pseudo == {b":path": b"/x"}
    assert block.get(b"x") == b""
    assert block.get(b"y") is None
    assert block.size == list_size(fields_of(block))
    assert repr(block).endswith("09az, x>")  # names only, no values


def test_header_list_size_counts_32_bytes_of_overhead_per_field():
    """RFC 9113 §6.5.2, SETTINGS_MAX_HEADER_LIST_SIZE."""
    assert list_size([(b"ab", b"cde"), (b"", b"")]) == 5 + 2 * 32
    assert template(1).size == list_size(template(1).fields)


# --- on a connection ----------------------------------------------------------------------------------


def test_a_long_block_travels_in_continuation_frames():
    """Metadata larger than a frame becomes HEADERS and CONTINUATION with nothing between (RFC 9113 §6.10)."""
    small = WireSettings(max_frame_size=16_384)
    for chunk in (None, 1):
        pair = Pair(client=small, server=small)
        pair.client.wire.receive_data(raw.settings((6, 2**20)))
        pair.pump()
        extra = [(b"x-%d" % number, b"v" * 900) for number in range(25)]
        stream_id = pair.open(end=True, extra=extra)
        sent = pair.client.wire.data_to_send()
        kinds = [(kind, flags) for kind, flags, number, _ in raw.split(sent) if number == stream_id]
        assert kinds[:2] == [(raw.HEADERS, 0), (raw.CONTINUATION, raw.END_HEADERS)]
        pair.server.take(feed(pair.server.wire, sent, chunk))
        assert pair.server.of(HeadersReceived)[0].block.fields[-25:] == extra


def test_header_block_split_over_tiny_continuations_is_reassembled():
    """A block may be cut anywhere, with empty frames between (RFC 9113 §4.3)."""
    block = raw.block(raw.REQUEST)
    frames = raw.frame(raw.HEADERS, raw.END_STREAM, 1) + b"".join(
        raw.frame(raw.CONTINUATION, 0, 1, block[start : start + 3]) for start in range(0, len(block), 3)
    )
    server = H2Connection(client=False)
    events = server.receive_data(
        raw.PREFACE + raw.settings() + frames + raw.frame(raw.CONTINUATION, raw.END_HEADERS, 1)
    )
    assert [type(event).__name__ for event in events[1:]] == ["HeadersReceived", "StreamEnded"]
    assert fields_of(events[1].block) == [(name.encode(), value.encode()) for name, value in raw.REQUEST]


def test_hpack_table_stays_in_sync_across_ignored_and_reset_streams():
    server = H2Connection(client=False)
    encoder = hpack.Encoder()

    def request(stream_id, *more):
        return raw.headers(stream_id, encoder.encode([*raw.REQUEST, *more]), end=True)

    server.receive_data(raw.PREFACE + raw.settings() + request(1, ("x-1", "one")) + request(3, ("Bad", "x")))
    server.reset_stream(1, raw.CANCEL)
    server.release(1)
    server.receive_data(raw.headers(1, encoder.encode([("x-late", "late")]), end=True))
    events = server.receive_data(request(5, ("x-1", "one"), ("x-late", "late"), ("x-5", "five")))
    assert events[0].block.fields[2:] == [(b"x-1", b"one"), (b"x-late", b"late"), (b"x-5", b"five")]
    server.goaway()
    server.receive_data(request(7, ("x-ignored", "seven")))
    server.receive_data(raw.headers(5, encoder.encode([("x-ignored", "seven")]), end=True))
    assert server.failure is None


@pytest.mark.slow
def test_headers_arrive_intact_while_the_peer_changes_the_table_size():
    pair = Pair()
    random = Random(4)
    templates = [template(number, random.randint(0, 100)) for number in range(80)]
    for _ in range(300):
        if random.random() < 0.2:
            size = random.choice((0, 0, 50, 300, 4_096, 2**20))
            pair.client.take(pair.client.wire.receive_data(raw.settings((1, size))))
        mine = random.choice(templates)
        stream_id = pair.open(template=mine, end=True)
        pair.pump()
        assert fields_of(pair.server.of(HeadersReceived)[-1].block) == list(mine.fields)
        extra = [(b"x-status", b"%d" % stream_id)]
        pair.server.wire.send_headers(stream_id, RESPONSE)
        pair.server.wire.send_trailers(stream_id, TRAILERS, extra)
        pair.pump()
        assert pair.client.of(TrailersReceived)[-1].block.fields == [*TRAILERS.fields, *extra]
        pair.client.wire.release(stream_id)
        pair.server.wire.release(stream_id)


def test_delayed_trailers_keep_the_hpack_table_in_sync():
    """Trailers that wait for window do not put the tables out of step with headers that overtake them."""
    pair = Pair()
    waiting = pair.open(end=True)
    pair.pump()
    templates = [HeaderTemplate([(b"x-status-%d" % number, b"new")]) for number in range(40)]
    pair.answer(waiting, bytes(300_000), trailers=templates[0])
    pair.pump()
    for number in range(1, 40):
        stream_id = pair.open(end=True)
        pair.pump()
        pair.answer(stream_id, trailers=templates[number])
        pair.pump()
        assert pair.client.of(TrailersReceived, stream_id)[0].block.fields == list(templates[number].fields)
    pair.client.wire.expect_message(waiting)
    pair.pump(consume=True)
    assert pair.client.of(TrailersReceived, waiting)[0].block.fields == list(templates[0].fields)


def test_hpack_decoder_caches_a_repeated_header_block_after_grpc_timeout_changes():
    encoder, decoder, head = HeaderEncoder(), HeaderDecoder(65_536), template(1)
    timeouts = [b"29990m"] * 2 + [b"30000m"] * 3
    blocks = [decoder.decode(encoder.encode(head, early=[(b"grpc-timeout", value)])) for value in timeouts]
    assert [block.get(b"grpc-timeout") for block in blocks] == timeouts
    assert blocks[-1] is blocks[-2]
