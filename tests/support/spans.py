"""Recording and lookup of tracing spans."""

from contextlib import contextmanager

from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from orbit_net._base.observe.topics import observed
from orbit_net.telemetry.opentelemetry import Traces

__all__ = ["named", "parents", "recorded"]


@contextmanager
def recorded(**provider):
    """Yield a tracer of a program, and the list of spans that have ended while calls were traced by it."""
    exporter = InMemorySpanExporter()
    tracers = TracerProvider(**provider)
    tracers.add_span_processor(SimpleSpanProcessor(exporter))
    with Traces(tracers) as traces:
        yield tracers.get_tracer("test"), exporter.get_finished_spans
    assert not traces.open_calls
    assert observed.calls is observed.actors is None


def named(spans, name):
    """Return the one span of that name."""
    [found] = [span for span in spans if span.name == name]
    return found


def parents(spans, span):
    """Return the names from a span up to its root."""
    by_id = {one.context.span_id: one for one in spans}
    path = []
    while span is not None:
        path.append(span.name)
        span = by_id[span.parent.span_id] if span.parent else None
    return path
