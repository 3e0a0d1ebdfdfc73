"""The echo service interface that every peer implements and every workload uses.

The fields of ``Connection`` and ``Duplex`` are the peer's own bound methods, so the benchmark adds no overhead.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any

SERVICE = "bench.Echo"
UNARY = f"/{SERVICE}/Unary"
STREAM = f"/{SERVICE}/Stream"


@dataclass(frozen=True, slots=True)
class Duplex:
    """One open bidirectional call: either `receive` or `messages` is used, never both."""

    send: Callable[[bytes], Awaitable[Any]]
    end: Callable[[], Awaitable[Any]]
    receive: Callable[[], Awaitable[Any]]
    messages: AsyncIterable[Any]


@dataclass(frozen=True, slots=True)
class Connection:
    """A client with exactly one HTTP/2 connection. A blocking API gives a plain function instead."""

    unary: Callable[[bytes], Awaitable[Any]]
    stream: Callable[[], AbstractAsyncContextManager[Duplex]] | None = None
