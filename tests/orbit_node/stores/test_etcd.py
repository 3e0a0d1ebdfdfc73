"""The store in etcd and in the key space: its layout, lost messages, a full store, and the growth of the history."""

from unittest.mock import ANY

import pytest

from orbit_net._actors.state.store import CommitFailed, CommitUnknown, Due, Record, Write
from orbit_net._orbit_node.stores.etcd_wire import BatchStub
from orbit_net.errors import ConnectionLost, StorageError
from orbit_net.keyspace import KeyspaceConfig
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from support.etcd_server import etcd, free_ports, needs_etcd
from support.keyspace_cluster import keyspace_cluster
from support.settle import until
from support.state_stores import keyspace_store, new_namespace, outcomes, relay, store_of

pytestmark = pytest.mark.anyio

FORMAT_1 = {
    b"/orbit/default:state/actors/A/a": b'{"fence":"0000000000000000007","due":12,"record":{"n": 1}}',
    b"/orbit/default:state/due/0000000000000000012/A/a": b"",
    b"/orbit/default:state/format": b"1",
    b"/orbit/default:state/written": ANY,
}


def on_etcd(endpoint, **state):
    return store_of(new_namespace(), directory={"kind": "etcd", "endpoints": [endpoint]}, state=state)


@pytest.mark.slow(all_loops=True)
async def test_etcd_store_format_1_is_written_and_read_through_a_follower():
    async with keyspace_cluster("ab") as cluster, keyspace_store(cluster, "b") as store:
        [version] = await store.commit([Write("A/a", 0, 7, b'{"n": 1}', 12)])
        assert {pair.key: pair.value for pair in cluster["a"].keyspace.versions.range(b"", None)} == FORMAT_1
        assert await store.load("A/a") == Record("A/a", version, 7, b'{"n": 1}', 12)
        assert await store.due(12, limit=2) == [Due(12, "A/a")]


async def test_etcd_store_rejects_a_newer_format_and_surfaces_invalid_values():
    async with keyspace_cluster() as cluster, keyspace_store(cluster, "a") as store:
        put = KvStub(cluster["a"].channel).put
        await put(PutRequest(key=b"/orbit/default:state/format", value=b"2"))
        with pytest.raises(StorageError, match="has the format '2', not 1"):
            await store.load("A/a")
        await put(PutRequest(key=b"/orbit/default:state/format", value=b"1"))
        await put(PutRequest(key=b"/orbit/default:state/actors/A/a", value=b"{}"))
        assert (await store.load("A/a")).data == b"invalid value: {}"


@pytest.mark.parametrize("is_applied", [True, False])
async def test_etcd_commit_with_a_lost_response_succeeds_only_if_its_own_write_is_found(is_applied, monkeypatch):
    txn, write = BatchStub.txn, Write("A/a", 0, 0, b"1")

    async def lose(stub, request, **options):
        monkeypatch.setattr(BatchStub, "txn", txn)
        await (txn(stub, request, **options) if is_applied else rival.commit([write]))  # the same data
        await rival.commit([Write("A/b", 0, 0, b"2")])
        raise ConnectionLost("the leader died")

    async with keyspace_cluster() as cluster, keyspace_store(cluster, "a") as store:
        async with keyspace_store(cluster, "a") as rival:
            await store.prepare()
            monkeypatch.setattr(BatchStub, "txn", lose)
            [found] = await outcomes((store, [write]))
            assert found == ([(await store.load("A/a")).version] if is_applied else CommitUnknown)


async def test_key_space_does_not_grow_under_constant_saves():
    async with keyspace_cluster(keyspace_config=KeyspaceConfig(history=8)) as cluster:
        async with keyspace_store(cluster, "a") as store:
            version, versions = 0, cluster["a"].keyspace.versions
            for due in range(40):
                [version] = await store.commit([Write("A/a", version, 0, b"1" * 1_000, due, due - 1 if due else None)])
            await until(lambda: versions.size < 13_000 and len(versions.keys) < 14)
            assert await store.due(99, limit=9) == [Due(39, "A/a")]


async def test_full_kv_store_reports_commits_as_not_applied_and_still_serves_reads():
    async with keyspace_cluster(keyspace_config=KeyspaceConfig(max_size=500)) as cluster:
        async with keyspace_store(cluster, "a") as store, keyspace_store(cluster, "a") as later:
            await store.commit([Write("A/a", 0, 0, b"1" * 1_000)])
            assert await outcomes((store, [Write("A/b", 0, 0, b"1")])) == [CommitFailed]
            assert await later.load("A/a") is not None


@pytest.mark.slow
@pytest.mark.once
@needs_etcd
async def test_commit_to_a_full_etcd_is_reported_failed_only_if_not_applied():
    async with etcd(extra=["--quota-backend-bytes=2000000"]) as [server], on_etcd(server.endpoint) as store:
        failures = 0
        for number in range(1_000):
            [found] = await outcomes((store, [Write(f"A/{number}", 0, 0, b"1" * 200_000)]))
            assert (await store.load(f"A/{number}") is None) == (found is CommitFailed)
            if (failures := failures + (found is CommitFailed)) == 2:
                break
        assert failures == 2


@pytest.mark.slow
@pytest.mark.once
async def test_etcd_state_commit_succeeds_despite_a_lost_request_or_response(etcd_member):
    async with relay(int(etcd_member.endpoint.rpartition(":")[2])) as link, on_etcd(f"127.0.0.1:{link.port}") as store:
        link.at(b'"first"', "drop")
        [version] = await store.commit([Write("A/a", 0, 0, b'"first"')])
        link.at(b'"second"', "drop response")
        [version] = await store.commit([Write("A/a", version, 0, b'"second"')])
        assert await store.load("A/a") == Record("A/a", version, 0, b'"second"')


@pytest.mark.slow
async def test_etcd_commit_without_a_connection_is_reported_as_not_applied():
    async with on_etcd(f"127.0.0.1:{free_ports(1)[0]}", timeout=0.3) as store:
        assert await outcomes((store, [Write("A/a", 0, 0, b"1")])) == [CommitFailed]
        store._prepared = True
        assert await outcomes((store, [Write("A/a", 0, 0, b"1")])) == [CommitFailed]
