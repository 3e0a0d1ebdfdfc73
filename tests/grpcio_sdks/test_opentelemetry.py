"""The OTLP exporter and opentelemetry-instrumentation-grpc."""

import grpc
import pytest
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from opentelemetry.exporter.otlp.proto.grpc.metric_exporter import OTLPMetricExporter
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.instrumentation import grpc as instrumentation
from opentelemetry.proto.collector.metrics.v1 import metrics_service_pb2, metrics_service_pb2_grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import PeriodicExportingMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode, set_tracer_provider

KNOWN, UNKNOWN = health_pb2.HealthCheckRequest(), health_pb2.HealthCheckRequest(service="other")


class Collector:
    """Records exports, after it has failed some."""

    def __init__(self, response, failures=0):
        self.response, self.failures, self.received = response, failures, []

    def Export(self, request, context):  # noqa: N802
        if self.failures:
            self.failures -= 1
            context.abort(grpc.StatusCode.UNAVAILABLE, "busy")
        self.received.append((request, dict(context.invocation_metadata())))
        return self.response


@pytest.mark.parametrize(("compression", "failures"), [(None, 0), (grpc.Compression.Gzip, 1)])
def test_otlp_exporter_sends_spans_through_the_grpcio_shim(serve, compression, failures):
    collector = Collector(trace_service_pb2.ExportTraceServiceResponse(), failures)
    address = serve(lambda server: trace_service_pb2_grpc.add_TraceServiceServicer_to_server(collector, server))
    provider = TracerProvider()
    exporter = OTLPSpanExporter(address, insecure=True, headers={"tenant": "a"}, compression=compression, timeout=30)
    provider.add_span_processor(BatchSpanProcessor(exporter))
    provider.get_tracer("test").start_span("work").end()
    provider.shutdown()
    [(request, metadata)] = collector.received
    assert request.resource_spans[0].scope_spans[0].spans[0].name == "work"
    assert metadata["tenant"] == "a"
    assert metadata["user-agent"].startswith("OTel-OTLP-Exporter-Python/")


def test_otlp_exporter_sends_metrics_through_the_grpcio_shim(serve):
    collector = Collector(metrics_service_pb2.ExportMetricsServiceResponse())
    address = serve(lambda server: metrics_service_pb2_grpc.add_MetricsServiceServicer_to_server(collector, server))
    provider = MeterProvider([PeriodicExportingMetricReader(OTLPMetricExporter(address, insecure=True))])
    provider.get_meter("test").create_counter("orders").add(3)
    provider.shutdown()
    [(request, _)] = collector.received
    assert request.resource_metrics[0].scope_metrics[0].metrics[0].sum.data_points[0].as_int == 3


@pytest.fixture(scope="module")
def exporter():
    """The exporter of the global provider, which is the only one that the blocking client's instrumentor uses."""
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    set_tracer_provider(provider)
    return exporter


@pytest.fixture
def instrument(exporter):
    """Apply instrumentors, and return the exporter of their spans."""
    exporter.clear()
    applied = []

    def apply(*instrumentors):
        for each in instrumentors:
            each.instrument()
            applied.append(each)
        return exporter

    yield apply
    for each in applied:
        each.uninstrument()


def check_spans(exporter):
    """One call has succeeded and one has failed; each server span is a child of its client span."""
    spans = sorted(exporter.get_finished_spans(), key=lambda span: span.start_time)
    assert [span.kind for span in spans] == [SpanKind.CLIENT, SpanKind.SERVER] * 2
    assert {span.name for span in spans} == {"/grpc.health.v1.Health/Check"}
    assert [span.parent.span_id for span in spans[1::2]] == [span.context.span_id for span in spans[::2]]
    assert [span.status.status_code for span in spans[::2]] == [StatusCode.UNSET, StatusCode.ERROR]
    assert [span.attributes["rpc.grpc.status_code"] for span in spans[1::2]] == [0, 5]
    assert spans[1].attributes["net.peer.ip"] == "127.0.0.1"


def test_blocking_calls_are_traced(instrument, serve):
    exporter = instrument(instrumentation.GrpcInstrumentorClient(), instrumentation.GrpcInstrumentorServer())
    address = serve(lambda server: health_pb2_grpc.add_HealthServicer_to_server(health.HealthServicer(), server))
    with grpc.insecure_channel(address) as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        stub.Check(KNOWN)
        with pytest.raises(grpc.RpcError):
            stub.Check(UNKNOWN)
    check_spans(exporter)


@pytest.mark.anyio
async def test_async_calls_are_traced(instrument):
    exporter = instrument(instrumentation.GrpcAioInstrumentorClient(), instrumentation.GrpcAioInstrumentorServer())
    server = grpc.aio.server()
    health_pb2_grpc.add_HealthServicer_to_server(health.aio.HealthServicer(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        stub = health_pb2_grpc.HealthStub(channel)
        await stub.Check(KNOWN)
        with pytest.raises(grpc.RpcError):
            await stub.Check(UNKNOWN)
    await server.stop(30)
    check_spans(exporter)
