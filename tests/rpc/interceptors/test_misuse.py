"""A mistake in a handler, an interceptor or a hook is reported with its remedy, and lets no caller in."""

from http import HTTPStatus
from typing import NamedTuple

import pytest

from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.errors import RpcError
from orbit_net.interceptors import BearerAuthentication
from orbit_net.proto.orbit.shared import HealthCheckRequest, HealthCheckResponse
from orbit_net.proto.orbit.shared.services import HealthServiceBase, HealthServiceStub
from orbit_net.server import Server, ServerSettings
from orbit_net.status import Status
from orbit_net.testing import ChannelFor

pytestmark = pytest.mark.anyio


class Health(HealthServiceBase):
    async def check(self, request):
        if request.service == "missing":
            raise RpcError(Status.NOT_FOUND, "no such service")
        return HealthCheckResponse(status=1)


async def status_of(*interceptors, service=""):
    async with ChannelFor([Health()], server_interceptors=interceptors) as channel:
        try:
            request = HealthCheckRequest(service=service)
            await HealthServiceStub(channel).check(request, metadata={"authorization": "Bearer token"})
        except RpcError as error:
            return error.status
    return Status.OK


async def identify(token):
    return "ann"


class Pending:
    def __await__(self):
        return identify("").__await__()


class Model:
    """An identity that can be awaited, as in some ORMs."""

    def __await__(self):
        yield from ()
        return self


def returning(make):
    async def verify(token):
        return make()

    return verify


@pytest.mark.parametrize(
    ("verify", "logged"),
    [
        (lambda token: "ann", "verify must be 'async def'"),
        (returning(lambda: identify("")), "an 'await' is missing"),
        (returning(Pending), "an 'await' is missing"),
    ],
)
async def test_verify_of_the_wrong_kind_denies_access(verify, logged, caplog):
    assert await status_of(BearerAuthentication(verify)) is Status.UNAUTHENTICATED
    assert logged in caplog.text


async def test_verify_may_return_an_awaitable_and_an_identity_may_be_one():
    assert await status_of(BearerAuthentication(lambda _: identify(""))) is Status.OK
    assert await status_of(BearerAuthentication(returning(Model))) is Status.OK


class Login(NamedTuple):
    user: object
    detail: object


@pytest.mark.parametrize(
    "result",
    [
        (False, "hush"),
        (None, "hush"),
        [False, "hush"],
        (False, "hush", 401),
        Login("hush", HTTPStatus.FORBIDDEN),
        Login("ann", ValueError("hush")),
    ],
)
async def test_verify_that_says_no_with_a_reason_denies_and_logs_only_the_type(result, caplog):
    assert await status_of(BearerAuthentication(returning(lambda: result))) is Status.UNAUTHENTICATED
    assert f"verify returned a {type(result).__name__}; to reject a token, return None" in caplog.text
    assert "hush" not in caplog.text


@pytest.mark.parametrize("result", ["ann", object(), {"admin": False}, (True, "ann"), Login(False, "ann"), (None, 7)])
async def test_verify_admits_any_other_identity_without_a_log_record(result, caplog):
    assert await status_of(BearerAuthentication(returning(lambda: result))) is Status.OK
    assert caplog.messages == []


async def test_handler_that_raises_an_rpc_error_is_pointed_to_abort(caplog):
    assert await status_of(service="missing") is Status.UNKNOWN
    assert "current_call().abort(status, message)" in caplog.messages[0]


async def test_interceptor_that_does_not_continue_is_named_instead_of_the_handler(caplog):
    async def forgetful(call, proceed):
        pass

    assert await status_of(forgetful) is Status.UNKNOWN
    assert "it must 'await next(call)'" in caplog.text


async def at_end(status, message):
    pass


@pytest.mark.parametrize(
    ("event", "hook", "logged"),
    [
        ("on_send", lambda message: message, "an on_send hook must be 'async def'"),
        ("on_receive", lambda message: message, "an on_receive hook must be 'async def'"),
        ("on_end", at_end, "an on_end hook returned a coroutine"),
    ],
)
async def test_hook_of_the_wrong_kind_is_named(event, hook, logged, caplog):
    async def interceptor(call, proceed):
        getattr(call, event)(hook)
        await proceed(call)

    await status_of(interceptor)
    assert logged in caplog.text


@pytest.mark.parametrize(
    ("limit", "service", "setting"),
    [
        (1, "long", "TransportConfig.max_message_size"),
        (1, "", "TransportConfig.max_message_size"),
        (1_000, "x" * 200, "max_receive_message"),  # the server's
    ],
    ids=["request", "response", "server"],
)
async def test_size_error_of_a_pool_names_the_setting_that_applies(limit, service, setting):
    server = Server([Health()], settings=ServerSettings(max_receive_message=100))
    async with server, ConnectionPool(TransportConfig(max_message_size=limit, retry_attempts=0)) as pool:
        connection = await pool.get_connection(*await server.listen("127.0.0.1:0"))
        with pytest.raises(RpcError) as raised:
            await HealthServiceStub(connection).check(HealthCheckRequest(service=service))
    assert raised.value.message.endswith(f"({setting})")
