"""A client that clears its keys on a node without security leaves the cluster's own keys."""

import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from support.etcd_server import free_ports

pytestmark = pytest.mark.anyio

OVERLAPPING = [(b"/", b"0"), (b"\0", b"\0"), (b"/shop/", b"/shop0"), (b"/shop/default/", b"/shop/default0")]
OWN = [(b"/config/a", b"/config0"), (b"/shop-2/a", b"/shop/"), (b"/shop0", b"\0"), (b"/shop/single", b"")]


async def test_range_that_overlaps_the_clusters_prefix_is_not_deleted():
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = NodeConfig.load(
        environment={},
        node={"name": "a", "data": ":memory:"},
        peers={"a": address},
        directory={"kind": "raft", "prefix": "/shop"},
    )
    async with OrbitNode(config) as node, Channel(address) as channel:
        await node.wait_ready()
        kv = KvStub(channel)
        for key, end in OVERLAPPING:
            deletion = DeleteRangeRequest(key=key, range_end=end)
            inner = TxnRequest(success=[RequestOp(request_delete_range=deletion)])
            with pytest.raises(RpcError, match="overlaps the keys under /shop/"):
                await kv.delete_range(deletion)
            with pytest.raises(RpcError, match="overlaps the keys under /shop/"):
                await kv.txn(TxnRequest(success=[RequestOp(request_txn=inner)]))
        for key, end in OWN:
            await kv.put(PutRequest(key=key))
            assert (await kv.delete_range(DeleteRangeRequest(key=key, range_end=end))).deleted == 1
        assert (await kv.range(RangeRequest(key=b"/shop/", range_end=b"/shop0"))).count > 0
