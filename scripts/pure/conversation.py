"""A server and a client process that exchange calls, then check that they loaded no compiled module.

    python -I conversation.py serve LOOP              prints its address, and ends with its input
    python -I conversation.py call LOOP ADDRESS

Either ends with 1 if a module is compiled and not Python's own.
"""

from __future__ import annotations

import importlib.machinery
import sys
import sysconfig
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import anyio
import anyio.to_thread
from grpclib.const import Cardinality, Handler

from orbit_net.client import Channel
from orbit_net.server import Server, ServerStream, Service

CALLS = 100


def compiled_modules() -> Iterator[str]:
    """Name each loaded module that is compiled and not part of Python, with its file."""
    paths = [Path(sysconfig.get_path(name)) for name in ("stdlib", "platstdlib")]
    paths += [Path(path) for path in [sysconfig.get_config_var("DESTSHARED")] if path]
    for name, module in sorted(sys.modules.items()):
        file = _file(module)
        if file and file.endswith(tuple(importlib.machinery.EXTENSION_SUFFIXES)):
            packages = {"site-packages", "dist-packages"} & set(Path(file).parts)
            if packages or not any(Path(file).is_relative_to(path) for path in paths):
                yield f"{name} ({file})"


def _file(module: ModuleType) -> str | None:
    spec = getattr(module, "__spec__", None)
    return getattr(module, "__file__", None) or getattr(spec, "origin", None)


def _verdict(side: str, loop: str) -> int:
    found = list(compiled_modules())
    print(f"{side} on {loop}: {len(sys.modules)} modules, {len(found)} compiled beside Python's own", file=sys.stderr)
    for line in found:
        print(f"  {line}", file=sys.stderr)
    return 1 if found else 0


class Raw:
    """A codec that passes bytes through."""

    def encode(self, message: bytes, message_type: Any) -> bytes:
        return message

    def decode(self, data: bytes, message_type: Any) -> bytes:
        return bytes(data)


UNARY, STREAM = "/pure.Echo/Once", "/pure.Echo/Again"


class Echo(Service):
    async def once(self, request: bytes) -> bytes:
        return request

    async def again(self, stream: ServerStream[bytes, bytes]) -> AsyncIterator[bytes]:
        async for message in stream:
            yield message

    def __mapping__(self) -> dict[str, Any]:
        return {
            UNARY: Handler(self._unary_unary(self.once), Cardinality.UNARY_UNARY, bytes, bytes),
            STREAM: Handler(self._stream_stream(self.again), Cardinality.STREAM_STREAM, bytes, bytes),
        }


def serve(loop: str) -> int:
    anyio.run(_serve, backend=loop)
    return _verdict("server", loop)


async def _serve() -> None:
    async with Server([Echo()], codec=Raw()) as server:
        [address] = await server.listen("127.0.0.1:0")
        print(address, flush=True)
        await anyio.to_thread.run_sync(sys.stdin.read)  # until the parent closes it


def call(loop: str, address: str) -> int:
    anyio.run(_call, address, backend=loop)
    return _verdict("client", loop)


async def _call(address: str) -> None:
    async with Channel(address, codec=Raw()) as channel:
        for number in range(CALLS):
            message = b"%d" % number
            async with channel.request(UNARY, Cardinality.UNARY_UNARY, bytes, bytes, timeout=10) as call:
                await call.send_message(message, end=True)
                assert await call.recv_message() == message
        async with channel.request(STREAM, Cardinality.STREAM_STREAM, bytes, bytes, timeout=10) as call:
            for number in range(CALLS):
                await call.send_message(b"%d" % number)
                assert await call.recv_message() == b"%d" % number
            await call.end()
            assert await call.recv_message() is None


if __name__ == "__main__":
    what, *arguments = sys.argv[1:]
    sys.exit(serve(*arguments) if what == "serve" else call(*arguments))
