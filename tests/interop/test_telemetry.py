"""grpcio as the other side: traces go through it, and its OpenTelemetry plugin counts the same."""

import pytest
from opentelemetry import propagate, trace
from opentelemetry.context import Context
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

from orbit_net.telemetry.opentelemetry import Measurements, Traces
from support.echo import Echo
from support.grpcio_peer import GrpcioEcho, GrpcioStub, in_thread, our_client, our_server
from support.settle import until
from support.spans import parents

pytestmark = pytest.mark.anyio


@pytest.fixture
def tracers():
    """Return the program's provider."""
    return TracerProvider()


@pytest.fixture
def finished(tracers):
    """Trace all calls of the test, and return what gives the spans that have ended."""
    exporter = InMemorySpanExporter()
    tracers.add_span_processor(SimpleSpanProcessor(exporter))
    with Traces(tracers):
        yield exporter.get_finished_spans


class Extracting(GrpcioEcho):
    """Answers with the span that its caller says that it has."""

    def unary(self, request, context):
        carrier = dict(context.invocation_metadata())
        parent = trace.get_current_span(propagate.extract(carrier, Context())).get_span_context()
        return f"{parent.trace_id:x} {parent.span_id:x} {parent.trace_flags.sampled}".encode()


async def test_a_grpcio_server_joins_the_trace(finished):
    """What any propagator reads there is the span of our attempt."""
    async with our_client(Extracting()) as (_, stub):
        told = (await stub.unary(b"")).decode()
    attempt, sent = finished()
    assert (attempt.name, sent.name) == ("Attempt.test.Echo.Unary", "Sent.test.Echo.Unary")
    assert told == f"{attempt.context.trace_id:x} {attempt.context.span_id:x} True"


async def test_our_server_joins_the_trace_of_a_grpcio_client(finished):
    """Our span is under that which the client has sent along."""
    caller = trace.SpanContext(0xABC, 0xDEF, is_remote=False, trace_flags=trace.TraceFlags(trace.TraceFlags.SAMPLED))
    carrier = {}
    propagate.inject(carrier, trace.set_span_in_context(trace.NonRecordingSpan(caller), Context()))
    async with our_server() as (_, stub):
        assert await in_thread(stub.unary, b"x", metadata=list(carrier.items())) == b"x"
        await until(finished)
    [served] = finished()
    assert (served.name, served.context.trace_id) == ("Recv.test.Echo.Unary", caller.trace_id)
    assert (served.parent.span_id, served.parent.is_remote) == (caller.span_id, True)
    assert [event.name for event in served.events] == ["Inbound message", "Outbound message"]


class Relay(Echo):
    """Has another server answer."""

    def __init__(self, stub):
        self._stub = stub

    async def unary(self, request):
        """Pass it on."""
        return await self._stub.unary(request)


async def test_grpcio_spans_and_ours_form_one_trace(tracers, finished):
    instrumentation = pytest.importorskip(
        "opentelemetry.instrumentation.grpc",
        reason="no spans of grpcio here: install opentelemetry-instrumentation-grpc",
    )
    theirs = instrumentation.server_interceptor(tracers)
    async with our_client(interceptors=[theirs]) as (_, last), our_server(Relay(last)) as (_, first):
        channel = instrumentation.intercept_channel(first.channel, instrumentation.client_interceptor(tracers))
        with tracers.get_tracer("test").start_as_current_span("caller"):
            assert await in_thread(GrpcioStub(channel).unary, b"x") == b"x"
        await until(lambda: len(finished()) == 6)
    [root] = (span for span in finished() if span.name == "caller")
    [end] = (span for span in finished() if span.kind is SpanKind.SERVER and span.name == "/test.Echo/Unary")
    ours = [f"{kind}.test.Echo.Unary" for kind in ("Attempt", "Sent", "Recv")]
    assert parents(finished(), end) == ["/test.Echo/Unary", *ours, "/test.Echo/Unary", "caller"]
    assert {span.context.trace_id for span in finished()} == {root.context.trace_id}


def read(reader):
    """Return the metrics as ``{name: (unit, {attributes: count})}``, and for sizes their sum as well."""
    [resource] = reader.get_metrics_data().resource_metrics
    [scope] = resource.scope_metrics
    return {
        metric.name: (metric.unit, dict(_point(point, metric.unit) for point in metric.data.data_points))
        for metric in scope.metrics
    }


def _point(point, unit):
    # Each side has a server of its own; the plugin has the target as it was written, ours is as gRFC A66 wants it.
    attributes = dict(point.attributes) | ({"grpc.target": "there"} if "grpc.target" in point.attributes else {})
    if not hasattr(point, "count"):
        return frozenset(attributes.items()), point.value
    return frozenset(attributes.items()), (point.count, point.sum if unit == "By" else "some time")


async def test_call_metrics_equal_those_of_grpcios_opentelemetry_plugin():
    observability = pytest.importorskip("grpc_observability", reason="no plugin here: install grpcio-observability")
    theirs, ours = InMemoryMetricReader(), InMemoryMetricReader()
    plugin = observability.OpenTelemetryPlugin(
        meter_provider=MeterProvider([theirs]), generic_method_attribute_filter=lambda method: True
    )
    await in_thread(plugin.register_global)
    try:
        with Measurements(MeterProvider([ours])):
            async with our_server() as (_, stub):
                assert await in_thread(stub.unary, b"x" * 2_000) == b"x" * 2_000
            async with our_client() as (_, stub):
                assert await stub.unary(b"x" * 2_000) == b"x" * 2_000
    finally:
        await in_thread(plugin.deregister_global)  # which waits for what the core has not handed over yet
    theirs, ours = read(theirs), read(ours)
    assert len(theirs) == 8
    assert {name: ours[name] for name in theirs} == theirs
    assert ours.keys() - theirs.keys() == {"grpc.client.call.duration"}
