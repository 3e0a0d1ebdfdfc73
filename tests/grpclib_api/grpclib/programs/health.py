"""Health checks of both kinds, asked and watched."""

import anyio
from grpclib import GRPCError
from grpclib.health.check import ServiceCheck, ServiceStatus
from grpclib.health.service import OVERALL, Health
from grpclib.health.v1.health_grpc import HealthStub
from grpclib.health.v1.health_pb2 import HealthCheckRequest
from grpclib.testing import ChannelFor
from relay.v1.relay_grpc import RelayBase


class Relay(RelayBase):
    Say = Count = Sum = Chat = None


async def ask(stub, service):
    try:
        return (await stub.Check(HealthCheckRequest(service=service))).status
    except GRPCError as error:
        return error.status


async def main():
    database, asked = ServiceStatus(), []

    async def disk():
        asked.append(len(asked))
        if len(asked) == 2:
            raise OSError("no disk")
        return True

    always, rarely = ServiceCheck(disk, check_ttl=0), ServiceCheck(disk, check_ttl=1000)
    seen = []
    for checks in (
        None,
        {Relay(): []},
        {Relay(): [database]},
        {Relay(): [always]},
        {Relay(): [rarely], OVERALL: [database]},
    ):
        async with ChannelFor([Health(checks)]) as channel:
            stub = HealthStub(channel)
            for value in (None, True, False):
                database.set(value)
                seen.append([await ask(stub, service) for service in ("", "relay.v1.Relay", "unknown")])

    database.set(None)
    async with ChannelFor([Health({Relay(): [database]})]) as channel:
        async with HealthStub(channel).Watch.open() as stream:
            await stream.send_message(HealthCheckRequest(service="relay.v1.Relay"), end=True)
            changes = [(await stream.recv_message()).status]
            for value in (True, False, None):
                database.set(value)
                changes.append((await stream.recv_message()).status)
            await stream.cancel()

    # Polled for as long as somebody watches.
    send, receive = anyio.create_memory_object_stream(10)
    async with (
        send,
        receive,
        ChannelFor([Health({Relay(): [ServiceCheck(receive.receive, check_ttl=0.01)]})]) as channel,
    ):
        async with HealthStub(channel).Watch.open() as stream:
            await stream.send_message(HealthCheckRequest(), end=True)
            changes.append((await stream.recv_message()).status)
            for value in (True, False, "nonsense", True):
                await send.send(value)
                if value != "nonsense":
                    changes.append((await stream.recv_message()).status)
            await stream.cancel()
    return [*seen, changes, len(asked)]
