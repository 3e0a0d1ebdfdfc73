"""Messages out of DATA payloads (PROTOCOL-HTTP2, "Length-Prefixed-Message")."""

import itertools
from random import Random

import pytest
from grpclib.const import Status
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._rpc.http2.deframer import CompressedMessage, Deframer, MessageError, pack_prefix
from support.cpu_limits import traced
from support.wirefuzz import fuzz

pytestmark = pytest.mark.once


def feed(deframer, *chunks, around=b""):
    """Feed chunks, each in the middle of a larger received one."""
    messages = []
    for chunk in chunks:
        deframer.feed(around + chunk + around, len(around), len(around) + len(chunk), messages)
    return messages


def framed(*messages, flag=0):
    """Return messages with their prefixes."""
    return b"".join(pack_prefix(flag, len(message)) + message for message in messages)


def cut(data, points):
    """Cut data at some points."""
    edges = [0, *sorted(point % (len(data) + 1) for point in points), len(data)]
    return [data[start:end] for start, end in itertools.pairwise(edges) if end > start]


@pytest.mark.release
@given(
    st.lists(st.one_of(st.binary(max_size=30), st.integers(900, 5_000).map(bytes)), max_size=8),
    st.lists(st.integers(0, 10**6), max_size=12),
    st.sampled_from([b"", b"frame hd!", bytes(5_000)]),
)
@fuzz(300)
def test_deframer_output_does_not_depend_on_chunk_boundaries(messages, points, around):
    deframer = Deframer(10_000)
    got = feed(deframer, *cut(framed(*messages), points), around=around)
    assert got == messages
    assert {type(message) for message in got} <= {bytes}
    assert deframer.between_messages


@pytest.mark.slow
@given(st.binary(max_size=60), st.lists(st.integers(0, 100), max_size=6))
@fuzz(300)
def test_deframer_treats_arbitrary_bytes_the_same_however_they_are_chunked(data, points):
    def outcome(chunks):
        deframer, messages = Deframer(20), []
        deframer.compression_allowed = True
        try:
            for chunk in chunks:
                deframer.feed(chunk, 0, len(chunk), messages)
        except MessageError as error:
            return messages, error.status, error.reason
        return messages, deframer.missing, deframer.between_messages

    assert outcome(cut(data, points)) == outcome([data] if data else [])


def test_deframer_reports_missing_bytes_once_the_prefix_is_complete():
    """``missing`` is what a reader may be lent."""
    deframer = Deframer(10_000)
    assert deframer.between_messages
    feed(deframer, b"\0\0\0\1")
    assert (deframer.missing, deframer.between_messages) == (0, False)
    feed(deframer, b"\0")
    assert (deframer.missing, deframer.between_messages) == (256, False)
    feed(deframer, bytes(200))
    assert deframer.missing == 56
    assert feed(deframer, bytes(56)) == [bytes(256)]
    assert deframer.between_messages


@pytest.mark.parametrize("size", [1_001, 2**31, 2**32 - 1])
@pytest.mark.parametrize("chunked", [False, True])
def test_deframer_rejects_an_oversized_message_at_its_length_prefix(size, chunked):
    """Up to 4 GiB may be declared: nothing of it is kept (grpclib accepts it)."""
    deframer = Deframer(1_000)
    prefix = pack_prefix(0, size)
    with pytest.raises(MessageError) as caught:
        feed(deframer, *([prefix[:3], prefix[3:]] if chunked else [prefix]))
    assert caught.value.status is Status.RESOURCE_EXHAUSTED
    assert str(size) in caught.value.reason
    assert feed(Deframer(1_000), framed(bytes(1_000))) == [bytes(1_000)]


def test_deframer_delivers_messages_that_precede_a_malformed_one():
    messages = []
    data = framed(b"good", b"fine") + framed(b"bad", flag=2)
    with pytest.raises(MessageError):
        Deframer(1_000).feed(data, 0, len(data), messages)
    assert messages == [b"good", b"fine"]


@pytest.mark.parametrize("chunked", [False, True])
@pytest.mark.parametrize(("flag", "allowed"), [(1, False), (2, False), (2, True), (255, True)])
def test_invalid_compression_flag_is_internal(flag, allowed, chunked):
    """Flag 1 needs a grpc-encoding header; above 1 there are none."""
    deframer = Deframer(1_000)
    deframer.compression_allowed = allowed
    data = framed(b"x", flag=flag)
    with pytest.raises(MessageError) as caught:
        feed(deframer, *([data[:2], data[2:]] if chunked else [data]))
    assert caught.value.status is Status.INTERNAL


@pytest.mark.parametrize("chunk", [1, 3, 6, 7, 14, 100])
def test_deframer_marks_compressed_messages_however_they_are_chunked(chunk):
    deframer = Deframer(1_000)
    deframer.compression_allowed = True
    data = framed(b"squeezed", b"", flag=1) + framed(b"plain", b"")
    got = feed(deframer, *(data[start : start + chunk] for start in range(0, len(data), chunk)))
    assert [type(message) for message in got] == [CompressedMessage, CompressedMessage, bytes, bytes]
    assert got == [b"squeezed", b"", b"plain", b""]


@pytest.mark.slow
@pytest.mark.cpython
@pytest.mark.parametrize("chunk", [1, 2, 7, 100])
@pytest.mark.parametrize("around", [0, 9, 60_000])
def test_deframer_memory_stays_near_message_size_with_tiny_chunks(chunk, around):
    size = 100_000 if around < 1_000 else 2_000
    deframer, messages = Deframer(size), []
    prefix = pack_prefix(0, size)
    deframer.feed(prefix, 0, 5, messages)
    with traced() as memory:
        for _ in range(size // chunk - 1):
            received = bytes(around + chunk)
            deframer.feed(received, around, around + chunk, messages)
        held, _ = memory()
    assert held < 2 * size + 100_000


@pytest.mark.cpython
def test_deframer_buffers_a_large_message_incrementally_without_a_copy():
    size = 8 * 2**20
    deframer, messages = Deframer(size), []
    chunk = bytes(65_536)
    with traced() as memory:
        deframer.feed(pack_prefix(0, size), 0, 5, messages)
        for number in range(1, size // len(chunk) + 1):
            deframer.feed(bytes(len(chunk)), 0, len(chunk), messages)
            held, peak = memory()
            assert held < number * len(chunk) * 4 / 3 + 10_000
    assert peak < size + len(chunk) + 10_000
    assert messages == [bytes(size)]


def test_deframer_reassembles_messages_fed_byte_by_byte():
    random = Random(1)
    sent = [random.randbytes(random.choice((0, 1, 5, 300))) for _ in range(100)]
    data = framed(*sent)
    assert feed(Deframer(1_000), *(data[index : index + 1] for index in range(len(data)))) == sent
