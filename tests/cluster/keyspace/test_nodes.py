"""Three nodes: who answers what, what is sent on to the leader, and what a client hears when there is none."""

import anyio
import pytest

from orbit_net._cluster.keyspace.forwarding import SENT_ON
from orbit_net.errors import DecodeError, RpcError
from orbit_net.keyspace import Keyspace, KeyspaceConfig, KeyspaceServer, read_backup
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import (
    AlarmRequest,
    AlarmRequestAlarmAction,
    AlarmType,
    DeleteRangeRequest,
    LeaseGrantRequest,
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
)
from orbit_net.proto.etcdserverpb.services import ClusterStub, KvStub, LeaseStub, MaintenanceStub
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
async def test_every_node_reads_and_writes():
    """A follower sends on what only the leader can do; what one has written, all read at once."""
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
async def test_a_serializable_read_asks_nobody():
    """A node that is cut off answers it with what it has, and refuses all else in etcd's words."""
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


async def test_what_was_sent_on_is_not_sent_on_again():
    """A call comes to the leader by one step, or fails: it never goes round."""
    async with keyspace_cluster("abc") as cluster:
        stub = KvStub(cluster["b"].channel, metadata={SENT_ON: "default:c"})
        assert await refusal(stub.put(PutRequest(key=b"k"))) == (Status.UNAVAILABLE, "etcdserver: leader changed")
        assert cluster["a"].keyspace.revision == 1


@pytest.mark.slow
async def test_an_outcome_that_is_not_known_is_unavailable():
    """A leader without a majority cannot tell what becomes of a write; nor can who has lost the leader's answer."""
    async with keyspace_cluster("abc") as cluster, virtual_time():
        cluster.wires.cut.update({"default:b", "default:c"})
        told = await refusal(KvStub(cluster["a"].channel).put(PutRequest(key=b"k")))
        assert told[0] is Status.UNAVAILABLE
        assert told[1] in ("etcdserver: request timed out", "etcdserver: no leader", "etcdserver: leader changed")


@pytest.mark.slow
async def test_requests_wait_for_the_next_leader():
    """While there is none, nothing is lost and nothing is done twice: each write is one revision."""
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


async def test_limits():
    """What is too large, too much or too full is refused before it is in the log; deleting goes on."""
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


async def test_who_may_call():
    """The node's ``authorize`` is asked about each call, once: what a member has sent on was asked about there."""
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


async def test_a_member_that_is_not_started():
    """It says so, by UNAVAILABLE: clients go on to another one."""
    consensus = RaftConsensus(NodeId("a"), [NodeId("a")])
    async with consensus, KeyspaceServer(consensus, Keyspace(), addresses={}) as etcd:
        assert [service.exposed for service in etcd.services if hasattr(service, "exposed")] != [None]
        async with ChannelFor(etcd.services) as channel:
            for call in (KvStub(channel).range(READ), KvStub(channel).put(PutRequest(key=b"k"))):
                told = await refusal(call)
                assert told == (Status.UNAVAILABLE, "etcdserver: the member is not started yet")


async def test_an_answer_is_not_endless(monkeypatch):
    """What would take the node's time from everybody else is refused, with what to do; a number is not."""
    monkeypatch.setattr("orbit_net._cluster.keyspace.services.key_value._MAX_KEYS", 3)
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


async def test_members_change():
    """A node that runs is added as it says who it is, votes, moves, and is taken out; unknown ones are refused."""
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


async def test_the_leader_hands_over():
    """Whichever node is asked; the leader itself has nothing to do, and a stranger cannot lead."""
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


async def test_leases_that_are_too_long():
    """A lease has a number of its own if it is given none, at least two seconds, and an end."""
    async with keyspace_cluster("ab") as cluster:
        stub = LeaseStub(cluster["b"].channel)
        grants = [await stub.lease_grant(LeaseGrantRequest(ttl=ttl)) for ttl in (1, 5)]
        assert [grant.ttl for grant in grants] == [2, 5]
        assert grants[0].id != grants[1].id
        told = await refusal(stub.lease_grant(LeaseGrantRequest(ttl=9_000_000_001)))
        assert told == (Status.OUT_OF_RANGE, "etcdserver: too large lease TTL")


async def test_a_backup_can_be_read(tmp_path):
    """What a member saves has a checksum, and all that it held."""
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
