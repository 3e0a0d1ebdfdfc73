"""Propagation of trace context with log entries."""

import pytest

from orbit_net._transports.raft.convert import append_from_proto, append_to_proto
from orbit_net._transports.raft.core.messages import AppendEntriesRequest, Entry
from orbit_net._transports.raft.storage.encoding import decode_entries, encode_entries
from orbit_net.proto.orbit.consensus import AppendEntriesRequestProto

TRACE = (("traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"),)
PLAIN, TRACED = Entry(1, 1, b'"a"', None, 5), Entry(1, 2, b'"b"', None, 5, TRACE)


def sent(*entries, packed=True):
    """Return the message on the wire, and the entries as the other node has them."""
    message = append_to_proto(AppendEntriesRequest(1, "default:a", "default:b", 0, 0, entries), packed=packed)
    return message, append_from_proto(AppendEntriesRequestProto.parse(bytes(message)), "default:b").entries


@pytest.mark.parametrize("packed", [True, False])
def test_trace_context_is_replicated_with_its_log_entry(packed):
    """Such entries are not packed, so a node that does not know the field can read them."""
    message, entries = sent(PLAIN, TRACED, packed=packed)
    assert entries == (PLAIN, TRACED)
    assert [entry.context for entry in entries] == [(), TRACE]
    assert message.packed_entries == b""


def test_entries_without_trace_context_use_the_packed_encoding():
    message, entries = sent(PLAIN)
    assert (message.entries, entries) == ([], (PLAIN,))


def test_trace_context_of_a_raft_entry_is_not_persisted():
    assert [entry.context for entry in decode_entries(encode_entries([TRACED]))] == [()]


def test_oversized_trace_context_is_dropped_from_the_entry():
    long = Entry(1, 1, b'"a"', None, 5, (("baggage", "x" * 5_000),))
    _, [entry] = sent(long)
    assert (entry, entry.context) == (long, ())
