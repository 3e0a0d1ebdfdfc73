"""The compiled codec for google.protobuf is loaded only where it saves time."""

import pytest

from orbit_net._base.switches import pb2_codec_mode
from orbit_net.errors import ConfigurationError
from support.programs import output_of

PROGRAM = """
import sys
from google.protobuf.wrappers_pb2 import BytesValue
from orbit_net.codec import Codec

for size in (100, 100_000):
    message = BytesValue(value=bytes(size))
    assert Codec().decode(Codec().encode(message, BytesValue), BytesValue) == message
    stages = ("codec", "pb2.dispatch", "generators.compilation")
    print([one for one in stages if f"orbit_net._rpc.codec.{one}" in sys.modules][-1])
assert "betterproto2" not in sys.modules
"""


@pytest.mark.once
@pytest.mark.once
@pytest.mark.slow
@pytest.mark.parametrize(
    ("implementation", "mode", "loaded"),
    [
        ("upb", "always", ["codec", "codec"]),
        ("python", "off", ["pb2.dispatch", "pb2.dispatch"]),
        ("python", "", ["pb2.dispatch", "generators.compilation"]),
        ("python", "always", ["generators.compilation", "generators.compilation"]),
    ],
)
def test_compiler_is_loaded_only_for_pure_protobuf_and_as_the_mode_specifies(monkeypatch, implementation, mode, loaded):
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", implementation)
    monkeypatch.setenv("ORBIT_NET_PB2_CODEC", mode)
    assert output_of(PROGRAM) == loaded


def test_unknown_mode_is_rejected(monkeypatch):
    monkeypatch.setenv("ORBIT_NET_PB2_CODEC", "of")
    with pytest.raises(ConfigurationError, match="ORBIT_NET_PB2_CODEC"):
        pb2_codec_mode()
