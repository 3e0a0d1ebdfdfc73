"""The etcd API of a cluster: forwarding, limits, membership, streams and error statuses."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._operations.etcd.leader_route import SENT_ON
from orbit_net.errors import DecodeError, RpcError, StorageError
from orbit_net.keyspace import Keyspace, KeyspaceConfig, KeyspaceServer, read_backup
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import (
    AlarmRequest,
    AlarmRequestAlarmAction,
    AlarmType,
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseKeepAliveRequest,
    MemberAddRequest,
    MemberListRequest,
    MemberPromoteRequest,
    MemberRemoveRequest,
    MemberUpdateRequest,
    MoveLeaderRequest,
    PutRequest,
    RangeRequest,
    RequestOp,
    SnapshotRequest,
    StatusRequest,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub, LeaseStub, MaintenanceStub, WatchStub
from orbit_net.raft import RaftConsensus
from orbit_net.security import ClusterSecurity
from orbit_net.status import Status
from orbit_net.testing import ChannelFor, virtual_time
from support.keyspace_cluster import keyspace_cluster
from support.settle import until

pytestmark = pytest.mark.anyio

READ = RangeRequest(key=b"k")


async def refusal(call):
    """Return how a call is refused."""
    with pytest.raises(RpcError) as raised:
        await call
    return raised.value.status, raised.value.message


@pytest.mark.slow
async def test_write_through_any_node_is_immediately_readable_on_all_nodes():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        for number, writer in enumerate("abc"):
            put = await KvStub(cluster[writer].channel).put(PutRequest(key=b"k", value=b"%d" % number))
            assert put.header.revision == number + 2
            for reader in "abc":
                for request in (READ, RangeRequest(key=b"k", revision=number + 2)):
                    assert (await KvStub(cluster[reader].channel).range(request)).kvs[0].value == b"%d" % number
                txn = TxnRequest(success=[RequestOp(request_range=READ)])
                assert (await KvStub(cluster[reader].channel).txn(txn)).responses[0].response_range.count == 1


@pytest.mark.slow
async def test_partitioned_node_serves_only_serializable_reads():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        old, kv = cluster["c"], KvStub(cluster["a"].channel)
        await kv.put(PutRequest(key=b"k", value=b"old"))
        await until(lambda: old.keyspace.revision == 2)
        cluster.wires.cut.add("default:c")
        cluster.network.down.update({"a:1", "b:1"})
        await cluster.network.cut()
        while old.consensus.get_leader() is not None:
            await anyio.sleep(0.1)
        cluster.network.down.clear()
        await kv.put(PutRequest(key=b"k", value=b"new"))
        local = RangeRequest(key=b"k", serializable=True)
        assert (await KvStub(old.channel).range(local)).kvs[0].value == b"old"
        txn = TxnRequest(success=[RequestOp(request_range=local)])
        assert (await KvStub(old.channel).txn(txn)).responses[0].response_range.kvs[0].value == b"old"
        refused = Status.UNAVAILABLE, "etcdserver: no leader"
        assert await refusal(KvStub(old.channel).range(READ)) == refused
        assert await refusal(KvStub(old.channel).put(PutRequest(key=b"k"))) == refused
        status = await MaintenanceStub(old.channel).status(StatusRequest())
        assert (status.leader, status.errors) == (0, ["etcdserver: no leader"])


async def test_forwarded_request_is_not_forwarded_a_second_time():
    async with keyspace_cluster("abc") as cluster:
        stub = KvStub(cluster["b"].channel, metadata={SENT_ON: "default:c"})
        assert await refusal(stub.put(PutRequest(key=b"k"))) == (Status.UNAVAILABLE, "etcdserver: leader changed")
        assert cluster["a"].keyspace.revision == 1


@pytest.mark.slow
async def test_write_to_a_leader_without_quorum_returns_unavailable():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        cluster.wires.cut.update({"default:b", "default:c"})
        told = await refusal(KvStub(cluster["a"].channel).put(PutRequest(key=b"k")))
        assert told[0] is Status.UNAVAILABLE
        assert told[1] in ("etcdserver: request timed out", "etcdserver: no leader", "etcdserver: leader changed")


@pytest.mark.slow
async def test_writes_during_an_election_wait_and_apply_exactly_once():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        writes = 0

        async def write(name):
            nonlocal writes
            await KvStub(cluster[name].channel).put(PutRequest(key=b"k"), timeout=15.0)
            writes += 1

        cluster.wires.cut.add("default:a")
        cluster.network.down.add("a:1")
        await cluster.network.cut()
        async with anyio.create_task_group() as tasks:
            for name in "bcbc":
                tasks.start_soon(write, name)
        assert writes == 4
        assert {cluster[name].consensus.get_leader() for name in "bc"} <= {NodeId("b"), NodeId("c")}
        await until(lambda: {cluster[name].keyspace.revision for name in "bc"} == {5})


async def test_keyspace_rejects_oversized_or_over_quota_writes_but_allows_deletes():
    config = KeyspaceConfig(max_size=3_000)
    async with keyspace_cluster("ab", keyspace_config=config) as cluster:
        for name in "ab":
            kv = KvStub(cluster[name].channel)
            large = PutRequest(key=b"k", value=b"x" * 800_000)
            assert await refusal(kv.put(large)) == (Status.INVALID_ARGUMENT, "etcdserver: request is too large")
        full = Status.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"
        for _ in range(4):
            await kv.put(PutRequest(key=b"k", value=b"x" * 900))
        await until(lambda: cluster["b"].keyspace.revision == 5)
        put = PutRequest(key=b"k")
        assert await refusal(kv.put(put)) == full
        assert await refusal(kv.txn(TxnRequest(success=[RequestOp(request_put=put)]))) == full
        maintenance = MaintenanceStub(cluster["b"].channel)
        [alarm] = (await maintenance.alarm(AlarmRequest())).alarms
        assert alarm.alarm is AlarmType.NOSPACE
        raising = AlarmRequest(action=AlarmRequestAlarmAction.ACTIVATE)
        assert (await refusal(maintenance.alarm(raising)))[0] is Status.UNIMPLEMENTED
        gone = DeleteRangeRequest(key=b"k")
        assert (await kv.txn(TxnRequest(success=[RequestOp(request_delete_range=gone)]))).succeeded


async def test_forwarded_keyspace_call_is_authorized_only_once():
    asked = []

    def authorize(call):
        asked.append(call.method)
        return None if call.metadata.get("name") == "ada" else "only Ada may"

    security = ClusterSecurity(authorize=authorize, identify=lambda peer: NodeId("b"))
    async with keyspace_cluster("ab", security=security) as cluster:
        refused = await refusal(KvStub(cluster["b"].channel).put(PutRequest(key=b"k")))
        assert refused == (Status.PERMISSION_DENIED, "only Ada may")
        stub = KvStub(cluster["b"].channel, metadata={"name": "ada"})
        assert (await stub.put(PutRequest(key=b"k"))).header.revision == 2
        assert asked == ["/etcdserverpb.KV/Put"] * 2
    assert {getattr(service, "exposed", None) for service in cluster["a"].etcd.services} == {None}


async def test_unstarted_keyspace_member_returns_unavailable():
    consensus = RaftConsensus(NodeId("a"), [NodeId("a")])
    async with consensus, KeyspaceServer(consensus, Keyspace(), addresses={}) as etcd:
        assert [service.exposed for service in etcd.services if hasattr(service, "exposed")] != [None]
        async with ChannelFor(etcd.services) as channel:
            for call in (KvStub(channel).range(READ), KvStub(channel).put(PutRequest(key=b"k"))):
                told = await refusal(call)
                assert told == (Status.UNAVAILABLE, "etcdserver: the member is not started yet")


async def test_range_over_too_many_keys_is_rejected_unless_limited_or_count_only(monkeypatch):
    monkeypatch.setattr("orbit_net._orbit_node.keyspace.services.key_value._MAX_KEYS", 3)
    every = {"key": b"\0", "range_end": b"\0"}
    async with keyspace_cluster() as cluster:
        kv = KvStub(cluster["a"].channel)
        for key in b"abcd":
            await kv.put(PutRequest(key=bytes([key])))
        told = await refusal(kv.range(RangeRequest(**every)))
        assert told[0] is Status.RESOURCE_EXHAUSTED
        assert "4 keys are too many" in told[1]
        assert (await kv.range(RangeRequest(**every, count_only=True))).count == 4
        assert len((await kv.range(RangeRequest(**every, limit=3))).kvs) == 3


async def test_member_api_adds_promotes_updates_and_removes_a_node():
    async with keyspace_cluster("abc") as cluster:
        await cluster.start("d")
        stub = ClusterStub(cluster["b"].channel)
        added = await stub.member_add(MemberAddRequest(peer_ur_ls=["http://d:1"], is_learner=True))
        assert (added.member.name, added.member.is_learner) == ("d", True)
        assert [member.name for member in added.members] == ["a", "b", "c", "d"]
        promoted = await stub.member_promote(MemberPromoteRequest(id=added.member.id))
        assert [member.is_learner for member in promoted.members] == [False] * 4
        assert (await refusal(stub.member_promote(MemberPromoteRequest(id=added.member.id))))[1].endswith(
            "a learner member"
        )
        moved = await stub.member_update(MemberUpdateRequest(id=added.member.id, peer_ur_ls=["http://d:2"]))
        assert moved.members[3].peer_ur_ls == ["http://d:2"]
        await KvStub(cluster["d"].channel).put(PutRequest(key=b"k"))
        left = await stub.member_remove(MemberRemoveRequest(id=added.member.id))
        assert [member.name for member in left.members] == ["a", "b", "c"]
        listed = await stub.member_list(MemberListRequest(linearizable=True))
        assert [member.client_ur_ls for member in listed.members] == [["http://a:1"], ["http://b:1"], ["http://c:1"]]
        nobody = Status.NOT_FOUND, "etcdserver: member not found"
        assert await refusal(stub.member_remove(MemberRemoveRequest(id=added.member.id))) == nobody
        for urls in ([], ["d:1"], ["http://d"], ["http://d:x"], ["http://d:1", "http://e:1"]):
            assert (await refusal(stub.member_add(MemberAddRequest(peer_ur_ls=urls))))[0] is Status.INVALID_ARGUMENT
        away = await refusal(stub.member_add(MemberAddRequest(peer_ur_ls=["http://e:1"])))
        assert away[0] is Status.FAILED_PRECONDITION
        assert "e:1 does not respond" in away[1]


async def test_move_leader_works_through_any_node_and_rejects_unknown_targets():
    async with keyspace_cluster("abc") as cluster:
        members = {
            member.name: member.id
            for member in (await ClusterStub(cluster["a"].channel).member_list(MemberListRequest())).members
        }
        for asked, target in (("b", "c"), ("c", "c"), ("a", "b")):
            await MaintenanceStub(cluster[asked].channel).move_leader(MoveLeaderRequest(target_id=members[target]))
            await until(lambda target=target: cluster["a"].consensus.get_leader() == NodeId(target))
            status = await MaintenanceStub(cluster["a"].channel).status(StatusRequest())
            assert status.leader == members[target]
        told = await refusal(MaintenanceStub(cluster["a"].channel).move_leader(MoveLeaderRequest(target_id=1)))
        assert told == (Status.FAILED_PRECONDITION, "etcdserver: bad leader transferee")


@pytest.mark.usefixtures("virtual_time")
async def test_move_leader_responds_only_when_the_old_leader_knows_the_new_one():
    async with keyspace_cluster("abc") as cluster:
        old = cluster["a"]
        receiver = cluster.wires.receivers[str(old.node_id)]
        reconnects_at = anyio.current_time() + 1

        def receive(message):
            if old.consensus.is_leader() or anyio.current_time() > reconnects_at:
                receiver.receive(message)

        cluster.wires.receivers[str(old.node_id)] = SimpleNamespace(receive=receive)
        target = (await MaintenanceStub(cluster["b"].channel).status(StatusRequest())).header.member_id
        await MaintenanceStub(old.channel).move_leader(MoveLeaderRequest(target_id=target))
        assert old.consensus.get_leader() == NodeId("b")


async def test_lease_grant_raises_a_short_ttl_and_rejects_an_excessive_one():
    async with keyspace_cluster("ab") as cluster:
        stub = LeaseStub(cluster["b"].channel)
        grants = [await stub.lease_grant(LeaseGrantRequest(ttl=ttl)) for ttl in (1, 5)]
        assert [grant.ttl for grant in grants] == [2, 5]
        assert grants[0].id != grants[1].id
        told = await refusal(stub.lease_grant(LeaseGrantRequest(ttl=9_000_000_001)))
        assert told == (Status.OUT_OF_RANGE, "etcdserver: too large lease TTL")


@pytest.mark.slow(all_loops=True)
async def test_keyspace_backup_round_trips_and_detects_corruption(tmp_path):
    async with keyspace_cluster() as cluster:
        kv = KvStub(cluster["a"].channel)
        for number in range(50):
            await kv.put(PutRequest(key=b"%d" % number, value=b"x" * 1_000))
        data = b"".join([part.blob async for part in MaintenanceStub(cluster["a"].channel).snapshot(SnapshotRequest())])
        path = tmp_path / "saved"
        path.write_bytes(data)
        assert len(data) % 512 == 32
        assert repr(read_backup(path)) == repr(cluster["a"].keyspace)
    for broken in (data[:-1], data[:100] + b"?" + data[101:]):
        path.write_bytes(broken)
        with pytest.raises(DecodeError, match="checksum"):
            read_backup(path)


PUT = PutRequest(key=b"k", value=b"v")
LOCAL = RangeRequest(key=b"k", serializable=True)


async def watching(stream, **options):
    await stream.send_message(WatchRequest(create_request=WatchCreateRequest(**options)))
    assert (await stream.recv_message()).created


# --- followers -----------------------------------------------------------------------------------


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("verb", ["put", "range", "compact"])
async def test_follower_responds_only_after_it_has_applied_the_revision(verb):
    async with keyspace_cluster("abc") as cluster, virtual_time(), anyio.create_task_group() as tasks:
        follower, responses = cluster["b"], []
        await KvStub(follower.channel).put(PUT)
        cluster.wires.cut.add("default:b")
        if verb == "range":
            await KvStub(cluster["a"].channel).put(PUT)
        request = {"put": PUT, "range": RangeRequest(key=b"k"), "compact": CompactionRequest(revision=2)}[verb]

        async def call():
            response = await getattr(KvStub(follower.channel), verb)(request)
            responses.append((response.header.revision, follower.keyspace.revision))

        tasks.start_soon(call)
        await anyio.sleep(1.0)
        assert responses == []
        cluster.wires.cut.clear()
        await anyio.sleep(1.0)
        assert responses == [(2, 2) if verb == "compact" else (3, 3)]


@pytest.mark.slow(all_loops=True)
async def test_write_through_a_follower_does_not_wait_for_a_tick():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        kv, start = KvStub(cluster["b"].channel), anyio.current_time()
        for version in range(1, 11):
            await kv.put(PUT)
            assert (await kv.range(LOCAL)).kvs[0].version == version
        assert anyio.current_time() - start < 0.5  # a tick is 0.1 s


@pytest.mark.slow(all_loops=True)
async def test_lagging_kv_follower_times_out_writes_but_still_renews_leases():
    async with keyspace_cluster("abc") as cluster, virtual_time():
        lease, kv = LeaseStub(cluster["b"].channel), KvStub(cluster["b"].channel)
        await lease.lease_grant(LeaseGrantRequest(id=1, ttl=100))
        cluster.wires.cut.add("default:b")
        await KvStub(cluster["a"].channel).put(PUT)
        [renewed] = [response async for response in lease.lease_keep_alive([LeaseKeepAliveRequest(id=1)])]
        assert (renewed.ttl, renewed.header.revision) == (100, 1)
        assert await refusal(kv.put(PUT)) == (Status.UNAVAILABLE, "etcdserver: request timed out")


# --- long-lived streams --------------------------------------------------------------------------


@pytest.mark.release
@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("count", [105, pytest.param(1_000, marks=pytest.mark.slow)])
async def test_watches_do_not_use_up_the_streams_of_a_connection(count):
    async with keyspace_cluster() as cluster:
        channel = cluster["a"].channel
        async with AsyncExitStack() as stack:
            for _ in range(count):
                stream = await stack.enter_async_context(WatchStub(channel).watch())
                await watching(stream, key=b"k")
            connections = {
                watch.wake.__self__._stream._stream.connection for watch in cluster["a"].etcd._host._watches._keys[b"k"]
            }
            await KvStub(channel).put(PUT)
            assert (await stream.recv_message()).events[0].kv.value == b"v"
        [connection] = connections
        await until(lambda: connection.wire.state.exempt_streams == 0)
        assert connection.wire.state.stream_limit < 300


async def test_only_idle_watches_get_progress_notifications():
    config = KeyspaceConfig(progress_interval=2.0)
    async with keyspace_cluster(keyspace_config=config) as cluster, virtual_time():
        channel, progress = cluster["a"].channel, []
        async with WatchStub(channel).watch() as stream, anyio.create_task_group() as tasks:
            await watching(stream, key=b"quiet", progress_notify=True, watch_id=1)
            await watching(stream, key=b"k", progress_notify=True, watch_id=2)

            async def listen():
                while response := await stream.recv_message():
                    if not response.events:
                        progress.append((response.watch_id, response.header.revision))

            tasks.start_soon(listen)
            for _ in range(8):
                await KvStub(channel).put(PUT)
                await anyio.sleep(0.9)
            tasks.cancel_scope.cancel()
        assert progress == [(1, 4), (1, 6), (1, 8)]


# --- failures ------------------------------------------------------------------------------------


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("asked", ["a", "b"], ids=["leader", "follower"])
@pytest.mark.parametrize("error", [StorageError("no space left on device"), ZeroDivisionError()], ids=["disk", "bug"])
async def test_leader_storage_failure_is_reported_as_unavailable(asked, error, monkeypatch):
    def fail(*arguments):
        raise error

    stopped = Status.UNAVAILABLE, "etcdserver: server stopped"
    async with keyspace_cluster("abc") as cluster, virtual_time():
        leader = cluster["a"]
        async with WatchStub(leader.channel).watch() as stream:
            await watching(stream, key=b"other")
            monkeypatch.setattr(leader.consensus.storage, "persist", fail)
            assert await refusal(KvStub(cluster[asked].channel).put(PUT)) == stopped
            assert await refusal(stream.recv_message()) == stopped
        assert await refusal(KvStub(leader.channel).range(LOCAL)) == stopped
        assert await refusal(MaintenanceStub(leader.channel).status(StatusRequest())) == stopped
