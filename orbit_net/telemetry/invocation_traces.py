"""OpenTelemetry spans of actor invocations: the caller's, with child spans for lookup, rerouting and execution."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from opentelemetry.baggage import get_all, set_baggage
from opentelemetry.context import attach, detach, get_current
from opentelemetry.trace import SpanKind, StatusCode, get_current_span, set_span_in_context

from orbit_net._base.observe.actors import CallbackFields
from orbit_net.observe import (
    ActorActivated,
    InvocationEnded,
    InvocationRerouted,
    InvocationRetried,
    InvocationStarted,
    LookupEnded,
    LookupStarted,
    ReminderFired,
    SaveEnded,
    observe,
)
from orbit_net.telemetry.trace_context import declined

if TYPE_CHECKING:
    from collections.abc import Sequence
    from contextvars import Token

    from opentelemetry.context import Context
    from opentelemetry.trace import Span, Tracer

    from orbit_net.observe import Observation
    from orbit_net.telemetry.trace_context import TraceFields

__all__ = ["InvocationTraces"]


class InvocationTraces:
    """Starts and ends invocation spans. ``fields`` propagates the trace context."""

    def __init__(self, tracer: Tracer, fields: TraceFields) -> None:
        self._tracer = tracer
        self._fields = fields
        self._open: dict[int, Span] = {}
        self._attached: dict[int, tuple[Context, Token[Context]]] = {}
        self._searches: dict[int, tuple[Span, Context, Token[Context]]] = {}

    def observe(self) -> list[Observation]:
        """Begin to observe."""
        return [
            observe(self._started, InvocationStarted),
            observe(self._retried, InvocationRetried),
            observe(self._rerouted, InvocationRerouted),
            observe(self._ended, InvocationEnded),
            observe(self._activated, ActorActivated),
            observe(self._search_started, LookupStarted),
            observe(self._search_ended, LookupEnded),
            observe(self._saved, SaveEnded),
            observe(self._reminded, ReminderFired),
        ]

    def close(self) -> None:
        """End the spans of the invocations that go on."""
        self._attached.clear()
        while self._open:
            self._open.popitem()[1].end()
        while self._searches:
            self._searches.popitem()[1][0].end()

    # --- invocations -------------------------------------------------------------------------------

    def _activated(self, event: ActorActivated) -> None:
        """Leave the first caller's trace: the actor's task also loads state for others, and runs ``on_deactivate``."""
        attach(self._read(()))

    def _started(self, event: InvocationStarted) -> None:
        if event.side == "server":
            parent = self._read(event.fields)
            if type(event.fields) is CallbackFields:
                parent = _merged(get_current(), parent)
            context = self._begin(event, parent, "Run", SpanKind.SERVER)
            self._attached[event.invocation] = context, attach(context)
            return
        parent = get_current()
        context = self._begin(event, parent, "Invoke", SpanKind.CLIENT)
        event.fields.extend((name.decode(), value.decode()) for name, value in self._fields.write(context))
        if context is not parent:  # directory lookups in the caller's task become child spans
            self._attached[event.invocation] = context, attach(context)

    def _begin(self, event: InvocationStarted, parent: Context, prefix: str, kind: SpanKind) -> Context:
        if declined(parent):
            return parent
        actor = event.reference
        name = f"{prefix}.{actor.addressable_type}.{event.method}"
        span = self._tracer.start_span(name, parent, kind, {"orbit.actor.key": str(actor.key)})
        if span.is_recording():
            self._open[event.invocation] = span
        return set_span_in_context(span, parent)

    def _retried(self, event: InvocationRetried) -> None:
        get_current_span().add_event("Asked again", {"attempts": event.attempts, "reason": event.reason})

    def _ended(self, event: InvocationEnded) -> None:
        if event.invocation in self._attached:
            _leave(*self._attached.pop(event.invocation))
        span = self._open.pop(event.invocation, None)
        if span is not None:
            if event.outcome == "value":
                span.set_status(StatusCode.OK)
            else:
                span.set_status(StatusCode.ERROR, event.outcome)
            span.end()

    # --- durable actors ----------------------------------------------------------------------------

    def _saved(self, event: SaveEnded) -> None:
        self._record(f"Save.{event.reference.addressable_type}", event, {"orbit.actors": event.actors})

    def _reminded(self, event: ReminderFired) -> None:
        name = f"Remind.{event.reference.addressable_type}.{event.method}"
        self._record(name, event, {"orbit.reminder": event.name})

    def _record(self, name: str, event: SaveEnded | ReminderFired, attributes: dict[str, str | int]) -> None:
        """Record a finished step of the current turn."""
        parent = get_current()
        if not declined(parent):
            attributes |= {"orbit.actor.key": str(event.reference.key), "orbit.outcome": event.outcome}
            started = time.time_ns() - int(event.seconds * 1e9)
            span = self._tracer.start_span(name, parent, attributes=attributes, start_time=started)
            if event.outcome not in ("saved", "value"):
                span.set_status(StatusCode.ERROR, event.outcome)
            span.end()

    # --- routing -----------------------------------------------------------------------------------

    def _rerouted(self, event: InvocationRerouted) -> None:
        parent = self._read(event.fields)
        if not declined(parent):
            name = f"Reroute.{event.reference.addressable_type}.{event.method}"
            self._tracer.start_span(
                name, parent, attributes={"orbit.node": event.node, "orbit.target": event.target}
            ).end()

    def _search_started(self, event: LookupStarted) -> None:
        parent = self._read(event.fields)
        if not declined(parent):
            actor = event.reference
            name, attributes = f"Search.{actor.addressable_type}", {"orbit.actor.key": str(actor.key)}
            span = self._tracer.start_span(name, parent, attributes=attributes)
            parent = set_span_in_context(span, parent)
            self._searches[event.search] = span, parent, attach(parent)

    def _search_ended(self, event: LookupEnded) -> None:
        found = self._searches.pop(event.search, None)
        if found is not None:
            span, context, token = found
            _leave(context, token)
            span.set_attribute("orbit.outcome", event.outcome)
            span.end()

    def _read(self, fields: Sequence[tuple[str, str]]) -> Context:
        return self._fields.read([(name.encode(), value.encode()) for name, value in fields])


def _merged(own: Context, callers: Context) -> Context:
    """Return the server's own context with the caller's span, and the caller's baggage where it has none itself."""
    if not own:
        return callers
    span = get_current_span(callers)
    if span.get_span_context().is_valid:
        own = set_span_in_context(span, own)
    for name, value in get_all(callers).items():
        if name not in get_all(own):
            own = set_baggage(name, value, own)
    return own


def _leave(context: Context, token: Token[Context]) -> None:
    """Restore the previous context, unless a cancellation has moved execution to another one."""
    if get_current() is context:
        detach(token)
