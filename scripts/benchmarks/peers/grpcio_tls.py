"""grpcio over TLS; the address carries the folder of the certificate."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path

import grpc

from ..certificate import CERTIFICATE, KEY, issued
from ..echo import Connection
from . import grpcio_


@asynccontextmanager
async def serve() -> AsyncGenerator[str, None]:
    with issued() as folder:
        pair = (folder / KEY).read_bytes(), (folder / CERTIFICATE).read_bytes()
        async with grpcio_.serve(tls=grpc.ssl_server_credentials([pair])) as address:
            yield f"{address}|{folder}"


def connect(address: str) -> AbstractAsyncContextManager[Connection]:
    target, _, folder = address.partition("|")
    return grpcio_.connect(target, tls=grpc.ssl_channel_credentials(Path(folder, CERTIFICATE).read_bytes()))
