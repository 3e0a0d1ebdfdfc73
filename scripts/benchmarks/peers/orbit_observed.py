"""orbit_net without observers, with metrics, and with tracing.

Each call has its own trace, as in a server's handlers, so the trace header differs every time. All rows include the
application's cost of creating a context with a span.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from random import getrandbits
from typing import Any

from opentelemetry.context import Context, attach, detach
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.trace import NonRecordingSpan, SpanContext, TraceFlags, set_span_in_context

from orbit_net.telemetry import Metrics
from orbit_net.telemetry.opentelemetry import Traces

from . import orbit
from .orbit import Connection

_EMPTY = Context()


class Observed:
    """The echo service of a program that has ``observe()`` around it, and whose traces are ``sampled`` or not."""

    def __init__(self, observe: Callable[[], AbstractContextManager[Any]], *, sampled: bool = False) -> None:
        self._observe = observe
        self._flags = TraceFlags(TraceFlags.SAMPLED if sampled else TraceFlags.DEFAULT)

    @asynccontextmanager
    async def serve(self) -> AsyncGenerator[str, None]:
        with self._observe():
            async with orbit.serve() as address:
                yield address

    @asynccontextmanager
    async def connect(self, address: str) -> AsyncGenerator[Connection, None]:
        with self._observe():
            async with orbit.connect(address) as connection:

                async def unary(message: bytes) -> Any:
                    span = NonRecordingSpan(SpanContext(getrandbits(128), getrandbits(64), False, self._flags))
                    token = attach(set_span_in_context(span, _EMPTY))
                    try:
                        return await connection.unary(message)
                    finally:
                        detach(token)

                yield Connection(unary, connection.stream)


NOTHING = Observed(nullcontext)
METRICS = Observed(Metrics)
NOT_SAMPLED = Observed(lambda: Traces(TracerProvider()))
SAMPLED = Observed(lambda: Traces(TracerProvider()), sampled=True)
