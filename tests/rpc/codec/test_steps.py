"""Decoders that can pause return the plain decoders' messages, and raise their errors."""

from importlib.util import find_spec

import pytest

from orbit_net._rpc.codec.codec import decode_steps
from orbit_net._rpc.codec.merging import choice
from orbit_net._rpc.codec.merging.betterproto import BetterprotoMerging
from orbit_net._rpc.codec.merging.cutting import framed
from orbit_net.codec import MessageCodec
from support.programs import output_of
from support.seeding import SEED

pytestmark = [pytest.mark.once, pytest.mark.slow]

COMPARISON = """
import sys

sys.modules["protobuf_ext"] = None  # protobuf-py then parses in Python
from orbit_net._rpc.codec import steps

steps.PIECE = int(sys.argv[2])
from support.stepped_comparison import main

main(sys.argv[1], int(sys.argv[3]), 20)
"""


@pytest.mark.release
@pytest.mark.parametrize(
    ("kind", "piece"),
    [
        ("orbit_net", 16),
        ("json", 16),
        ("json", 128),
        ("google.protobuf", 16),
        ("protobuf", 16),
        ("betterproto", 16),
        ("betterproto2", 16),
    ],
)
def test_valid_and_damaged_input_in_tiny_pieces_gives_the_plain_outcome(kind, piece, monkeypatch):
    if find_spec(kind) is None:
        pytest.skip(f"not applicable: {kind} is not installed")
    monkeypatch.setenv("PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION", "python")
    monkeypatch.setenv("ORBIT_NET_PB2_CODEC", "always")
    output_of(COMPARISON, kind, str(piece), str(SEED))


@pytest.mark.parametrize("merge", [None, lambda self, message, data, start, end, depth: end], ids=["raises", "differs"])
def test_parser_that_fails_the_self_check_runs_in_one_step(merge, monkeypatch):
    monkeypatch.setattr(BetterprotoMerging, "_merge", merge)
    monkeypatch.setattr(choice, "passes_self_check", choice.passes_self_check.__wrapped__)
    cls, _ = choice._sample_classes("betterproto2")
    data = framed(74, framed(10, framed(10, bytes(10_000))))
    with pytest.raises(StopIteration) as end:
        next(decode_steps(MessageCodec(), data, cls))
    assert bytes(end.value.value) == data
