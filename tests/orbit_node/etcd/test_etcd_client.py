"""The etcd client and resolver against scripted or absent servers: errors, retries and logins."""

import re
from contextlib import asynccontextmanager

import anyio
import pytest
from anyio.abc import SocketAttribute
from grpclib.exceptions import GRPCError

from orbit_net._orbit_node.etcd.settings import LocalFirst
from orbit_net.directory import EtcdClient, EtcdNodeResolver, EtcdSettings
from orbit_net.errors import ConfigurationError, OrbitTimeout, RpcError
from orbit_net.model import AddressableReference, NodeCapabilities, NodeId, NodeInfo, NodeStatus, StringKey
from orbit_net.observe import CallEnded, observe
from orbit_net.proto.etcdserverpb import AuthenticateResponse, LeaseKeepAliveResponse, RangeResponse
from orbit_net.proto.etcdserverpb.services import AuthBase, KvBase, LeaseBase
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork, virtual_time
from support.timeouts import HANG, retry_until_started

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_etcd_timeout_reports_the_earlier_connection_failure():
    connections, told = 0, ""

    async def drop_the_first(stream):
        nonlocal connections
        connections += 1
        async with stream:
            if connections > 1:
                await anyio.sleep_forever()

    async with await anyio.create_tcp_listener(local_host="127.0.0.1") as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(listener.serve, drop_the_first)
        endpoint = f"127.0.0.1:{listener.extra(SocketAttribute.local_port)}"

        async def ask(timeout):
            nonlocal connections, told
            connections = 0
            settings = EtcdSettings(timeout=timeout, try_timeout=5.0, pause=0.01)
            async with EtcdClient([endpoint], settings=settings) as client:
                with pytest.raises(OrbitTimeout) as raised:
                    await client.range(b"key")
            told = str(raised.value)

        await retry_until_started(ask, lambda: connections > 1, first=0.3)
        assert re.search(r"DEADLINE_EXCEEDED.*no gRPC connection to 127\.0\.0\.1", told)
        tasks.cancel_scope.cancel()


class Leases(LeaseBase):
    """Prolongs any lease, as etcd does: until nobody asks for more."""

    async def lease_keep_alive(self, stream):
        """Give each seven seconds."""
        async for request in stream:
            await stream.send_message(LeaseKeepAliveResponse(id=request.id, ttl=7))


async def test_lease_keepalive_call_ends_with_status_ok():
    """Otherwise the metrics of a healthy cluster would show failed calls."""
    ends = []
    with observe(ends.append, CallEnded), anyio.fail_after(HANG):
        async with Server([Leases()]) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with EtcdClient([target]) as client:
                await client.keep_alive(1, timeout=HANG)
    assert [(end.status, end.message) for end in ends] == [(Status.OK, None)] * 2


USER = {"user": "orbit", "password": "secret"}


class Auth(AuthBase):
    def __init__(self):
        self.enabled, self.logins, self.token = True, 0, None

    async def authenticate(self, request):
        if not self.enabled:
            raise GRPCError(Status.FAILED_PRECONDITION, "etcdserver: authentication is not enabled")
        await anyio.sleep(0.1)
        self.logins += 1
        self.token = f"token-{self.logins}"
        return AuthenticateResponse(token=self.token)


class Keys(KvBase):
    def __init__(self):
        self.auth, self.errors = Auth(), []

    async def range(self, request):
        if self.errors:
            raise self.errors.pop()
        token = current_call().metadata.get("token")
        if self.auth.enabled and token is None:
            raise GRPCError(Status.INVALID_ARGUMENT, "etcdserver: user name is empty")
        if token is not None and token != self.auth.token:
            raise GRPCError(Status.UNAUTHENTICATED, "etcdserver: invalid auth token")
        return RangeResponse(count=1)


@asynccontextmanager
async def scripted(**options):
    keys = Keys()
    async with virtual_time(), anyio.create_task_group() as tasks, Server([keys, keys.auth]) as server:
        network = MemoryNetwork(tasks)
        network.serve("etcd:1", server.serve_stream)
        async with EtcdClient(["etcd:1"], connector=network.connect, **options) as client:
            yield keys, client
        await network.close()


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (Status.UNAVAILABLE, "etcdserver: leader changed"),
        (Status.FAILED_PRECONDITION, "etcdserver: rpc not supported for learner"),
        (Status.FAILED_PRECONDITION, "etcdserver: not leader"),
        (Status.INVALID_ARGUMENT, "etcdserver: revision of auth store is old"),
        (Status.RESOURCE_EXHAUSTED, "etcdserver: too many requests"),
        (Status.CANCELLED, "etcdserver: request canceled"),
        (Status.UNKNOWN, "context deadline exceeded"),
    ],
)
async def test_transient_etcd_error_is_retried(status, message):
    async with scripted() as (keys, client):
        keys.auth.enabled, keys.errors = False, [GRPCError(status, message)]
        assert (await client.range(b"key")).count == 1


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (Status.RESOURCE_EXHAUSTED, "etcdserver: mvcc: database space exceeded"),
        (Status.PERMISSION_DENIED, "etcdserver: permission denied"),
        (Status.INVALID_ARGUMENT, "etcdserver: user name is empty"),
        (Status.DATA_LOSS, "etcdserver: corrupt cluster"),
    ],
)
async def test_permanent_etcd_error_is_raised_without_retry(status, message):
    async with scripted() as (keys, client):
        keys.auth.enabled, keys.errors = False, [GRPCError(status, message)]
        with pytest.raises(RpcError, match=message):
            await client.range(b"key")


async def test_concurrent_requests_share_one_login_when_the_token_expires():
    async with scripted(**USER) as (keys, client):
        await client.range(b"key")
        keys.auth.token = None
        async with anyio.create_task_group() as tasks:
            for _ in range(20):
                tasks.start_soon(client.range, b"key")
        assert keys.auth.logins == 2


async def test_credentials_work_while_authentication_is_switched_on_and_off():
    async with scripted(**USER) as (keys, client):
        for enabled in (False, True, False):
            keys.auth.enabled, keys.auth.token = enabled, None
            assert (await client.range(b"key")).count == 1
        assert keys.auth.logins == 1


ACTOR = AddressableReference("Account", StringKey("1"))
HERE = NodeInfo(NodeId("n1"), "127.0.0.1", 1, NodeCapabilities(("Account",)))


@pytest.mark.parametrize("left", [False, True])
async def test_etcd_resolver_that_is_not_open_rejects_every_request(left):
    resolver = EtcdNodeResolver(["127.0.0.1:1"], settings=EtcdSettings(timeout=0.05))
    if left:
        with pytest.raises(OrbitTimeout):
            async with resolver:
                pass
    for ask in (
        resolver.resolve_node(HERE.id),
        resolver.resolve_addressable(ACTOR),
        resolver.join(HERE),
        resolver.release(ACTOR),
        resolver.set_status(NodeStatus.DRAINING),
    ):
        with anyio.fail_after(HANG), pytest.raises(ConfigurationError, match="the resolver is not open"):
            await ask


@pytest.mark.parametrize(("endpoints", "expected"), [(tuple, "abbbbbb"), (LocalFirst, "abbabbba")])
async def test_only_a_node_returns_to_its_own_endpoint_and_backs_off(endpoints, expected):
    requests = []

    class Member(KvBase):
        def __init__(self, name):
            self.name = name

        async def range(self, request):
            requests.append(self.name)
            if self.name == "a" and requests.count("a") <= 2:
                raise GRPCError(Status.UNAVAILABLE)
            return RangeResponse()

    async with (
        virtual_time(),
        anyio.create_task_group() as tasks,
        Server([Member("a")]) as a,
        Server([Member("b")]) as b,
    ):
        network = MemoryNetwork(tasks)
        network.serve("a:1", a.serve_stream)
        network.serve("b:1", b.serve_stream)
        async with EtcdClient(endpoints(["a:1", "b:1"]), connector=network.connect) as client:
            for _ in range(6):
                await client.range(b"key")
                await anyio.sleep(0.8)
    assert "".join(requests) == expected
