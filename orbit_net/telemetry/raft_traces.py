"""OpenTelemetry spans of Raft proposals: the proposer's, with child spans on each node that handles the entry."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING

from opentelemetry.context import get_current
from opentelemetry.trace import StatusCode, set_span_in_context

from orbit_net.observe import EntryPhase, ProposalEnded, ProposalStarted, observe
from orbit_net.telemetry.trace_context import declined

if TYPE_CHECKING:
    from opentelemetry.trace import Span, Tracer

    from orbit_net.observe import Observation
    from orbit_net.telemetry.trace_context import TraceFields

__all__ = ["RaftTraces"]


class RaftTraces:
    """Starts and ends proposal spans. ``fields`` propagates the trace context with the log entry."""

    def __init__(self, tracer: Tracer, fields: TraceFields) -> None:
        self._tracer = tracer
        self._fields = fields
        self._open: dict[int, Span] = {}

    def observe(self) -> list[Observation]:
        """Begin to observe."""
        return [
            observe(self._started, ProposalStarted),
            observe(self._further, EntryPhase),
            observe(self._ended, ProposalEnded),
        ]

    def close(self) -> None:
        """End the spans of the proposals that go on."""
        while self._open:
            self._open.popitem()[1].end()

    def _started(self, event: ProposalStarted) -> None:
        context = get_current()
        if declined(context):
            return
        span = self._tracer.start_span("Propose", context, attributes={"orbit.node": event.node})
        # The other nodes have no part in a trace that is not recorded: an entry without fields is cheaper.
        if span.is_recording():
            self._open[event.proposal] = span
            inner = set_span_in_context(span, context)
            event.fields.extend((name.decode(), value.decode()) for name, value in self._fields.write(inner))

    def _further(self, event: EntryPhase) -> None:
        parent = self._fields.read([(name.encode(), value.encode()) for name, value in event.fields])
        if declined(parent):
            return
        attributes: dict[str, str | int] = {"orbit.node": event.node, "orbit.raft.index": event.index}
        began = time.time_ns() - int(event.seconds * 1e9)
        self._tracer.start_span(f"Raft.{event.phase}", parent, attributes=attributes, start_time=began).end()

    def _ended(self, event: ProposalEnded) -> None:
        span = self._open.pop(event.proposal, None)
        if span is None:
            return
        if event.outcome == "applied":
            span.set_status(StatusCode.OK)
        else:
            span.set_status(StatusCode.ERROR, event.outcome)
        span.end()
