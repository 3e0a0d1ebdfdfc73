"""How the etcd client reacts to each kind of error, against a scripted server."""

from contextlib import asynccontextmanager

import anyio
import pytest
from grpclib.exceptions import GRPCError

from orbit_net.directory import EtcdClient
from orbit_net.errors import RpcError
from orbit_net.proto.etcdserverpb import AuthenticateResponse, RangeResponse
from orbit_net.proto.etcdserverpb.services import AuthBase, KvBase
from orbit_net.server import Server, current_call
from orbit_net.status import Status
from orbit_net.testing import MemoryNetwork, virtual_time

pytestmark = pytest.mark.anyio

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
async def test_transient_error_is_retried(status, message):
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
async def test_lasting_error_is_raised_immediately(status, message):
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
