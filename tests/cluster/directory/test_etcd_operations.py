"""Routine operations on a real etcd under running resolvers."""

import shutil
from dataclasses import replace

import anyio
import pytest

from cluster.directory.test_etcd import actor, info, resolver
from orbit_net.client import Channel
from orbit_net.errors import RpcError
from orbit_net.model import NodeId
from orbit_net.proto import etcdserverpb as pb
from orbit_net.proto.etcdserverpb.services import AuthStub, KvStub, MaintenanceStub
from support.etcd_server import FAST, etcd
from support.patience import HANG
from support.settle import until

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("every_etcd")]


async def test_restore_keeps_clients_working_and_tokens_growing(tmp_path):
    async with etcd() as servers:
        [server] = servers
        server.kill()
        shutil.copytree(server.folder, tmp_path / "backup")
        server.start()
        await server.ready()
        async with Channel(server.endpoint) as channel:
            for _ in range(50):
                await KvStub(channel).put(pb.PutRequest(key=b"other"), timeout=HANG)
        async with resolver(servers, info("a", "Account")) as node, resolver(servers) as client:
            await client.resolve_addressable(actor("ann"))
            before, lease = (await node.claim(actor("ann"))).fence, node.lease
            server.kill()
            shutil.rmtree(server.folder)
            shutil.copytree(tmp_path / "backup", server.folder)
            server.start()
            await until(lambda: node.lease not in (None, lease) and client.incarnation_of(NodeId("a")) == node.lease)
            assert await client.resolve_addressable(actor("ann")) == NodeId("a")
            assert (await node.claim(actor("ann"))).fence > before


async def test_authentication_is_enabled_under_a_running_node():
    async with etcd(extra=["--bcrypt-cost=4"]) as servers, Channel(servers[0].endpoint) as channel:
        async with resolver(servers, info("a", "Account"), user="root", password="test") as node:
            auth = AuthStub(channel).having(timeout=HANG)
            await auth.user_add(pb.AuthUserAddRequest(name="root", password="test"))
            await auth.role_add(pb.AuthRoleAddRequest(name="root"))
            await auth.user_grant_role(pb.AuthUserGrantRoleRequest(user="root", role="root"))
            await auth.auth_enable(pb.AuthEnableRequest())
            for name in ("without a token", "with an invalid one"):
                async with anyio.create_task_group() as tasks:
                    for number in range(20):
                        tasks.start_soon(node.resolve_addressable, actor(f"{name} {number}"))
                assert node.cached_owner(actor(f"{name} 19")) == NodeId("a")
                node._client._token = "expired"


async def test_owners_are_found_under_the_nospace_alarm():
    async with etcd() as servers, resolver(servers, info("a", "Account")) as node:
        await node.resolve_addressable(actor("ann"))
        async with Channel(servers[0].endpoint) as channel, resolver(servers) as client:
            maintenance = MaintenanceStub(channel).having(timeout=HANG)
            member = (await maintenance.status(pb.StatusRequest())).header.member_id
            await maintenance.alarm(pb.AlarmRequest(pb.AlarmRequestAlarmAction.ACTIVATE, member, pb.AlarmType.NOSPACE))
            assert await client.resolve_addressable(actor("ann")) == NodeId("a")
            with pytest.raises(RpcError, match="database space exceeded"):
                await client.resolve_addressable(actor("bob"))


async def test_quiet_watch_gets_progress_responses(monkeypatch):
    """Without them the resolver takes etcd for dead, and reads everything again."""
    async with etcd() as servers:
        client, responses = resolver(servers, settings=replace(FAST, lease=6)), []
        monkeypatch.setattr(client, "_see", responses.append)
        async with client:
            await until(lambda: client.syncs > 1 or any(not (one.created or one.events) for one in responses))
            assert client.syncs == 1
