"""Trace context in header fields."""

import pytest
from opentelemetry import baggage, trace
from opentelemetry.baggage.propagation import W3CBaggagePropagator
from opentelemetry.context import Context
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from orbit_net.telemetry.trace_context import TraceFields, Untraced

PARENT = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-"
PROPAGATOR = CompositePropagator([TraceContextTextMapPropagator(), W3CBaggagePropagator()])
FIELDS = TraceFields(PROPAGATOR)


def span_in(context):
    """Return what a context says of its span."""
    return trace.get_current_span(context).get_span_context()


@pytest.mark.parametrize(("flags", "sampled"), [(b"00", False), (b"01", True), (b"02", False), (b"ff", True)])
def test_the_parent_is_found(flags, sampled):
    """Whether it is read at once or when somebody asks, it is the same span."""
    context = FIELDS.read([(b"user-agent", b"x"), (b"traceparent", PARENT + flags), (b"tracestate", b"a=1")])
    span = span_in(context)
    assert (f"{span.trace_id:032x}", f"{span.span_id:016x}") == tuple(PARENT.decode().split("-")[1:3])
    assert (span.is_remote, bool(span.trace_flags.sampled), dict(span.trace_state)) == (True, sampled, {"a": "1"})
    assert isinstance(context, Untraced) is not sampled
    assert not trace.get_current_span(context).is_recording()


@pytest.mark.parametrize(
    "fields",
    [
        [],
        [(b"traceparent", b"")],
        [(b"traceparent", b"00-" + b"0" * 32 + b"-b7ad6b7169203331-00")],
        [(b"traceparent", b"00-0af7651916cd43dd8448eb211c80319c-" + b"0" * 16 + b"-00")],
        [(b"traceparent", PARENT + b"00-more")],
        [(b"traceparent", PARENT.upper() + b"00\xff")],
    ],
)
def test_what_is_no_parent(fields):
    """It begins nothing and decides nothing."""
    context = FIELDS.read(fields)
    assert not isinstance(context, Untraced)
    assert not span_in(context).is_valid


def test_baggage_comes_along():
    """Handlers find it, traced or not, and it goes on as it came."""
    fields = [(b"traceparent", PARENT + b"00"), (b"baggage", b"of=ada,for=eve")]
    context = FIELDS.read(fields)
    assert baggage.get_all(context) == {"of": "ada", "for": "eve"}
    assert FIELDS.write(context) == fields


def test_what_was_changed_is_written_anew():
    """A handler that adds to its context tells the next server of that as well."""
    context = FIELDS.read([(b"traceparent", PARENT + b"00")])
    changed = baggage.set_baggage("of", "ada", context)
    assert sorted(FIELDS.write(changed)) == [(b"baggage", b"of=ada"), (b"traceparent", PARENT + b"00")]


@pytest.mark.parametrize("state", [None, trace.TraceState([("a", "1")])])
@pytest.mark.parametrize("extra", [{}, {"of": "ada"}])
def test_what_is_written_is_what_the_propagator_writes(state, extra):
    """The short way to the fields gives the same ones."""
    span = trace.NonRecordingSpan(trace.SpanContext(0xABC, 0xDEF, False, trace.TraceFlags(1), state))
    context = trace.set_span_in_context(span, Context())
    for name, value in extra.items():
        context = baggage.set_baggage(name, value, context)
    carrier = {}
    PROPAGATOR.inject(carrier, context)
    assert carrier["traceparent"] == f"00-{0xABC:032x}-{0xDEF:016x}-01"
    assert dict(FIELDS.write(context)) == {name.encode(): value.encode() for name, value in carrier.items()}


def test_nothing_to_say():
    """Without a span there are no fields."""
    assert FIELDS.write(Context()) == []


def test_several_baggage_fields_are_one_list():
    """OpenTelemetry 1.27 reads only the first value that it is given."""

    class FirstOnly(W3CBaggagePropagator):
        def extract(self, carrier, context=None, *rest):
            return super().extract({name: values[:1] for name, values in carrier.items()}, context, *rest)

    context = TraceFields(FirstOnly()).read([(b"baggage", b"tenant=a"), (b"baggage", b"user=b")])
    assert baggage.get_all(context) == {"tenant": "a", "user": "b"}
