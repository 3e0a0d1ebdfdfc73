"""A program that ``ClusterSecurity.allow`` admits is a member before anything lists it."""

from dataclasses import replace

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.interceptors import BearerAuthentication
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.proto.etcdserverpb import PutRequest
from orbit_net.proto.etcdserverpb.services import KvStub
from orbit_net.security import ClusterSecurity
from support.certificates import HOSTS, Site
from support.timeouts import HANG

pytestmark = [pytest.mark.anyio, pytest.mark.slow]


async def reject_token(token):
    return None


def all_but_removed(node):
    return node.key != "removed"


def by_last_name(peer):
    return NodeId(peer.certificate.details["subjectAltName"][-1][1])


@pytest.mark.parametrize(
    ("hooks", "members", "clients"),
    [
        ({"allow": all_but_removed}, ["orbit://default/job%201"], ["orbit://default/removed", "orbit://", "shop"]),
        ({"allow": all_but_removed, "identify": by_last_name}, ["job"], ["removed"]),
        ({}, [], ["orbit://default/job"]),
    ],
)
async def test_only_an_allowed_node_certificate_may_write_the_directory(tmp_path, hooks, members, clients):
    site = Site(tmp_path)
    config = NodeConfig.load(
        environment={},
        node={"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"},
        directory={"kind": "raft", "protected": True},
    )
    security = ClusterSecurity(tls=site.for_mtls(site.authority.issue(hosts=(*HOSTS, "a"))), **hooks)
    node = OrbitNode(replace(config, security=security), authenticate=BearerAuthentication(reject_token))

    async def write_as(name):
        async with Channel(node.address, tls=site.for_client(site.authority.issue(hosts=(name,)))) as channel:
            await KvStub(channel).put(PutRequest(key=b"/orbit/other/nodes/job"))

    with anyio.fail_after(HANG):
        async with node:
            await node.wait_ready()
            for name in members:
                await write_as(name)
            for name in clients:
                with pytest.raises(RpcError, match="UNAUTHENTICATED"):
                    await write_as(name)
