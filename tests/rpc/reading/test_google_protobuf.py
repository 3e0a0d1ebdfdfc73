"""Large messages of google.protobuf's classes, with each of its parsers."""

import pytest

from support.programs import output_of

pytestmark = [pytest.mark.slow, pytest.mark.once]

PROGRAM = """
import anyio
from google.protobuf.descriptor_pb2 import FileDescriptorProto as File

from support.readings import reading_of

sent = File(message_type=[{"name": f"Row{number}"} for number in range(40_000)])


async def main():
    reading, message, polls = reading_of(sent.SerializeToString(), cls=File), None, 0
    while message is None:
        polls += 1
        with anyio.move_on_after(0):
            message = await reading.finish()
    print(message == sent, polls)


anyio.run(main)
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("implementation", "mode", "fewest", "most"),
    [("upb", "auto", 1, 1), ("python", "always", 30, 10_000), ("python", "off", 2, 10_000)],
)
def test_parser_in_python_yields_and_that_in_c_does_not(monkeypatch, implementation, mode, fewest, most):
    if implementation == "upb":
        pytest.importorskip("google._upb._message", reason="not applicable: protobuf has no compiled parser")
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", implementation)
    monkeypatch.setenv("ORBIT_NET_PB2_CODEC", mode)
    is_equal, polls = output_of(PROGRAM)
    assert is_equal == "True"
    assert fewest <= int(polls) <= most


WITH_NAN = """
import math, struct

from orbit_net._rpc.codec.merging.cutting import framed
from orbit_net._rpc.codec.pb2.functions import parse_steps
from orbit_net._rpc.codec.steps import drain
from support.everything_google import google

[field] = (one for one in google.Lists.DESCRIPTOR.fields if one.type == one.TYPE_DOUBLE)
data = framed(field.number << 3 | 2, struct.pack("<2d", 1, math.nan) * 3_000)
print(drain(parse_steps(google.Lists, data)).SerializeToString() == data)
"""


def test_long_array_with_nan_does_not_take_the_message_from_the_compiled_decoder(monkeypatch):
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    assert output_of(WITH_NAN) == ["True"]
