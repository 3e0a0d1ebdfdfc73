"""orbit_net: the calls of ``orbit`` through a connection pool with its default timeout, retries and circuit breaker."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from math import ceil
from types import SimpleNamespace

from orbit_net.client import ConnectionPool, TransportConfig
from orbit_net.server import ServerSettings

from ..echo import Connection
from . import orbit

_IN_FLIGHT = 64


@dataclass(frozen=True, slots=True)
class _Pool:
    connections: int

    def serve(self) -> AbstractAsyncContextManager[str]:
        # A pool opens another connection only when the server allows no more streams on those that it has.
        streams = ceil(_IN_FLIGHT / self.connections)
        return orbit.serve(settings=ServerSettings(max_concurrent_streams=streams))

    @asynccontextmanager
    async def connect(self, address: str) -> AsyncGenerator[Connection, None]:
        config = TransportConfig(max_connections_per_endpoint=self.connections)
        async with ConnectionPool(config, codec=orbit.Raw()) as pool:
            stub = orbit.EchoStub(await pool.get_connection(address))
            yield Connection(stub.unary)


@asynccontextmanager
async def _connect_without_pool(address: str) -> AsyncGenerator[Connection, None]:
    async with orbit.connect(address) as connection:
        yield Connection(partial(connection.unary, timeout=TransportConfig().request_timeout))


NONE = SimpleNamespace(serve=orbit.serve, connect=_connect_without_pool)
ONE = _Pool(1)
TEN = _Pool(10)
