"""Reads and writes trace context in gRPC headers, with fast paths for the W3C format.

The headers are those of an OpenTelemetry propagator: by default ``traceparent``, ``tracestate`` and ``baggage``.
Running a propagator adds about a third to a call's CPU time, so it is bypassed in two common cases:

- Forwarding the ``traceparent`` of a trace that is not sampled.
- Writing a span's ``traceparent``, if the span has no ``tracestate`` and the context holds nothing else, such as
  baggage.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeAlias

from opentelemetry.context import Context
from opentelemetry.trace import (
    DEFAULT_TRACE_STATE,
    INVALID_SPAN,
    NonRecordingSpan,
    TraceFlags,
    get_current_span,
    set_span_in_context,
)

from orbit_net._rpc.client.call_stats import sendable

if TYPE_CHECKING:
    from collections.abc import Sequence

    from opentelemetry.propagators.textmap import TextMapPropagator
    from opentelemetry.trace import Span, SpanContext

__all__ = ["Fields", "TraceFields", "Untraced", "declined"]

Fields: TypeAlias = "Sequence[tuple[bytes, bytes]]"

_TRACE: Final = frozenset({b"traceparent", b"tracestate"})
_SPAN: Final = next(iter(set_span_in_context(INVALID_SPAN, Context())))
"""Where a context has its span: OpenTelemetry's own key, which has no public name."""
_ONLY_SPAN: Final = {_SPAN}
_SHAPE: Final = bytes.maketrans(b"123456789abcdef", b"0" * 15)
_TRACEPARENT: Final = b"00-%b-%b-00" % (b"0" * 32, b"0" * 16)


class Untraced(Context):
    """The context of an unsampled call. ``fields`` are the headers to forward; a modified copy has none."""

    __slots__ = ("fields",)
    fields: Fields


class _CallersSpan(NonRecordingSpan):
    """The remote caller's span, parsed lazily from the headers."""

    def __init__(self, fields: Fields, propagator: TextMapPropagator) -> None:
        self._fields = fields
        self._propagator = propagator

    def get_span_context(self) -> SpanContext:
        return get_current_span(_extract(self._fields, self._propagator)).get_span_context()

    def __repr__(self) -> str:
        return f"<the caller's span, {self.get_span_context()}>"


class TraceFields:
    """Reads and writes the header fields of ``propagator``."""

    def __init__(self, propagator: TextMapPropagator) -> None:
        self.use(propagator)

    def use(self, propagator: TextMapPropagator) -> None:
        """Switch to ``propagator``, unless it is in use."""
        if propagator is not getattr(self, "_propagator", None):
            self._names = frozenset(name.lower().encode() for name in propagator.fields)
            self._is_w3c = b"traceparent" in self._names <= _TRACE | {b"baggage"}
            self._propagator = propagator

    def read(self, fields: Fields) -> Context:
        """Return the trace context of a request; an :class:`Untraced` one if it is not sampled."""
        names, mine = self._names, []
        for field in fields:
            if field[0] in names:
                mine.append(field)  # noqa: PERF401 - a comprehension is one call more, of each request
        if len(mine) == 1 and mine[0][0] == b"traceparent" and _is_unsampled(mine[0][1]):
            untraced = Untraced({_SPAN: _CallersSpan(mine, self._propagator)})
            untraced.fields = mine
            return untraced
        by_name = dict(mine)
        if len(by_name) != len(mine) or not _is_unsampled(by_name.get(b"traceparent", b"")):
            return _extract(mine, self._propagator)
        if by_name.keys() <= _TRACE:
            untraced = Untraced({_SPAN: _CallersSpan(mine, self._propagator)})
        else:  # baggage, which the handler may want
            untraced = Untraced(_extract(mine, self._propagator))
        untraced.fields = sendable(mine)
        return untraced

    def write_decision(self, context: Context) -> Fields | None:
        """Return the headers of an unsampled ``context``, or None if it is sampled or has no span.

        Inlined, because every client call runs it.
        """
        if type(context) is Untraced:
            return context.fields
        span: Span = context.get(_SPAN, INVALID_SPAN)  # type: ignore[assignment] # nothing else has that key
        if span is INVALID_SPAN:
            return None
        trace_id, span_id, _, flags, state, valid = span.get_span_context()
        if flags & TraceFlags.SAMPLED or not valid or (type(span) is not NonRecordingSpan and span.is_recording()):
            return None
        if self._is_w3c and len(context) == 1 and (state is DEFAULT_TRACE_STATE or not state):
            return [(b"traceparent", b"00-%032x-%016x-%02x" % (trace_id, span_id, flags))]
        return self._inject(context)

    def write(self, context: Context) -> Fields:
        """Return the headers that propagate ``context``."""
        return context.fields if type(context) is Untraced else self.write_span(_span_in(context), context)

    def write_span(self, span: Span, context: Context) -> Fields:
        """Return the headers that propagate ``context`` with ``span`` as its span."""
        if self._is_w3c and context.keys() <= _ONLY_SPAN:
            trace_id, span_id, _, flags, state, valid = span.get_span_context()
            if valid and not state:
                return [(b"traceparent", b"00-%032x-%016x-%02x" % (trace_id, span_id, flags))]
        return self._inject(set_span_in_context(span, context))

    def _inject(self, context: Context) -> Fields:
        carrier: dict[str, str] = {}
        self._propagator.inject(carrier, context)
        return sendable([(name.lower().encode(), value.encode()) for name, value in carrier.items()])


def _is_unsampled(value: bytes) -> bool:
    """Whether it is a valid ``traceparent`` of which the flag "sampled" is not set (W3C Trace Context, §3.2)."""
    # A regular expression takes twice as long, and each request comes here.
    return (
        value.translate(_SHAPE) == _TRACEPARENT
        and value[:2] == b"00"
        and value[54] in b"02468ace"
        and value[3:35] != _TRACEPARENT[3:35]
        and value[36:52] != _TRACEPARENT[36:52]
    )


def _extract(fields: Fields, propagator: TextMapPropagator) -> Context:
    carrier: dict[str, list[str]] = {}
    for name, value in fields:
        carrier.setdefault(name.decode("latin-1"), []).append(value.decode("latin-1"))
    if "baggage" in carrier:
        # Several fields are one list (W3C Baggage), but older versions of OpenTelemetry read only the first.
        carrier["baggage"] = [",".join(carrier["baggage"])]
    return propagator.extract(carrier, Context())


def declined(context: Context) -> bool:
    """Return whether ``context`` belongs to an unsampled trace."""
    if type(context) is Untraced:
        return True
    span = _span_in(context)
    if span is INVALID_SPAN:
        return False
    _, _, _, flags, _, valid = span.get_span_context()
    return valid and not flags & TraceFlags.SAMPLED and not span.is_recording()


def _span_in(context: Context) -> Span:
    # What OpenTelemetry's own function does, in five calls fewer: each call of a stub comes here.
    span: Span = context.get(_SPAN, INVALID_SPAN)  # type: ignore[assignment] # nothing else has that key
    return span
