"""OpenTelemetry spans of two-phase commit, on coordinators and participants."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from opentelemetry.context import get_current
from opentelemetry.trace import Link, StatusCode, get_current_span, set_span_in_context

from orbit_net.observe import TransactionPhase, observe
from orbit_net.telemetry.trace_context import declined

if TYPE_CHECKING:
    from opentelemetry.context import Context
    from opentelemetry.trace import Span, Tracer

    from orbit_net.observe import Observation
    from orbit_net.telemetry.trace_context import TraceFields

__all__ = ["TransactionTraces"]


class TransactionTraces:
    """Starts and ends transaction spans. ``fields`` propagates the trace context.

    A coordinator's span covers the whole transaction. A participant has one span per actor, from its vote to the
    decision, which is the time that the actor is locked. Recovery after a restart starts new spans.
    """

    def __init__(self, tracer: Tracer, fields: TraceFields) -> None:
        self._tracer = tracer
        self._fields = fields
        self._open: dict[tuple[Any, ...], Span] = {}

    def observe(self) -> list[Observation]:
        """Begin to observe."""
        return [observe(self._phase, TransactionPhase)]

    def close(self) -> None:
        """End the spans of the transactions that go on."""
        while self._open:
            self._open.popitem()[1].end()

    def _phase(self, event: TransactionPhase) -> None:
        if event.role == "coordinator":
            self._coordinate(event)
        else:
            for actor in event.participants:
                self._take_part(event, actor)

    def _coordinate(self, event: TransactionPhase) -> None:
        key = event.transaction_id.id, event.node
        if event.phase == "begin":
            context = self._begin(key, "Transaction", get_current(), event)
            event.fields.extend((name.decode(), value.decode()) for name, value in self._fields.write(context))
            return
        if event.phase == "recover":
            self._begin(key, "Transaction recovered", self._sent(event), event)
        span = self._open.get(key)
        if span is not None:
            actors = [str(actor) for actor in event.participants]
            span.add_event(event.phase, {"outcome": event.outcome, "participants": actors})
            if event.phase == "end":
                _end(self._open.pop(key), event.outcome, "committed", "repeated")

    def _take_part(self, event: TransactionPhase, actor: Any) -> None:
        key: tuple[Any, ...] = event.transaction_id.id, event.node, actor
        if event.phase == "vote":
            self._begin(key, "Participant", self._sent(event), event, actor)
        elif event.phase == "recover":
            self._begin(key, "Participant recovered", self._sent(event), event, actor)
        span = self._open.get(key)
        if span is not None:
            span.add_event(event.phase, {"outcome": event.outcome})
            if event.phase in ("commit", "abort"):
                _end(self._open.pop(key), event.phase, "commit")
            elif event.outcome == "no":
                _end(self._open.pop(key), "no", "yes")

    def _sent(self, event: TransactionPhase) -> Context:
        return self._fields.read([(name.encode(), value.encode()) for name, value in event.fields])

    def _begin(
        self, key: tuple[Any, ...], name: str, parent: Context, event: TransactionPhase, actor: Any = None
    ) -> Context:
        if declined(parent) or key in self._open:
            return parent
        attributes = {"orbit.transaction.id": event.transaction_id.id, "orbit.node": event.node}
        if actor is not None:
            attributes["orbit.actor"] = str(actor)
        # Link to the original span too: it may never have been exported.
        links = [Link(get_current_span(parent).get_span_context())] if event.phase == "recover" else None
        span = self._tracer.start_span(name, parent, attributes=attributes, links=links)
        if span.is_recording():
            self._open[key] = span
        return set_span_in_context(span, parent)


def _end(span: Span, outcome: str, *good: str) -> None:
    if outcome in good:
        span.set_status(StatusCode.OK)
    else:
        span.set_status(StatusCode.ERROR, outcome)
    span.end()
