"""JSON control calls between a scenario's processes, over Unix sockets that partitions do not affect."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from clusters.json_codec import JsonCodec
from grpclib.const import Cardinality, Handler

from orbit_net.client import Channel, ChannelSettings, Stub
from orbit_net.server import Service

_PREFIX = "/orbit.chaos.Scenario/"


def control_address(folder: Path | str, name: str) -> str:
    """Return a process's control address."""
    return f"unix:{folder}/{name}.sock"


class JsonService(Service):
    """Serves functions by their names; each gets the arguments of the call."""

    def __init__(self, *functions: Callable[..., Awaitable[Any]]) -> None:
        self._functions = functions

    def __mapping__(self) -> dict[str, Handler]:
        return {f"{_PREFIX}{function.__name__}": self._handler(function) for function in self._functions}

    def _handler(self, function: Callable[..., Awaitable[Any]]) -> Handler:
        async def answer(arguments: list[Any]) -> Any:
            return await function(*arguments)

        return Handler(self._unary_unary(answer), Cardinality.UNARY_UNARY, dict, dict)


class JsonStub(Stub):
    """Calls what a :class:`JsonService` serves."""

    async def call(self, name: str, *arguments: Any, timeout: float = 30.0) -> Any:
        return await self._unary_unary(f"{_PREFIX}{name}", list(arguments), dict, timeout=timeout)


def json_channel(address: str, settings: ChannelSettings | None = None) -> Channel:
    """Return a channel for a :class:`JsonStub`."""
    return Channel(address, codec=JsonCodec(), settings=settings)
