"""The key space's state machine: revisions, compaction, snapshots and request validation."""

from itertools import pairwise
from random import Random

import pytest
from grpclib.exceptions import GRPCError
from hypothesis import given
from hypothesis import strategies as st

from orbit_net._base import sorted_keys
from orbit_net._orbit_node.keyspace.core.commands import decode_request, encode_request
from orbit_net._orbit_node.keyspace.core.request_checks import check_txn
from orbit_net._transports.raft.commands import HeartBeat, UserCommand, decode_command, encode_command
from orbit_net.errors import DecodeError
from orbit_net.keyspace import Keyspace
from orbit_net.proto.etcdserverpb import (
    CompactionRequest,
    Compare,
    DeleteRangeRequest,
    LeaseGrantRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from support.etcd_requests import Requests, normalized

KEY = st.binary(min_size=1, max_size=2)


@pytest.mark.slow
@given(keys=st.lists(KEY, max_size=60), gone=st.sets(st.integers(0, 59)), start=KEY, end=st.none() | KEY)
def test_sorted_keys_behave_like_a_sorted_set_across_blocks(keys, gone, start, end):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_keys, "_BLOCK_SIZE", 3)
        ours, model = sorted_keys.SortedKeys(b""), set()
        for key in keys:
            if key not in model:
                ours.add(key)
                model.add(key)
        for number in gone:
            if number < len(keys) and keys[number] in model:
                ours.remove(keys[number])
                model.remove(keys[number])
        expected = sorted(key for key in model if start <= key and (end is None or key < end))
        assert ours.between(start, end) == expected
        assert ours.between(start, end, 2) == expected[:2]
        assert ours.count(start, end) == len(expected)
        assert len(ours) == len(model)


def carry_out(keyspace, request):
    """Apply a request as it comes from the log; return the answer, or the refusal."""
    command = decode_command(encode_command(encode_request(request)))
    assert normalized(decode_request(command)) == normalized(request)
    try:
        return normalized(keyspace.apply(1, command))
    except GRPCError as error:
        return error.status, error.message


def everything(keyspace, revision=0):
    """Return all keys, as they were at a revision."""
    return normalized(keyspace.range(RangeRequest(key=b"\0", range_end=b"\0", revision=revision)).kvs)


def writes(random, count):
    """Return requests that change something."""
    requests, made = Requests(random), []
    while len(made) < count:
        requests.revision = 1 + len(made) // 2
        method, request = requests.any()
        if method in ("put", "delete_range", "lease_grant", "lease_revoke"):
            made.append(request)
    return made


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_past_revisions_are_readable_back_to_the_compaction_point(seed):
    random, keyspace, seen = Random(seed), Keyspace(), {}
    for request in writes(random, 400):
        carry_out(keyspace, request)
        seen[keyspace.revision] = everything(keyspace)
        if random.random() < 0.03:
            carry_out(keyspace, CompactionRequest(revision=random.randint(1, keyspace.revision)))
    compacted = keyspace.versions.compacted
    assert compacted > 1
    for revision, state in seen.items():
        if revision >= compacted:
            assert everything(keyspace, revision) == state
        else:
            with pytest.raises(GRPCError, match="has been compacted"):
                everything(keyspace, revision)


def test_compaction_frees_old_versions_and_deleted_keys():
    keyspace = Keyspace()
    for number in range(300):
        carry_out(keyspace, PutRequest(key=b"%d" % (number % 30), value=b"12345"))
    carry_out(keyspace, DeleteRangeRequest(key=b"1", range_end=b"2"))
    carry_out(keyspace, CompactionRequest(revision=keyspace.revision))
    for _ in range(10):
        carry_out(keyspace, PutRequest(key=b"last", value=b""))
    carry_out(keyspace, CompactionRequest(revision=keyspace.revision))
    versions = keyspace.versions
    assert {len(kept) for kept in versions.keys.values()} == {1}
    assert versions.size == sum(len(pair.key + pair.value) for kept in versions.keys.values() for pair in kept)
    assert (len(versions.keys), len(versions.changes), len(versions._dead)) == (20, 1, 0)


def restored(pieces, size=None):
    """Return a key space from the pieces of a snapshot, cut anew."""
    keyspace = Keyspace()
    data = b"".join(pieces)
    parts = [data] if size is None else [data[at : at + size] for at in range(0, len(data), size)]
    for _ in keyspace.restore_pieces(iter(parts)):
        pass
    return keyspace


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_keyspace_snapshot_excludes_writes_applied_while_it_is_streamed(seed):
    random = Random(seed)
    requests = writes(random, 600)
    keyspace, until_then = Keyspace(), Keyspace()
    for request in requests[:300]:
        carry_out(keyspace, request)
        carry_out(until_then, request)
    for each in (keyspace, until_then):
        carry_out(each, CompactionRequest(revision=keyspace.revision // 2))
    pieces, drawn = keyspace.snapshot_pieces(), []
    for request in requests[300:]:
        carry_out(keyspace, request)
        carry_out(keyspace, CompactionRequest(revision=keyspace.revision))
        drawn += [piece] if (piece := next(pieces, None)) else []
    copy = restored([*drawn, *pieces], 1 + random.randrange(200))
    assert_alike(copy, until_then)
    for request in requests[300:400]:
        assert carry_out(copy, request) == carry_out(until_then, request)
    assert_alike(copy, until_then)


def assert_alike(one, other):
    """Both have the same past, and the same leases."""
    for revision in range(one.versions.compacted, one.revision + 1):
        assert everything(one, revision) == everything(other, revision)
        assert normalized(one.versions.changes[revision]) == normalized(other.versions.changes[revision])
    assert one.leases.seconds == other.leases.seconds
    assert one.leases._keys == other.leases._keys


def test_corrupt_keyspace_snapshot_is_rejected_and_the_old_state_kept():
    keyspace = Keyspace()
    carry_out(keyspace, PutRequest(key=b"a", value=b"1"))
    [*pieces] = keyspace.snapshot_pieces()
    for broken in ([], pieces[:-1], [*pieces[:-1], pieces[-1][:-1]], [b'{"a": 1}'], [bytes(100)]):
        with pytest.raises(DecodeError):
            for _ in keyspace.restore_pieces(iter(broken)):
                pass
    assert len(everything(keyspace)) == 1


def test_foreign_or_malformed_raft_commands_leave_the_keyspace_unchanged():
    keyspace = Keyspace()
    for command in (HeartBeat(), UserCommand({"Put": {}}), UserCommand("text"), UserCommand("etcd.unknown:AA==")):
        assert keyspace.apply(1, command) is None
    for text in ("etcd.put:?", "etcd.put:/w=="):
        with pytest.raises(ValueError if text.endswith("?") else DecodeError):
            keyspace.apply(1, UserCommand(text))
    assert keyspace.revision == 1


def test_keyspace_observers_see_changes_leases_and_restores_in_order():
    class Observer:
        def __init__(self):
            self.heard = []

        def on_change(self, revision, keys):
            self.heard.append((revision, [pair.key for pair in keys]))

        def on_lease(self, lease, seconds):
            self.heard.append((lease, seconds))

        def on_restore(self, revision):
            self.heard.append(revision)

    keyspace, observer = Keyspace(), Observer()
    keyspace.subscribe(observer)
    for request in (
        LeaseGrantRequest(id=7, ttl=60),
        PutRequest(key=b"a", lease=7),
        PutRequest(key=b"b", lease=8),
        PutRequest(key=b"c", lease=7),
        DeleteRangeRequest(key=b"a", range_end=b"\0"),
        DeleteRangeRequest(key=b"a", range_end=b"\0"),
    ):
        carry_out(keyspace, request)
    for _ in keyspace.restore_pieces(iter([*Keyspace().snapshot_pieces()])):
        pass
    assert observer.heard == [(7, 60), (2, [b"a"]), (3, [b"c"]), (4, [b"a", b"c"]), 4]
    assert "at 1, readable from 1" in repr(keyspace)
    assert " 0, 0 with keys" in repr(keyspace)
    keyspace.unsubscribe(observer)
    carry_out(keyspace, PutRequest(key=b"a"))
    assert len(observer.heard) == 5


@pytest.mark.slow
def test_snapshot_of_a_large_history_is_split_into_bounded_chunks():
    keyspace = Keyspace()
    for number in range(5_000):
        keyspace.apply(1, encode_request(PutRequest(key=b"%05d" % number, value=b"x" * 100)))
    carry_out(keyspace, DeleteRangeRequest(key=b"0", range_end=b"\0"))
    pieces = list(keyspace.snapshot_pieces())
    assert max(map(len, pieces)) < 400_000
    copy = restored(pieces)
    assert everything(copy) == []
    assert len(everything(copy, 5_001)) == 5_000
    assert all(before < after for before, after in pairwise(copy.versions.changes))


def put(key, **options):
    return RequestOp(request_put=PutRequest(key=key, **options))


def delete(key, end=b""):
    return RequestOp(request_delete_range=DeleteRangeRequest(key=key, range_end=end))


def nested(success=(), failure=(), compare=()):
    return RequestOp(request_txn=TxnRequest(list(compare), list(success), list(failure)))


@pytest.mark.parametrize(
    ("operations", "reason"),
    [
        ([put(b"")], "key is not provided"),
        ([RequestOp(request_range=RangeRequest())], "key is not provided"),
        ([nested(compare=[Compare()])], "key is not provided"),
        ([put(b"a", value=b"1", ignore_value=True)], "value is provided"),
        ([put(b"a", lease=1, ignore_lease=True)], "lease is provided"),
        ([RequestOp()], "key not found"),
        ([nested([put(b"%d" % number) for number in range(128)])], "too many operations"),
        ([put(b"a"), put(b"a")], "duplicate key"),
        ([delete(b"a", b"c"), delete(b"b", b"e"), put(b"d")], "duplicate key"),
        ([nested(failure=[put(b"a")]), put(b"a")], "duplicate key"),
        ([nested([delete(b"a")]), put(b"a")], "duplicate key"),
    ],
)
def test_invalid_etcd_txn_is_rejected_in_either_branch(operations, reason):
    for request in (TxnRequest(success=operations), TxnRequest(failure=operations)):
        with pytest.raises(GRPCError, match=reason):
            check_txn(request)


def test_both_branches_of_a_nested_etcd_txn_may_write_one_key():
    assert check_txn(TxnRequest(success=[nested([put(b"a")], [put(b"a")]), delete(b"c", b"b"), put(b"c")])) is None
