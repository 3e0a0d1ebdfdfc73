"""orbit_net with metrics, and with tracing.

Each call has its own trace, as in a server's handlers, so the trace header differs every time. Tracing includes the
application's cost of creating a context with a span.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractContextManager, asynccontextmanager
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
    """The echo service inside ``observe()``. Its traces are ``sampled`` or not; None for calls without a trace."""

    def __init__(self, observe: Callable[[], AbstractContextManager[Any]], *, sampled: bool | None = False) -> None:
        self._traced = sampled is not None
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

                yield Connection(unary, connection.stream) if self._traced else connection


METRICS = Observed(Metrics, sampled=None)
NOT_SAMPLED = Observed(lambda: Traces(TracerProvider()))
SAMPLED = Observed(lambda: Traces(TracerProvider()), sampled=True)
