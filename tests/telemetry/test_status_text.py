"""Spans hold no value of a request, although the status message that its sender gets may quote it."""

import pytest

from orbit_net.client import Channel, Stub
from orbit_net.errors import DecodeError, RpcError
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services import HealthStub
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.telemetry.status_text import span_description
from support.echo import Echo, EchoStub, RawCodec
from support.settle import until
from support.spans import recorded

pytestmark = pytest.mark.anyio

VALUE = "4111-1111"


class RawJson(RawCodec):
    __content_subtype__ = "json"


class Quoting(RawCodec):
    def decode(self, data, message_type):
        raise DecodeError(f"cannot read {data!r}")


async def descriptions_of(call):
    """Return those of the client's and the server's span of a call whose error quotes the value."""
    with recorded() as (_, finished):
        with pytest.raises(RpcError, match=VALUE):
            await call()
        await until(lambda: len(finished()) == 3)
    assert not any(VALUE in span.to_json() for span in finished())
    return {span.status.description for span in finished() if not span.name.startswith("Attempt")}


async def test_spans_omit_the_value_that_invalid_json_quotes():
    body = f'{{"{VALUE}": 1, "{VALUE}": 2}}'.encode()
    async with Server([GrpcHealthService(HealthRegistry())], web=True) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawJson(), protocol="connect") as channel:
            found = await descriptions_of(
                lambda: Stub(channel)._unary_unary("/grpc.health.v1.Health/Check", body, bytes)
            )
    assert found == {"INVALID_ARGUMENT: invalid request message"}


async def test_spans_omit_the_value_that_a_codec_quotes():
    async with Server([Echo()], codec=Quoting()) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target, codec=RawCodec()) as channel:
            found = await descriptions_of(lambda: EchoStub(channel).unary(VALUE.encode()))
    assert found == {"INTERNAL: the request message is broken"}


async def test_spans_omit_the_name_in_a_health_check():
    async with Server([GrpcHealthService(HealthRegistry())]) as server:
        [target] = await server.listen("127.0.0.1:0")
        async with Channel(target) as channel:
            found = await descriptions_of(lambda: HealthStub(channel).check(HealthCheckRequest(service=VALUE)))
    assert found == {"NOT_FOUND: the service is not registered"}


@pytest.mark.parametrize(
    ("message", "kept"),
    [
        (f"Exception calling application: {VALUE}", "Exception calling application"),
        (f"Exception iterating responses: {VALUE}", "Exception iterating responses"),
        (f"Unexpected <class 'ValueError'>: {VALUE}", "Unexpected <class 'ValueError'>"),
        (f"the reply of /a.B/C is broken: {VALUE}", "the reply of /a.B/C is broken"),
        (f"A/1 was not changed: the new state is invalid: {VALUE}", "A/1 was not changed: the new state is invalid"),
        ("the shelf is broken: call us", "the shelf is broken: call us"),
    ],
)
def test_description_ends_where_a_message_of_the_library_may_quote_a_value(message, kept):
    assert span_description(Status.UNKNOWN, message) == f"UNKNOWN: {kept}"
