"""Nothing is compiled before it is needed, and then it is quick."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.once, pytest.mark.release]

_IMPORT = """
import sys
compiled = []
sys.addaudithook(lambda event, seen: compiled.append(seen[1]) if event == "compile" else None)
import orbit_net.client, orbit_net.server, orbit_net.actors, orbit_net.health
from orbit_net.codec import Codec
Codec()
ours = [name for name in compiled if str(name).startswith(("<encode ", "<decode "))]
"""
_ACTOR = """
from orbit_net.proto.orbit.shared import *
request = InvocationRequestProto(method="move", arguments="[1]", reference=AddressableReferenceProto(key=KeyProto("a")))
content = MessageContentProto(invocation_request=request)
message = MessageProto(message_id=1, source=NodeIdProto("a", "b"), content=content)
lines = []
sys.addaudithook(lambda event, seen: event == "compile" and seen[1][0] == "<" and lines.extend(seen[0].splitlines()))
codec = Codec()
assert codec.decode(codec.encode(message, MessageProto), MessageProto) == message
"""


def _run(program):
    ran = subprocess.run([sys.executable, "-P", "-c", program], capture_output=True, text=True, check=False, timeout=30)
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


def test_codec_is_compiled_on_first_use_and_not_at_import():
    assert _run(f"{_IMPORT}\nprint(ours)").strip() == "[]"
    assert "MessageProto" in _run(f"{_IMPORT}\n{_ACTOR}\nprint([n for n in compiled if '<encode' in str(n)])")


def test_first_codec_use_compiles_fewer_than_1500_lines():
    assert 0 < int(_run(f"{_IMPORT}\n{_ACTOR}\nprint(len(lines))")) < 1_500
