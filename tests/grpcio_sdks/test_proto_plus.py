"""The messages of Google's SDKs use the compiled codec where protobuf is pure Python."""

import os
import subprocess
import sys

PROGRAM = """
from unittest import mock
import proto
from google.protobuf.internal import python_message
from orbit_net._rpc.codec.codec import run_serializer

class Row(proto.Message):
    labels = proto.MapField(proto.STRING, proto.STRING, number=1)

class Custom(proto.Message):
    @classmethod
    def serialize(cls, instance):
        return b"custom"

row = Row(labels={"k": "v"})
data = Row.serialize(row)
assert run_serializer(Row.serialize, row) == data  # the self-check needs protobuf intact
assert run_serializer(Custom.serialize, Custom()) == b"custom"
with mock.patch.multiple(python_message, BytesIO=None, decoder=None):  # protobuf's own code would fail
    assert run_serializer(Row.serialize, row) == run_serializer(Row.serialize, {"labels": {"k": "v"}}) == data
    decoded = run_serializer(Row.deserialize, data)
print(type(decoded) is Row and decoded == row)
"""


def test_proto_plus_serializers_are_compiled_unless_overridden():
    pure = {"PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python", "ORBIT_NET_PB2_CODEC": "always"}
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], env=os.environ | pure, text=True) == "True\n"
