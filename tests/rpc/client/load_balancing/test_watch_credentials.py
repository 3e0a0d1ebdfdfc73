"""The credentials of a channel's health watches."""

from contextlib import asynccontextmanager
from contextvars import ContextVar

import pytest

from orbit_net.client import CallCredentials, Channel, RoundRobin, ServiceConfig
from orbit_net.errors import RpcError
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.interceptors import BearerAuthentication, BearerToken
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.server import Server
from support.timeouts import HANG

pytestmark = pytest.mark.anyio

user = ContextVar("user")


async def verify(token):
    return "ada" if token == "good" else None


async def token_of_user():
    return user.get()


@asynccontextmanager
async def balanced(interceptors, exempt=()):
    guard = BearerAuthentication(verify, exempt=exempt)
    async with Server([GrpcHealthService(HealthRegistry())], interceptors=[guard]) as server:
        [target] = await server.listen("127.0.0.1:0")
        config = ServiceConfig(balancing=RoundRobin(), health_check="")
        async with Channel(target, service_config=config, interceptors=interceptors) as channel:
            yield HealthStub(channel, timeout=HANG)


@pytest.mark.parametrize(
    "credentials",
    [
        BearerToken("good", allow_plaintext=True),
        CallCredentials(lambda _: {"authorization": "Bearer good"}, allow_plaintext=True),
    ],
)
async def test_watch_runs_the_credentials_and_no_other_interceptor(credentials):
    seen = []

    async def record(call, proceed):
        seen.append(call.method)
        await proceed(call)

    async with balanced([record, credentials]) as stub:
        assert (await stub.check(HealthCheckRequest())).status.name == "SERVING"
    assert seen == ["/grpc.health.v1.Health/Check"]


async def test_exempt_watch_works_although_its_provider_fails():
    async with balanced([BearerToken(token_of_user, allow_plaintext=True)], ["/grpc.health.v1.Health/Watch"]) as stub:
        user.set("good")
        assert (await stub.check(HealthCheckRequest())).status.name == "SERVING"


async def test_watch_borrows_no_token_of_a_caller_and_the_error_names_its_status():
    async with balanced([BearerToken(token_of_user, allow_plaintext=True)]) as stub:
        user.set("good")
        with pytest.raises(RpcError, match=r"health watch of .* failed: .*UNAUTHENTICATED"):
            await stub.check(HealthCheckRequest())
