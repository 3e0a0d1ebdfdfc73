"""Large deletions are applied in steps and stay atomic for readers."""

import anyio
import pytest

from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net._orbit_node.keyspace.services import key_value
from orbit_net._transports.raft.applying.applier import _stepwise
from orbit_net.errors import RpcError
from orbit_net.keyspace import Keyspace
from orbit_net.proto.etcdserverpb import (
    CompactionRequest,
    DeleteRangeRequest,
    LeaseRevokeRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, WatchStub
from orbit_net.proto.mvccpb import KeyValue
from orbit_net.status import Status
from support.keyspace_cluster import keyspace_cluster
from support.settle import until

COUNT = 5_500
KEYS = [b"%05d" % number for number in range(COUNT)]
ALL = {"key": b"\0", "range_end": b"\0"}
DELETE = DeleteRangeRequest(**ALL)
DELETIONS = {
    "range": DELETE,
    "txn": TxnRequest(success=[RequestOp(request_txn=TxnRequest(success=[RequestOp(request_delete_range=DELETE)]))]),
    "lease": LeaseRevokeRequest(id=1),
}


def filled(keyspace, value=b"v"):
    """Store ``KEYS`` under lease 1 as revision 2."""
    keyspace.leases.grant(1, 1_000)
    for key in KEYS:
        pair = KeyValue(key=key, value=value, create_revision=2, mod_revision=2, version=1, lease=1)
        keyspace.versions.record(pair)
        keyspace.leases.move(None, pair)
    keyspace.versions.commit()
    return keyspace


@pytest.mark.slow
@pytest.mark.parametrize("request_", DELETIONS.values(), ids=DELETIONS)
def test_large_kv_range_delete_and_its_compaction_run_in_bounded_batches(request_):
    keyspace = filled(Keyspace())
    versions, left = keyspace.versions, [COUNT]
    left += [versions.count(b"", None) for _ in keyspace._apply_steps(1, encode_request(request_))]
    assert sorted(set(left)) == [0, 500, 1_500, 2_500, 3_500, 4_500, COUNT]
    assert [pair.key for pair in versions.changes[3]] == KEYS
    keyspace.apply(2, encode_request(PutRequest(key=b"last")))
    stored = {len(versions.keys) for _ in keyspace._apply_steps(3, encode_request(CompactionRequest(revision=4)))}
    assert sorted(stored) == [1, 501, 1_501, 2_501, 3_501, 4_501]


@pytest.mark.slow
def test_kv_snapshot_and_read_never_see_a_partly_applied_range_delete():
    keyspace, copy = filled(Keyspace()), Keyspace()
    steps = keyspace._apply_steps(1, encode_request(DELETE))
    next(steps)
    list(copy.restore_pieces(keyspace.snapshot_pieces()))
    count = RangeRequest(**ALL, count_only=True)
    assert [(store.range(count).count, store.revision) for store in (copy, keyspace)] == [(COUNT, 2), (0, 3)]
    list(steps)
    list(copy.restore_pieces(keyspace.snapshot_pieces()))
    assert (copy.versions.changes[3], copy.versions.size) == (
        list(keyspace.versions.changes[3]),
        keyspace.versions.size,
    )


def test_kv_store_subclass_that_overrides_apply_disables_incremental_apply():
    class Audited(Keyspace):
        def apply(self, index, command):
            return super().apply(index, command)

    assert _stepwise(Keyspace()) is not None
    assert _stepwise(Audited()) is None


@pytest.mark.anyio
async def test_large_deletion_yields_to_the_event_loop_and_reads_wait_for_it():
    async with keyspace_cluster() as cluster, anyio.create_task_group() as tasks:
        node = cluster["a"]
        versions = filled(node.keyspace).versions
        tasks.start_soon(node.consensus.propose, encode_request(DELETE))
        await until(lambda: versions.open)
        assert len(versions.open) < COUNT
        found = await KvStub(node.channel).range(RangeRequest(**ALL, serializable=True, count_only=True))
        assert (found.count, found.header.revision) == (0, 3)


@pytest.mark.anyio
@pytest.mark.slow
@pytest.mark.parametrize("fragment", [False, True])
async def test_watches_get_every_event_of_a_large_revision(fragment):
    async with keyspace_cluster() as cluster:
        node, value = cluster["a"], b"v" * 300
        filled(node.keyspace, value)
        async with WatchStub(node.channel).watch() as wide, WatchStub(node.channel).watch() as single:
            for stream, span in ((wide, ALL), (single, {"key": KEYS[-1]})):
                create = WatchCreateRequest(**span, prev_kv=True, fragment=fragment)
                await stream.send_message(WatchRequest(create_request=create))
                await stream.recv_message()
            assert (await KvStub(node.channel).delete_range(DELETE)).deleted == COUNT
            responses = [await wide.recv_message()]
            while responses[-1].fragment:
                responses.append(await wide.recv_message())
            assert (len(responses) > 1) is fragment
            events = [event for response in responses for event in response.events]
            assert [(event.kv.key, event.prev_kv.value) for event in events] == [(key, value) for key in KEYS]
            assert [event.kv.key for event in (await single.recv_message()).events] == KEYS[-1:]


@pytest.mark.slow(all_loops=True)
@pytest.mark.anyio
async def test_deletion_that_would_return_too_many_keys_is_rejected(monkeypatch):
    monkeypatch.setattr(key_value, "_MAX_KEYS", COUNT - 1)
    async with keyspace_cluster() as cluster:
        keyspace, kv = filled(cluster["a"].keyspace), KvStub(cluster["a"].channel)
        request = DeleteRangeRequest(**ALL, prev_kv=True)
        for call, message in (
            (kv.delete_range, request),
            (kv.txn, TxnRequest(success=[RequestOp(request_delete_range=request)])),
        ):
            with pytest.raises(RpcError, match="without prev_kv") as caught:
                await call(message)
            assert caught.value.status is Status.RESOURCE_EXHAUSTED
        assert keyspace.revision == 2
