"""The estimate of a decoded message's memory."""

import pytest

from orbit_net._rpc.server.memory.footprint import footprint
from support.batches import blob, messages, rows

SHAPES = {
    "bytes": lambda: blob(32_000),
    "rows": lambda: rows(1_000),
    "empty rows": lambda: b"\x0a\x00" * 1_000,
    "numbers": lambda: messages().Batch(numbers=list(range(5_000))),
    "map": lambda: messages().Batch(labels={str(number): "tea" for number in range(1_000)}),
    "wide string": lambda: messages().Batch(labels={"": "a" * 30_000 + "\U0001f600"}),
}


@pytest.mark.cpython
@pytest.mark.parametrize("shape", SHAPES)
def test_estimate_is_near_what_the_decoder_allocates(shape):
    tracemalloc = pytest.importorskip("tracemalloc")
    data = bytes(SHAPES[shape]())
    messages().Batch.FromString(data)  # compiles the decoder
    tracemalloc.start()
    try:
        message = messages().Batch.FromString(data)
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert allocated / 2 < footprint(message) < allocated * 2


def test_rows_of_google_protobuf_count_far_more_than_its_strings():
    struct = pytest.importorskip("google.protobuf.struct_pb2")
    text = struct.Struct(fields={"text": struct.Value(string_value="a" * 20_000)})
    table = struct.ListValue(values=[struct.Value()] * 10_000)
    assert 20_000 < footprint(text) < 21_000
    assert footprint(table) > 10 * table.ByteSize()


@pytest.mark.parametrize("position", [0, 50, 799])
def test_one_large_element_of_google_protobuf_does_not_stand_for_the_others(position):
    struct = pytest.importorskip("google.protobuf.struct_pb2")
    table = struct.ListValue(values=[struct.Value(number_value=1)] * 800)
    table.values[position].string_value = "a" * 200_000
    assert footprint(table) < 2 * table.ByteSize()


@pytest.mark.parametrize(("count", "period"), [(160, 10), (480, 30), (800, 50)])
def test_periodic_large_elements_of_google_protobuf_do_not_stand_for_the_others(count, period):
    struct = pytest.importorskip("google.protobuf.struct_pb2")
    table = struct.ListValue(values=[struct.Value(number_value=1)] * count)
    for value in table.values[::period]:
        value.string_value = "a" * 20_000
    assert footprint(table) < 2 * table.ByteSize()


@pytest.mark.cpython
def test_data_of_the_application_does_not_count():
    vocabulary = {number: str(number) * 300 for number in range(1_000)}
    assert 20_000 < footprint({"text": bytes(20_000), "vocabulary": vocabulary}) < 21_000


@pytest.mark.cpython
def test_buffer_does_not_count_for_each_row_that_refers_to_it():
    buffer = bytes(200_000)
    assert footprint([(buffer, offset) for offset in range(100)]) < 2 * len(buffer)


def test_visit_of_a_cycle_ends():
    cycle = []
    cycle += [cycle, cycle]
    assert footprint(cycle) > 0
