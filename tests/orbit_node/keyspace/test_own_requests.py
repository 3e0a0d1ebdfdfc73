"""A node's own requests go straight to the leader, and behave as if its member had forwarded them."""

from contextlib import asynccontextmanager
from dataclasses import replace

import anyio
import pytest

from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.keyspace import commit_notice
from orbit_net._orbit_node.stores.backend import Rejected
from orbit_net._orbit_node.stores.batching import BatchedStore
from orbit_net._orbit_node.stores.etcd import EtcdBackend, StateKeys
from orbit_net._transports.raft.core.raft import RaftCore
from orbit_net._transports.raft.running.driver import Driver
from orbit_net.errors import OrbitError, RpcError
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import (
    PutRequest,
    RangeRequest,
    RequestOp,
    TxnRequest,
    WatchCreateRequest,
    WatchRequest,
)
from orbit_net.proto.etcdserverpb.services import KvStub, WatchStub
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.status import Status
from orbit_net.testing import virtual_time
from support.keyspace_cluster import CONFIG, keyspace_cluster
from support.settle import until

pytestmark = pytest.mark.anyio

PUT = TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"k", value=b"v"))])
LOCAL = RangeRequest(key=b"k", serializable=True)


@asynccontextmanager
async def follower(*, direct=True, **options):
    """Yield a cluster whose leader is ``a``, and the connected client of ``b``."""
    async with keyspace_cluster("abc", **options) as cluster, virtual_time():
        async with cluster.own_client("b", direct=direct) as client:
            await client.range(b"k")
            await anyio.sleep(1)
            yield cluster, client


def as_in_0_5(monkeypatch):
    """Make the leader ignore the request for a commit notice."""
    monkeypatch.setattr(commit_notice.CommitNotices, "attach", lambda self: False)


def stop_ticks(monkeypatch):
    """Stop the heartbeats, and the commit index that follows within two ticks."""
    monkeypatch.setattr(RaftCore, "tick", lambda *_: None)


def count_raft_messages(monkeypatch):
    stop_ticks(monkeypatch)
    messages, receive = [], Driver.receive
    monkeypatch.setattr(Driver, "receive", lambda self, message: (messages.append(message), receive(self, message)))
    return messages


@pytest.mark.parametrize(("is_old", "expected"), [(False, 4), pytest.param(True, 8, marks=pytest.mark.slow)])
async def test_node_reads_its_own_write_locally_without_waiting_for_a_tick(monkeypatch, is_old, expected):
    if is_old:
        as_in_0_5(monkeypatch)
    async with follower() as (cluster, client):
        messages, began = count_raft_messages(monkeypatch), anyio.current_time()
        for version in range(1, 4):
            revision = (await client.transact(PUT)).header.revision
            assert cluster["b"].keyspace.revision == revision
            assert (await KvStub(cluster["b"].channel).range(LOCAL)).kvs[0].version == version
        assert anyio.current_time() == began
        await anyio.sleep(0.001)
        assert len(messages) == 3 * expected
        assert "b:1" not in cluster.own_connects


@pytest.mark.slow
async def test_watch_after_an_own_write_starts_behind_it():
    async with follower() as (cluster, client), WatchStub(cluster["b"].channel).watch() as stream:
        await client.transact(PUT)
        await stream.send_message(WatchRequest(create_request=WatchCreateRequest(key=b"k")))
        assert (await stream.recv_message()).created
        await client.transact(PUT)
        assert [event.kv.version for event in (await stream.recv_message()).events] == [2]


@pytest.mark.slow
async def test_own_write_stays_readable_when_the_node_is_cut_off_immediately():
    async with follower() as (cluster, client):
        await client.transact(PUT)
        cluster.wires.cut.add("default:b")
        assert (await KvStub(cluster["b"].channel).range(LOCAL, timeout=0.01)).count == 1


@pytest.mark.slow
async def test_response_that_overtakes_its_entry_waits_only_for_the_entry(monkeypatch):
    async with follower() as (cluster, client), anyio.create_task_group() as tasks:
        held, done = [], anyio.Event()
        stop_ticks(monkeypatch)

        async def write():
            await client.transact(PUT)
            done.set()

        with monkeypatch.context() as patch:
            patch.setattr(cluster["b"].consensus._node, "receive", held.append)
            tasks.start_soon(write)
            await anyio.sleep(0.001)
        assert not done.is_set()
        cluster["b"].consensus.receive(held[0])
        await anyio.sleep(0.001)
        assert done.is_set()


# --- faults --------------------------------------------------------------------------------------


async def refuses_connections(cluster):
    cluster.network.down.add("a:1")
    await cluster.network.cut()


async def dies(cluster):
    cluster.wires.cut.add("default:a")
    await refuses_connections(cluster)


async def loses_its_quorum(cluster):
    cluster.wires.cut.add("default:a")


async def goes_silent(cluster):
    await dies(cluster)
    cluster.network.down.clear()
    cluster.network.serve("a:1", lambda _: anyio.sleep_forever())


async def steps_down_unnoticed(cluster):
    cluster.wires.cut.add("default:b")
    await cluster["a"].consensus.transfer_leadership(NodeId("c"))
    await until(cluster["c"].consensus.is_leader)
    cluster.wires.cut.clear()


async def moves(cluster):
    await refuses_connections(cluster)
    cluster.network.serve("moved:1", cluster["a"].server.serve_stream)
    cluster["b"].etcd.update_node_address(NodeId("a"), "moved:1")


async def stops_replicating_to_the_node(cluster):
    cluster.wires.cut.add("default:b")


async def seconds_for_three_writes(fault, *, direct):
    # A narrow range of election timeouts, so that both runs elect at the same time.
    async with follower(direct=direct, config=replace(CONFIG, election_timeout=(4.0, 4.1))) as (cluster, client):
        await fault(cluster)
        began, written = anyio.current_time(), 0
        while written < 3:
            assert anyio.current_time() - began < 60
            try:
                await client.transact(PUT)
            except OrbitError:
                continue
            written += 1
        return anyio.current_time() - began


@pytest.mark.slow
@pytest.mark.parametrize(
    "fault", [dies, loses_its_quorum, goes_silent, steps_down_unnoticed, moves, stops_replicating_to_the_node]
)
async def test_fault_of_the_leader_costs_no_more_time_than_with_forwarding(fault):
    forwarded = await seconds_for_three_writes(fault, direct=False)
    assert await seconds_for_three_writes(fault, direct=True) <= forwarded + 0.5  # the jitter of pauses and elections


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["response is lost", "member lags"])
async def test_applied_commit_is_neither_repeated_nor_reported_as_failed(monkeypatch, fault):
    async with follower() as (cluster, _):

        async def new_client():
            return cluster.own_client("b")

        async with BatchedStore(EtcdBackend("the key space", StateKeys("/orbit", "x"), new_client), 10.0) as store:
            await store.prepare()
            before, propose = cluster["a"].keyspace.revision, cluster["a"].consensus.propose

            async def lose_response(command, **options):
                monkeypatch.undo()
                await propose(command, **options)
                await cluster.network.cut()

            if fault == "member lags":
                cluster.wires.cut.add("default:b")
            else:
                monkeypatch.setattr(cluster["a"].consensus._node, "propose", lose_response)
            assert list(await store.commit([Write("actor", 0, 1, b"{}")])) == [before + 1]
            assert (await store.load("actor")).version == before + 1


@pytest.mark.slow
async def test_lagging_member_does_not_delay_lease_renewals():
    async with follower() as (cluster, client):
        lease = await client.grant(10)
        cluster.wires.cut.add("default:b")
        await KvStub(cluster["a"].channel).txn(PUT)
        began = anyio.current_time()
        await client.keep_alive(lease, timeout=3)
        assert anyio.current_time() == began


@pytest.mark.slow
async def test_rejection_by_the_leader_reaches_the_caller_unchanged():
    async with follower() as (_, client):
        with pytest.raises(RpcError) as caught:
            await client.transact(TxnRequest(success=[RequestOp(request_put=PutRequest(key=b"k", lease=7))]))
        assert (caught.value.status, caught.value.message) == (
            Status.NOT_FOUND,
            "etcdserver: requested lease not found",
        )


@pytest.mark.slow
async def test_commit_that_cannot_be_encoded_fails_no_other_of_its_batch():
    async with follower() as (cluster, _):

        async def new_client():
            return cluster.own_client("b")

        backend = EtcdBackend("the key space", StateKeys("/orbit", "x"), new_client)
        async with BatchedStore(backend, 10.0) as store:
            await store.prepare()
            with pytest.raises(Rejected):  # the store then halves the batch
                await backend.write([[Write("valid", 0, 1, b"{}")], [Write("\ud800", 0, 1, b"{}")]])


# --- commit notices ------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize(
    "notice", ["", "1:2", "x:y:z", "1:{term}:{index}", "{cluster}:9:{index}", "{cluster}:{term}:-1"]
)
async def test_invalid_or_foreign_commit_notice_commits_nothing(monkeypatch, notice):
    async with follower() as (cluster, client):
        status = cluster["a"].consensus.status()
        number = (await client.range(b"k")).header.cluster_id
        text = notice.format(cluster=number, term=status.term, index=status.last_index + 1)
        monkeypatch.setattr(commit_notice.CommitNotices, "_notice", lambda self: text)
        began = anyio.current_time()
        await client.transact(PUT)
        assert 0 < anyio.current_time() - began <= 2 * CONFIG.tick


@pytest.mark.slow
@pytest.mark.parametrize("is_accepted", [True, False])
async def test_commit_notice_counts_only_from_a_server_that_is_accepted_as_the_leader(monkeypatch, is_accepted):
    monkeypatch.setattr(ClusterSecurity, "accepts", lambda *_: is_accepted)
    monkeypatch.setattr(ClusterSecurity, "introduced", lambda _self, _node, settings: settings)
    async with follower(security=ClusterSecurity(secret=ClusterSecret("0123456789abcdef"))) as (_, client):
        began = anyio.current_time()
        await client.transact(PUT)
        assert (anyio.current_time() == began) is is_accepted
