"""What mypy must make of blocking calls (``make types``); never run."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING, assert_type

from orbit_net.client import Channel as AsyncChannel
from orbit_net.client import RetryPolicy
from orbit_net.proto.orbit.shared import HealthCheckRequest, HealthCheckResponse, MessageProto
from orbit_net.proto.orbit.shared.services_sync import ConnectionServiceStub, HealthServiceStub
from orbit_net.sync import CallInfo, Channel, Server, with_call

if TYPE_CHECKING:
    from collections.abc import Iterator


def unary(channel: Channel, policy: RetryPolicy) -> None:
    stub = HealthServiceStub(channel, timeout=1.0)
    assert_type(stub.check(HealthCheckRequest(service="a"), metadata={"key": "value"}), HealthCheckResponse)
    stub.check(MessageProto())  # type: ignore[arg-type]
    stub.check(HealthCheckRequest(), timeout=timedelta(seconds=1), retry=policy, wait_for_ready=True, hash_key="a")
    stub.check(HealthCheckRequest(), timeout="1 s")  # type: ignore[arg-type]
    stub.check(HealthCheckRequest(), colour="red")  # type: ignore[call-arg]
    assert_type(stub.with_options(retry=False), HealthServiceStub)
    HealthServiceStub(AsyncChannel("localhost:1"))  # type: ignore[arg-type]


def metadata(stub: HealthServiceStub) -> None:
    assert_type(with_call(stub.check, HealthCheckRequest(), timeout=1), tuple[HealthCheckResponse, CallInfo])
    with_call(stub.check, MessageProto())  # type: ignore[arg-type]


def server_streaming(stub: HealthServiceStub) -> None:
    with stub.watch(HealthCheckRequest()) as replies:
        for reply in replies:
            assert_type(reply, HealthCheckResponse)


def full_duplex(channel: Channel, requests: Iterator[MessageProto]) -> None:
    stub = ConnectionServiceStub(channel)
    with stub.open_stream() as stream:
        stream.send_message(MessageProto(message_id=1))
        stream.send_message(HealthCheckRequest())  # type: ignore[arg-type]
        assert_type(stream.recv_message(), MessageProto | None)
    for message in stub.open_stream(requests):
        assert_type(message, MessageProto)
    stub.open_stream(requests).send_message(MessageProto())  # type: ignore[attr-defined]


def serving() -> None:
    with Server([]) as server:
        assert_type(server.listen("127.0.0.1:0"), list[str])
