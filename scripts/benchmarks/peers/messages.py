"""Unary calls with a generated message class, encoded by each runtime's usual codec."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

from grpclib.const import Cardinality, Handler

from orbit_net.client import Channel, Stub
from orbit_net.proto.orbit.shared import MessageProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceBase
from orbit_net.server import Server, Service

from ..echo import SERVICE, UNARY, Connection


class _Stub(Stub):
    async def unary(self, request: MessageProto) -> MessageProto:
        return await self._unary_unary(UNARY, request, MessageProto)


class _Echo(Service):
    async def unary(self, request: Any, context: Any = None) -> Any:
        return request

    def __mapping__(self) -> Mapping[str, Handler]:
        return {UNARY: Handler(self._unary_unary(self.unary), Cardinality.UNARY_UNARY, MessageProto, MessageProto)}


@asynccontextmanager
async def _serve() -> AsyncGenerator[str, None]:
    async with Server([_Echo()]) as server:
        yield (await server.listen("127.0.0.1:0"))[0]


@asynccontextmanager
async def _connect(address: str) -> AsyncGenerator[Connection, None]:
    async with Channel(address) as channel:
        yield Connection(_Stub(channel).unary)


def _google_class() -> Any:
    """Return the class of the same message in Google's protobuf, which runs in C."""
    from google.protobuf import descriptor_pb2, message_factory

    files = [descriptor_pb2.FileDescriptorProto.FromString(data) for data in ConnectionServiceBase().__descriptors__()]
    return message_factory.GetMessages(files)["orbit.shared.MessageProto"]


@asynccontextmanager
async def _serve_grpcio() -> AsyncGenerator[str, None]:
    import grpc

    kind, server = _google_class(), grpc.aio.server()
    handler = grpc.unary_unary_rpc_method_handler(_Echo().unary, kind.FromString, kind.SerializeToString)
    server.add_registered_method_handlers(SERVICE, {UNARY.rpartition("/")[2]: handler})
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(grace=None)


@asynccontextmanager
async def _connect_grpcio(address: str) -> AsyncGenerator[Connection, None]:
    import grpc

    from .grpcio_ import _OPTIONS

    kind = _google_class()
    async with grpc.aio.insecure_channel(address, options=_OPTIONS) as channel:
        call = channel.unary_unary(UNARY, kind.SerializeToString, kind.FromString)
        yield Connection(call, convert=lambda message: kind.FromString(bytes(message)))


ORBIT = SimpleNamespace(serve=_serve, connect=_connect)
GRPCIO = SimpleNamespace(serve=_serve_grpcio, connect=_connect_grpcio)
