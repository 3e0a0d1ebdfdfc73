"""orbit_net's blocking client, and its server with a blocking handler."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager

from orbit_net import sync
from orbit_net.server import Server

from ..echo import UNARY
from .orbit import Echo, Raw


class _Echo(Echo):
    def unary(self, request: bytes) -> bytes:
        return request


class _Stub(sync.Stub):
    def unary(self, request: bytes) -> bytes:
        return self._unary_unary(UNARY, request, bytes)


@asynccontextmanager
async def serve() -> AsyncGenerator[str, None]:
    async with Server([_Echo()], codec=Raw()) as server:
        yield (await server.listen("127.0.0.1:0"))[0]


@asynccontextmanager
async def connect(address: str) -> AsyncGenerator[Callable[[bytes], bytes], None]:
    with sync.Channel(address, codec=Raw()) as channel:
        yield _Stub(channel).unary
