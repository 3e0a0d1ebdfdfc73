"""A long list of Raft entries is converted as its entries are one by one."""

import inspect
from dataclasses import FrozenInstanceError, astuple

import pytest

from orbit_net._transports.raft.convert import append_from_proto, append_to_proto
from orbit_net.errors import EncodeError
from orbit_net.raft import AppendEntriesRequest, Entry, Membership

USUAL = [Entry(1 + index // 10, index, f'"é{index}"'.encode(), None, index * 1_000) for index in range(1, 30)]
LAST = {
    "usual": Entry(3, 30, b"1"),
    "no-op": Entry(3, 30),
    "text": Entry(3, 30, "1"),
    "membership": Entry(3, 30, b"1", Membership(frozenset({"default:a"}))),
    "context": Entry(3, 30, b"1", context=(("traceparent", "x"),)),
}


def to_proto(entries):
    return append_to_proto(AppendEntriesRequest(3, "default:a", "default:b", entries[0].index - 1, 0, tuple(entries)))


@pytest.mark.parametrize("last", LAST.values(), ids=LAST)
def test_long_list_of_entries_is_converted_like_single_entries(last):
    entries = [*USUAL, last]
    whole, singles = to_proto(entries), [to_proto([entry]) for entry in entries]
    assert [vars(row) for row in whole.entries] == [vars(one.entries[0]) for one in singles]
    expected = [astuple(append_from_proto(one, "default:b").entries[0]) for one in singles]
    assert list(map(astuple, append_from_proto(whole, "default:b").entries)) == expected


def test_binary_command_in_a_long_list_is_named_in_the_error():
    with pytest.raises(EncodeError, match="entry 30"):
        to_proto([*USUAL, Entry(3, 30, b"\xff")])


def test_constructor_of_an_entry_is_that_of_a_frozen_dataclass():
    class Shadowing(Entry):
        command = b"default"

    entry = Entry(index=2, term=1)
    assert astuple(entry) == (1, 2, b"", None, 0, ())
    assert inspect.signature(Entry).parameters["command"].default == b""
    assert Shadowing(1, 2, b"given").command == b"given"
    with pytest.raises(FrozenInstanceError):
        entry.term = 2
    with pytest.raises(TypeError, match=r"Entry\.__init__.*index"):
        Entry(1)
