"""Watch streams: events, filters, progress and slow watchers."""

from dataclasses import replace

import anyio
import pytest

from orbit_net._orbit_node.keyspace.core.commands import encode_request
from orbit_net.errors import RpcError
from orbit_net.keyspace import KeyspaceConfig
from orbit_net.proto.etcdserverpb import (
    CompactionRequest,
    DeleteRangeRequest,
    PutRequest,
    RequestOp,
    TxnRequest,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchCreateRequestFilterType,
    WatchProgressRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, WatchStub
from orbit_net.raft import CoreConfig
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.keyspace_cluster import CONFIG, keyspace_cluster
from support.settle import turns, until

pytestmark = pytest.mark.anyio

ALL = {"key": b"\0", "range_end": b"\0"}
PROGRESS = WatchRequest(progress_request=WatchProgressRequest())


def create(**options):
    """Ask for a watch."""
    return WatchRequest(create_request=WatchCreateRequest(**options))


async def opened(stream, **options):
    """Open a watch and return its number."""
    await stream.send_message(create(**options))
    answer = await stream.recv_message()
    assert answer.created
    assert not answer.canceled
    return answer.watch_id


def keys(news):
    """Return what was told: the revision and the key of each event."""
    return [(event.kv.mod_revision, event.kv.key) for event in news.events]


async def test_watches_on_one_stream_get_only_their_own_events_until_cancelled():
    async with keyspace_cluster() as cluster, WatchStub(cluster["a"].channel).watch() as stream:
        kv = KvStub(cluster["a"].channel)
        assert [await opened(stream, key=key) for key in (b"a", b"b", b"a")] == [0, 1, 2]
        assert await opened(stream, key=b"a", range_end=b"c", watch_id=7) == 7
        for options, reason in (
            ({"key": b"x", "watch_id": 7}, "mvcc: duplicate watch ID provided on the WatchStream"),
            ({"key": b"x", "range_end": b"a"}, "mvcc: watcher range is empty"),
            ({"key": b"x", "start_revision": -1}, "etcdserver: mvcc: required revision has been compacted"),
        ):
            await stream.send_message(create(**options))
            answer = await stream.recv_message()
            assert (answer.watch_id, answer.created, answer.canceled, answer.cancel_reason) == (-1, True, True, reason)
        await kv.put(PutRequest(key=b"b"))
        assert {(await stream.recv_message()).watch_id for _ in range(2)} == {1, 7}
        await stream.send_message(WatchRequest(cancel_request=WatchCancelRequest(watch_id=99)))
        await stream.send_message(WatchRequest(cancel_request=WatchCancelRequest(watch_id=7)))
        gone = await stream.recv_message()
        assert (gone.watch_id, gone.canceled) == (7, True)
        await kv.put(PutRequest(key=b"a"))
        assert {(await stream.recv_message()).watch_id for _ in range(2)} == {0, 2}
        assert await opened(stream, key=b"c") == 3
        assert " 4 of 3 keys and 0 ranges" in repr(cluster["a"].etcd._host._watches)
    await until(lambda: len(cluster["a"].etcd._host._watches) == 0)


async def test_watch_honours_filters_prev_kv_and_start_revision():
    no = WatchCreateRequestFilterType
    async with keyspace_cluster() as cluster, WatchStub(cluster["a"].channel).watch() as stream:
        kv = KvStub(cluster["a"].channel)
        await opened(stream, **ALL, filters=[no.NOPUT], prev_kv=True)
        await kv.put(PutRequest(key=b"a", value=b"1"))
        await kv.delete_range(DeleteRangeRequest(key=b"a"))
        [event] = (await stream.recv_message()).events
        assert (event.kv.mod_revision, event.prev_kv.value) == (3, b"1")
        await opened(stream, **ALL, filters=[no.NODELETE], start_revision=2)
        assert keys(await stream.recv_message()) == [(2, b"a")]
        await opened(stream, **ALL, start_revision=5)
        await kv.put(PutRequest(key=b"early"))
        assert [keys(await stream.recv_message()) for _ in range(1)] == [[(4, b"early")]]
        await kv.put(PutRequest(key=b"late"))
        assert {(await stream.recv_message()).watch_id for _ in range(2)} == {1, 2}


@pytest.mark.slow(all_loops=True)
async def test_watch_progress_is_never_followed_by_an_earlier_event():
    config = KeyspaceConfig(progress_interval=100.0)
    async with keyspace_cluster(keyspace_config=config) as cluster, virtual_time():
        kv = KvStub(cluster["a"].channel)
        for number in range(2_500):
            cluster["a"].keyspace.apply(1, encode_request(PutRequest(key=b"%d" % number)))
        async with WatchStub(cluster["a"].channel).watch() as stream:
            await stream.send_message(create(**ALL, start_revision=2))
            await stream.send_message(PROGRESS)
            promised, answers, told = 0, 0, []
            while len(told) < 2_500 or not answers:
                news = await stream.recv_message()
                if news.watch_id == -1:
                    promised, answers = news.header.revision, answers + 1
                assert all(revision > promised for revision, _ in keys(news))
                told += keys(news)
            assert [revision for revision, _ in told] == list(range(2, 2_502))
            await stream.send_message(PROGRESS)
            news = await stream.recv_message()
            assert (news.watch_id, news.header.revision) == (-1, 2_501)
            quiet = await opened(stream, key=b"x", progress_notify=True)
            began = anyio.current_time()
            news = await stream.recv_message()
            assert (news.watch_id, news.header.revision, news.events) == (quiet, 2_501, [])
            assert anyio.current_time() - began >= 100.0
            await kv.put(PutRequest(key=b"x"))
            assert (2_502, b"x") in keys(await stream.recv_message())


@pytest.mark.slow(all_loops=True)
async def test_slow_watcher_is_cancelled_with_the_compact_revision():
    config = KeyspaceConfig(history=100)
    async with keyspace_cluster(keyspace_config=config) as cluster, WatchStub(cluster["a"].channel).watch() as stream:
        kv, store = KvStub(cluster["a"].channel), cluster["a"].keyspace.versions
        slow = await opened(stream, key=b"k")
        for _ in range(400):
            await kv.put(PutRequest(key=b"k", value=b"x" * 20_000))
        await until(lambda: store.revision - store.compacted <= 100)
        assert len(store.changes) < 250
        told = []
        while not (news := await stream.recv_message()).canceled:
            told += keys(news)
        assert [revision for revision, _ in told] == list(range(2, 2 + len(told)))
        assert news.watch_id == slow
        assert news.compact_revision > 2 + len(told)
        await opened(stream, key=b"k", start_revision=news.compact_revision)
        assert keys(await stream.recv_message())[0] == (news.compact_revision, b"k")


@pytest.mark.slow(all_loops=True)
async def test_oversized_watch_response_is_fragmented_on_request():
    config = replace(CONFIG, core=CoreConfig(max_bytes=5_000_000))
    async with keyspace_cluster(config=config) as cluster, WatchStub(cluster["a"].channel).watch() as stream:
        await opened(stream, **ALL, fragment=True)
        puts = [RequestOp(request_put=PutRequest(key=b"%d" % number, value=b"x" * 500_000)) for number in range(5)]
        await KvStub(cluster["a"].channel).txn(TxnRequest(success=puts))
        parts = [await stream.recv_message() for _ in range(3)]
        assert [(len(part.events), part.fragment) for part in parts] == [(2, True), (2, True), (1, False)]


@pytest.mark.slow
async def test_watch_fails_on_leader_loss_only_if_it_requires_a_leader():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        stub = WatchStub(cluster["c"].channel)
        async with stub.watch(metadata={"hasleader": "true"}) as strict, stub.watch() as patient:
            for stream in (strict, patient):
                await opened(stream, key=b"k")
            cluster.wires.cut.add("default:c")
            await KvStub(cluster["a"].channel).put(PutRequest(key=b"k"))
            with pytest.raises(RpcError) as raised:
                await strict.recv_message()
            assert (raised.value.status, raised.value.message) == (Status.UNAVAILABLE, "etcdserver: no leader")
            cluster.wires.cut.clear()
            assert keys(await patient.recv_message()) == [(2, b"k")]


async def test_watch_misses_no_revision_when_its_member_installs_a_snapshot():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        async with WatchStub(cluster["c"].channel).watch() as stream:
            await opened(stream, **ALL)
            await opened(stream, **ALL, start_revision=20)
            cluster.wires.cut.add("default:c")
            kv = KvStub(cluster["a"].channel)
            for number in range(30):
                await kv.put(PutRequest(key=b"%d" % number))
            await kv.compact(CompactionRequest(revision=2))
            compact_logs(cluster)
            cluster.wires.cut.clear()
            told = {0: [], 1: []}
            while sum(map(len, told.values())) < 30 + 12:
                news = await stream.recv_message()
                told[news.watch_id] += [revision for revision, _ in keys(news)]
            assert told == {0: list(range(2, 32)), 1: list(range(20, 32))}


def compact_logs(cluster):
    """Have the nodes that lead or may lead keep nothing of their logs but a snapshot."""
    for name in "ab":
        driver = cluster[name].consensus._node.driver
        log = driver.core.log
        data = tuple(cluster[name].keyspace.snapshot_pieces())
        snapshot = replace(
            log.snapshot, index=log.applied, term=log.term(log.applied), membership=log.membership, data=data
        )
        driver._storage.compact(snapshot, log.applied + 1)
        driver.core.compact(driver._storage.snapshot, keep=0)


async def test_draining_server_ends_its_watch_streams():
    async with keyspace_cluster() as cluster, WatchStub(cluster["a"].channel).watch() as stream:
        await opened(stream, key=b"k")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(cluster["a"].server.drain)
            with pytest.raises(RpcError, match="etcdserver: server stopped"):
                await stream.recv_message()
            await turns(10)
            tasks.cancel_scope.cancel()
