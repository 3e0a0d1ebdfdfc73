"""The directory on a real etcd: ownership, leases, restarts, authentication, TLS and maintenance."""

import shutil
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.directory import EtcdClient, EtcdNodeResolver, by_tags
from orbit_net.errors import AddressableNotFound, ConfigurationError, NodeNotFound, OrbitError, OrbitTimeout, RpcError
from orbit_net.model import (
    AddressableReference,
    Int64Key,
    NodeCapabilities,
    NodeId,
    NodeInfo,
    NodeStatus,
    StringKey,
)
from orbit_net.proto import etcdserverpb as pb
from orbit_net.proto.authpb import Permission, PermissionType
from orbit_net.proto.etcdserverpb import (
    AuthEnableRequest,
    AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
)
from orbit_net.proto.etcdserverpb.services import AuthStub, KvStub, MaintenanceStub
from orbit_net.testing import virtual_time
from support.certificates import Site
from support.etcd_server import FAST, STEADY, abandon_lease, etcd
from support.settle import until
from support.timeouts import HANG, retry_until_started

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("every_etcd")]


def info(name, *types, port=1):
    """Describe a node that hosts ``types``."""
    return NodeInfo(NodeId(name), "127.0.0.1", port, NodeCapabilities(types))


def actor(key, kind="Account"):
    """Name an actor."""
    return AddressableReference(kind, StringKey(key) if isinstance(key, str) else Int64Key(key))


def resolver(servers, node=None, *, settings=STEADY, **options):
    """Make a resolver of all members."""
    return EtcdNodeResolver([server.endpoint for server in servers], node=node, settings=settings, **options)


@pytest.mark.release
async def test_concurrent_resolvers_agree_on_one_owner_per_actor():
    async with etcd() as servers, AsyncExitStack() as stack:
        resolvers = []
        for number in range(20):
            node = resolver(servers, info(f"n{number}", "Account"))
            resolvers.append(await stack.enter_async_context(node))
        # A new watch can lag by 0.1 s, so the first node could know only itself. The other views may still differ.
        await until(lambda: len(resolvers[0].nodes) > 1)
        answers = {}

        async def claim(index, key):
            answers[index, key] = await resolvers[index].resolve_addressable(actor(key))

        async with anyio.create_task_group() as tasks:
            for key in range(10):
                for index in range(20):
                    tasks.start_soon(claim, index, key)
        owners = [{answers[index, key] for index in range(20)} for key in range(10)]
        assert [len(owner) for owner in owners] == [1] * 10
        assert len(set.union(*owners)) > 1, "they are spread"
        held = await resolvers[0]._client.range(b"/orbit/default/actors/", b"/orbit/default/actors0")
        assert Counter(pair.lease != 0 for pair in held.kvs) == {True: 10}


async def test_etcd_placement_respects_node_tags_and_capacity():
    tagged = [
        replace(info(name, "Account"), capabilities=NodeCapabilities(("Account",), most, {"zone": zone}))
        for name, most, zone in (("n1", 1, "a"), ("n2", None, "a"), ("n3", None, "b"), ("n4", 0, "a"))
    ]
    options = {"placement": by_tags({"Account": {"zone": "a"}})}
    async with etcd() as servers, AsyncExitStack() as stack:
        first, *_ = [await stack.enter_async_context(resolver(servers, node, **options)) for node in tagged]
        await until(lambda: len(first.nodes) == 4)
        owners = {key: await first.resolve_addressable(actor(key)) for key in range(20)}
        assert set(owners.values()) == {NodeId("n1"), NodeId("n2")}
        assert [first.has_room(active) for active in (0, 1)] == [True, False]
        [key, *_] = [key for key, owner in owners.items() if owner == NodeId("n1")]
        assert await first.resolve_elsewhere(actor(key), {NodeId("n1")}) == NodeId("n2")
        assert await first.resolve_addressable(actor(key)) == NodeId("n2")
        with pytest.raises(AddressableNotFound):
            await first.resolve_elsewhere(actor("new"), {NodeId("n1"), NodeId("n2")})


async def test_node_reports_its_own_and_its_actors_leases_until_it_stops():
    async with etcd() as servers, resolver(servers) as asking, resolver(servers, info("n1", "Account")) as holding:
        before = datetime.now(UTC)
        assert await holding.resolve_addressable(actor(1)) == NodeId("n1")
        await asking.resolve_addressable(actor(1))
        lease = holding.node_lease
        assert lease.node_id == NodeId("n1")
        assert lease.renew_at < lease.expires_at <= before + timedelta(seconds=STEADY.lease)
        assert not lease.is_expired(before)
        assert asking.node_lease is None
        await holding.set_status(NodeStatus.STOPPED)
        assert holding.node_lease is None


async def test_resolver_sees_other_nodes_join_drain_and_leave():
    async with etcd() as servers, resolver(servers, info("n1", "Account")) as first:
        seen = []
        first.subscribe(lambda node, status: seen.append((node.key, status)))
        async with resolver(servers, info("n2", "Account", "Ledger", port=2)) as second:
            await until(lambda: seen == [("n2", NodeStatus.ACTIVE)])
            assert await first.resolve_node(NodeId("n2")) == "127.0.0.1:2"
            assert await first.resolve_addressable(actor("a", "Ledger")) == NodeId("n2")
            assert first.cached_owner(actor("a", "Ledger")) == NodeId("n2")
            assert await second.resolve_addressable(actor("a", "Ledger")) == NodeId("n2")
            await second.release(actor("a", "Ledger"))
            await until(lambda: first.cached_owner(actor("a", "Ledger")) is None)
            await first.resolve_addressable(actor("a", "Ledger"))
            await second.set_status(NodeStatus.DRAINING)
            await until(lambda: seen[1:] == [("n2", NodeStatus.DRAINING)])
            assert await first.resolve_addressable(actor("a", "Ledger")) == NodeId("n2"), "it keeps what it has"
            with pytest.raises(AddressableNotFound):
                await first.resolve_addressable(actor("b", "Ledger"))
            assert {await first.resolve_addressable(actor(key)) for key in range(9)} == {NodeId("n1")}
        await until(lambda: seen[2:] == [("n2", NodeStatus.STOPPED)])
        with pytest.raises(NodeNotFound):
            await first.resolve_node(NodeId("n2"))
        with pytest.raises(AddressableNotFound):
            await first.resolve_addressable(actor("a", "Ledger"))
        assert " 1 node" in repr(first)


async def test_actors_of_a_killed_node_move_when_its_lease_expires():
    async with etcd() as servers, resolver(servers, info("n1", "Account")) as first:
        async with resolver(servers, info("n2", "Ledger"), settings=FAST) as second:
            reference = actor("x", "Ledger")
            assert await first.resolve_addressable(reference) == NodeId("n2")
            abandon_lease(second)
        assert await first.resolve_addressable(reference) == NodeId("n2"), "the lease still runs"
        async with resolver(servers, info("n3", "Ledger")):
            await until(lambda: first.cached_owner(reference) is None)
            owner = None
            while owner != NodeId("n3"):
                owner = await first.resolve_addressable(reference)
            assert [node.id.key for node in first.nodes] == ["n1", "n3"]


async def test_node_with_a_revoked_lease_notifies_subscribers_and_rejoins():
    async with etcd() as servers, resolver(servers, info("n1", "Account")) as first:
        seen = []
        first.subscribe(lambda node, status: seen.append(status))
        assert await first.resolve_addressable(actor("a")) == NodeId("n1")
        old = first.lease
        await first._client.revoke(old)
        await until(lambda: seen == [NodeStatus.STOPPED, NodeStatus.ACTIVE])
        assert first.cached_owner(actor("a")) is None
        assert first.lease not in (None, old)
        assert await first.resolve_addressable(actor("a")) == NodeId("n1")


async def test_restarted_node_replaces_its_old_registration_and_claims():
    async with etcd() as servers:
        early = resolver(servers, info("n1", "Account"))
        async with early:
            await early.resolve_addressable(actor("a"))
            abandon_lease(early)
        async with resolver(servers, info("n1", "Account", port=9)) as late:
            assert await late.resolve_node(NodeId("n1")) == "127.0.0.1:9"
            answer = await late._client.range(late._keys.actor(actor("a")))
            assert not answer.kvs


async def test_lookups_and_watches_recover_after_etcd_restarts_under_load():
    async with etcd() as servers, resolver(servers, info("n1", "Account")) as first:
        over, answered, failed = False, Counter(), Counter()

        async def ask(task):
            number = 0
            while not over:
                number += 1
                try:
                    await first.resolve_addressable(actor(f"{task}-{number}"))
                    answered[servers_up] += 1
                except OrbitError:
                    failed[servers_up] += 1
                await anyio.sleep(0.005)

        servers_up = 1
        async with anyio.create_task_group() as tasks:
            for task in range(10):
                tasks.start_soon(ask, task)
            await until(lambda: answered[1] > 20)
            servers[0].kill()
            servers_up = 2
            await anyio.sleep(0.3)
            servers[0].start()
            await servers[0].ready()
            servers_up = 3
            await until(lambda: answered[3] > 50)
            over = True
        syncs = first.syncs
        assert syncs >= 2, "the watch was opened again"
        async with resolver(servers, info("n2", "Ledger")):
            await until(lambda: len(first.nodes) == 2)


async def asked(resolver, reference):
    """Ask until the actor has a node: on a slow machine the members' election may outlast the node's lease."""
    with anyio.fail_after(HANG):
        while True:
            try:
                return await resolver.resolve_addressable(reference)
            except AddressableNotFound:
                await anyio.sleep(0.05)


@pytest.mark.release
async def test_directory_survives_the_loss_of_one_of_three_etcd_members():
    async with etcd(3) as servers, resolver(servers, info("n1", "Account"), settings=FAST) as first:
        assert await first.resolve_addressable(actor("before")) == NodeId("n1")
        killed = first._client._current
        servers[killed].kill()
        for number in range(10):
            assert await asked(first, actor(number)) == NodeId("n1")
        seen = []
        first.subscribe(lambda node, status: seen.append((node.key, status)))
        alive = [server for index, server in enumerate(servers) if index != killed]
        async with resolver(alive, info("n2", "Ledger")):
            await until(lambda: ("n2", NodeStatus.ACTIVE) in seen or len(first.nodes) == 2)
            await anyio.sleep(FAST.lease)  # nothing but time shows that the lease is kept
            # The election may have outlasted it on a slow machine; then there is another one.
            await until(lambda: first.lease is not None)


async def test_etcd_login_renews_lost_tokens_and_rejects_wrong_passwords():
    async with etcd() as servers:
        async with EtcdClient([servers[0].endpoint], settings=FAST) as client:
            every = Permission(perm_type=PermissionType.READWRITE, key=b"/", range_end=b"0")
            for ask in (
                lambda stub, options: stub.user_add(AuthUserAddRequest(name="root", password="r"), **options),
                lambda stub, options: stub.role_add(AuthRoleAddRequest(name="root"), **options),
                lambda stub, options: stub.user_grant_role(
                    AuthUserGrantRoleRequest(user="root", role="root"), **options
                ),
                lambda stub, options: stub.user_add(AuthUserAddRequest(name="orbit", password="secret"), **options),
                lambda stub, options: stub.role_add(AuthRoleAddRequest(name="nodes"), **options),
                lambda stub, options: stub.role_grant_permission(
                    AuthRoleGrantPermissionRequest(name="nodes", perm=every), **options
                ),
                lambda stub, options: stub.user_grant_role(
                    AuthUserGrantRoleRequest(user="orbit", role="nodes"), **options
                ),
                lambda stub, options: stub.auth_enable(AuthEnableRequest(), **options),
            ):
                try:
                    await client.ask(lambda channel, options, ask=ask: ask(AuthStub(channel), options))
                except RpcError as error:
                    # Asked again after a time limit: the first question was answered too late, and had done it.
                    assert "already" in (error.message or "")  # noqa: PT017 - no error is what is expected
        node = info("n1", "Account")
        async with resolver(servers, node, user="orbit", password="secret") as first:
            assert await first.resolve_addressable(actor("a")) == NodeId("n1")
            first._client._token = "lost"
            assert await first.resolve_addressable(actor("b")) == NodeId("n1")
            seen = []
            first.subscribe(lambda node, status: seen.append(node.key))
            async with resolver(servers, info("n2", "Ledger"), user="orbit", password="secret"):
                await until(lambda: seen == ["n2"])
        for options in ({}, {"user": "orbit", "password": "wrong"}):
            with pytest.raises(RpcError):
                async with resolver(servers, node, **options):
                    pass
    with pytest.raises(ConfigurationError, match="together"):
        EtcdClient(["h:1"], user="orbit")
    with pytest.raises(ConfigurationError, match="at least one"):
        EtcdClient([])


async def test_opening_a_resolver_times_out_when_etcd_is_unreachable():
    nobody = EtcdNodeResolver(["127.0.0.1:1"], settings=replace(FAST, timeout=0.3))
    async with virtual_time(patience=0.1):  # for the refusal, which is the system's
        with pytest.raises(OrbitTimeout, match=r"127.0.0.1:1 timed out; .*refused"):
            async with nobody:
                pass


async def test_resolver_works_over_mtls_and_rejects_an_untrusted_etcd(tmp_path):
    for name in ("ours", "theirs"):
        (tmp_path / name).mkdir()
    site, other = Site(tmp_path / "ours"), Site(tmp_path / "theirs")
    server_tls = site.for_mtls()
    extra = (
        f"--cert-file={server_tls.certificate}",
        f"--key-file={server_tls.private_key}",
        f"--trusted-ca-file={server_tls.ca}",
        "--client-cert-auth",
    )
    tls = site.with_certificate()
    async with etcd(ready=False, extra=extra) as servers:
        await servers[0].ready(tls=tls)
        async with resolver(servers, info("n1", "Account"), tls=tls) as first:
            assert await first.resolve_addressable(actor("a")) == NodeId("n1")
            seen = []
            first.subscribe(lambda node, status: seen.append(node.key))
            async with resolver(servers, info("n2", "Ledger"), tls=tls):
                await until(lambda: seen == ["n2"])
        told = ""

        async def distrust(timeout):
            nonlocal told
            settings = replace(FAST, timeout=timeout)
            with pytest.raises(OrbitTimeout, match=r"certificate|DEADLINE_EXCEEDED") as raised:
                async with EtcdNodeResolver([servers[0].endpoint], tls=other.with_certificate(), settings=settings):
                    pass
            told = str(raised.value)

        await retry_until_started(distrust, lambda: "certificate" in told, first=0.5)


@pytest.mark.release
async def test_etcd_restore_keeps_clients_working_and_fencing_tokens_growing(tmp_path):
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


async def test_node_keeps_working_when_etcd_authentication_is_enabled():
    async with etcd(extra=["--bcrypt-cost=4"]) as servers, Channel(servers[0].endpoint) as channel:
        async with resolver(servers, info("a", "Account"), user="root", password="test") as node:
            auth = AuthStub(channel).with_options(timeout=HANG)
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


async def test_etcd_nospace_alarm_allows_actor_owner_lookups_but_not_new_placements():
    async with etcd() as servers, resolver(servers, info("a", "Account")) as node:
        await node.resolve_addressable(actor("ann"))
        async with Channel(servers[0].endpoint) as channel, resolver(servers) as client:
            maintenance = MaintenanceStub(channel).with_options(timeout=HANG)
            member = (await maintenance.status(pb.StatusRequest())).header.member_id
            await maintenance.alarm(pb.AlarmRequest(pb.AlarmRequestAlarmAction.ACTIVATE, member, pb.AlarmType.NOSPACE))
            assert await client.resolve_addressable(actor("ann")) == NodeId("a")
            with pytest.raises(RpcError, match="database space exceeded"):
                await client.resolve_addressable(actor("bob"))


async def test_idle_etcd_watch_gets_progress_responses_and_needs_no_resync(monkeypatch):
    """Without them the resolver takes etcd for dead, and reads everything again."""
    async with etcd() as servers:
        client, responses = resolver(servers, settings=replace(FAST, lease=6)), []
        monkeypatch.setattr(client, "_see", responses.append)
        async with client:
            await until(lambda: client.syncs > 1 or any(not (one.created or one.events) for one in responses))
            assert client.syncs == 1
