"""Tracing through the entry point of opentelemetry-instrument and through a node's key."""

from contextlib import contextmanager

import pytest
from grpclib.exceptions import GRPCError
from opentelemetry import context, propagate, trace
from opentelemetry.propagators.composite import CompositePropagator
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from orbit_net import grpcio
from orbit_net._base.observe.topics import observed
from orbit_net.client import Channel
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.node import NodeConfig, OrbitNode
from orbit_net.server import Server
from orbit_net.status import Status
from orbit_net.telemetry._instrumentor import Instrumentor
from orbit_net.telemetry.opentelemetry import Measurements, Traces
from orbit_net.testing import ChannelFor
from support.echo import Echo, EchoStub, RawCodec, running
from support.spans import named

pytestmark = pytest.mark.anyio

ONCE = [f"{kind}.test.Echo.Unary" for kind in ("Attempt", "Recv", "Sent")]


@pytest.fixture
def exporter(monkeypatch):
    provider, exporter = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", provider)  # the public function works only once
    yield exporter
    assert observed.calls is None


@contextmanager
def instrumented():
    instrumentor = Instrumentor()
    instrumentor.instrument(skip_dep_check=True)
    try:
        yield
    finally:
        instrumentor.uninstrument()


def names(exporter):
    return sorted(span.name for span in exporter.get_finished_spans() if "Echo" in span.name)


async def spans_of_a_call(exporter):
    exporter.clear()
    async with running() as (_, _, stub):
        await stub.unary(b"x")
    return names(exporter)


def node():
    settings = {"name": "a", "listen": "127.0.0.1:0", "data": ":memory:"}
    return OrbitNode(NodeConfig.load(environment={}, node=settings, telemetry={"traces": True}))


async def test_call_is_traced_once_with_a_node_an_instrumentor_and_explicit_traces(exporter):
    async with node():
        with instrumented():
            assert await spans_of_a_call(exporter) == ONCE
            with Traces():
                assert await spans_of_a_call(exporter) == ONCE
        assert await spans_of_a_call(exporter) == ONCE
    assert await spans_of_a_call(exporter) == []


async def test_node_with_traces_needs_a_provider(monkeypatch):
    monkeypatch.setattr(trace, "_TRACER_PROVIDER", None)
    monkeypatch.delenv("OTEL_TRACES_EXPORTER", raising=False)
    with pytest.raises(ConfigurationError, match=r"telemetry\.traces"):
        node()


class Failing(Echo):
    async def unary(self, request):
        if request == b"bug":
            raise KeyError("x" * 100_000)
        raise GRPCError(Status[request.decode()], "no")


async def failed_spans(exporter, request, services=(Failing,)):
    """Return the server's and the client's span of a failed call."""
    exporter.clear()
    async with ChannelFor([service() for service in services], RawCodec()) as channel:
        with pytest.raises(RpcError):
            await EchoStub(channel).unary(request)
    spans = {span.kind.name: span for span in exporter.get_finished_spans()}
    return spans["SERVER"], spans["CLIENT"]


async def test_spans_have_the_rpc_attributes_and_the_address_of_the_server(exporter):
    with instrumented():
        async with Server([Echo()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with Channel(target, codec=RawCodec()) as channel:
                await EchoStub(channel).unary(b"x")
    expected = {"rpc.system": "grpc", "rpc.service": "test.Echo", "rpc.method": "Unary", "rpc.grpc.status_code": 0}
    expected |= {"server.address": "127.0.0.1", "server.port": int(target.rpartition(":")[2])}
    assert [named(exporter.get_finished_spans(), name).attributes for name in ONCE[1:]] == [expected] * 2


async def test_only_faults_of_the_server_are_errors_of_its_span_unless_traces_are_explicit(exporter):
    errors = set()
    with instrumented():
        for status in set(Status) - {Status.OK}:
            server, client = await failed_spans(exporter, status.name.encode())
            assert not client.status.is_ok
            assert server.attributes["rpc.grpc.status_code"] == status.value
            if not server.status.is_ok:
                errors.add(status.name)
        with Traces():
            server, _ = await failed_spans(exporter, b"NOT_FOUND")
    assert errors == {"UNKNOWN", "DEADLINE_EXCEEDED", "UNIMPLEMENTED", "INTERNAL", "UNAVAILABLE", "DATA_LOSS"}
    assert not server.status.is_ok


async def test_exception_of_a_handler_is_a_short_event_of_the_servers_span(exporter):
    with instrumented():
        server, _ = await failed_spans(exporter, b"bug")
    [event] = [event.attributes for event in server.events if event.name == "exception"]
    assert event["exception.type"] == "KeyError"
    assert "in unary" in event["exception.stacktrace"]
    assert sum(map(len, event.values())) < 40_000


async def test_unknown_path_is_no_name_of_a_servers_span(exporter):
    with instrumented():
        server, _ = await failed_spans(exporter, b"x", services=())
    assert (server.name, server.attributes["rpc.method"]) == ("Recv._OTHER", "_OTHER")
    assert "rpc.service" not in server.attributes


async def test_routed_call_that_succeeds_has_the_name_of_its_method(exporter):
    handlers = Echo().__mapping__()
    with instrumented():
        async with Server([], codec=RawCodec(), router=lambda call: handlers[call.method]) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with Channel(target, codec=RawCodec()) as channel:
                await EchoStub(channel).unary(b"x")
    assert names(exporter) == ONCE


async def test_given_provider_is_used_until_any_instance_uninstruments(exporter):
    provider, own = TracerProvider(), InMemorySpanExporter()
    provider.add_span_processor(SimpleSpanProcessor(own))
    async with node():
        Instrumentor().instrument(tracer_provider=provider)
        assert (await spans_of_a_call(exporter), names(own)) == ([], ONCE)
        Instrumentor().uninstrument()
        assert await spans_of_a_call(exporter) == ONCE
    assert await spans_of_a_call(exporter) == []


async def test_later_propagator_and_suppression_are_honoured(exporter, monkeypatch):
    with instrumented():
        monkeypatch.setattr(propagate, "_HTTP_TEXT_FORMAT", CompositePropagator([]))
        await spans_of_a_call(exporter)
        assert named(exporter.get_finished_spans(), ONCE[1]).parent is None
        token = context.attach(context.set_value("suppress_instrumentation", True))
        assert await spans_of_a_call(exporter) == [ONCE[1]]
        context.detach(token)


async def test_only_channels_and_servers_of_the_adapter_are_left_to_grpcios_instrumentation(exporter):
    async def echo(request, _):
        return request

    server, servicers = grpcio.aio.server(), grpcio.aio.Servicers()
    for each in (server, servicers):
        each.add_registered_method_handlers("test.Echo", {"Unary": grpcio.unary_unary_rpc_method_handler(echo)})
    with instrumented():
        port = server.add_insecure_port("127.0.0.1:0")
        await server.start()
        async with grpcio.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
            await channel.unary_unary("/test.Echo/Unary")(b"x")
            await channel.unary_unary("/test.Echo/Routed")(b"x").code()
        await server.stop(None)
        assert names(exporter) == []
        async with ChannelFor([servicers], RawCodec()) as channel:
            await EchoStub(channel).unary(b"x")
        assert names(exporter) == ONCE


OPT_IN = "OTEL_SEMCONV_STABILITY_OPT_IN"
EXPERIMENTAL = {"rpc.system": "grpc", "rpc.service": "test.Echo", "rpc.method": "Unary", "rpc.grpc.status_code": 5}
STABLE = {"rpc.system.name": "grpc", "rpc.method": "test.Echo/Unary", "rpc.status_code": "NOT_FOUND"}


def rpc_attributes(span):
    return {name: value for name, value in span.attributes.items() if name.startswith("rpc.")}


@pytest.mark.parametrize(
    ("listed", "expected", "name"),
    [
        ("http,rpcx", EXPERIMENTAL, "Recv.test.Echo.Unary"),
        ("http, rpc", STABLE, "test.Echo/Unary"),
        ("rpc,rpc/dup", EXPERIMENTAL | STABLE, "test.Echo/Unary"),
    ],
)
async def test_opt_in_variable_selects_the_attributes_and_the_name(exporter, monkeypatch, listed, expected, name):
    monkeypatch.setenv(OPT_IN, listed)
    with instrumented():
        server, client = await failed_spans(exporter, b"NOT_FOUND")
    assert rpc_attributes(server) == rpc_attributes(client) == expected
    assert (server.name, client.name) == (name, name.replace("Recv", "Sent"))
    assert "error.type" not in server.attributes
    assert client.attributes.get("error.type") == expected.get("rpc.status_code")


async def test_explicit_traces_get_the_stable_attributes_and_keep_their_names(exporter, monkeypatch):
    monkeypatch.setenv(OPT_IN, "rpc")
    with Traces():
        server, client = await failed_spans(exporter, b"NOT_FOUND")
    assert names(exporter) == ONCE
    assert rpc_attributes(server) == rpc_attributes(client) == STABLE
    assert server.attributes["error.type"] == "NOT_FOUND"


async def test_stable_span_of_an_unknown_method_has_its_path_only_as_the_original(exporter, monkeypatch):
    monkeypatch.setenv(OPT_IN, "rpc")
    with instrumented():
        server, _ = await failed_spans(exporter, b"x", services=())
    unknown = {"rpc.method": "_OTHER", "rpc.method_original": "test.Echo/Unary", "rpc.status_code": "UNIMPLEMENTED"}
    assert (server.name, rpc_attributes(server)) == ("grpc", STABLE | unknown)
    assert server.attributes["error.type"] == "UNIMPLEMENTED"


@pytest.mark.parametrize("listed", ["", "rpc"])
async def test_measurements_add_the_stable_durations_only_after_the_opt_in(monkeypatch, listed):
    monkeypatch.setenv(OPT_IN, listed)
    reader = InMemoryMetricReader()
    with Measurements(MeterProvider([reader])):
        async with Server([Failing()], codec=RawCodec()) as server:
            [target] = await server.listen("127.0.0.1:0")
            async with Channel(target, codec=RawCodec()) as channel:
                with pytest.raises(RpcError):
                    await EchoStub(channel).unary(b"NOT_FOUND")
    [scope] = reader.get_metrics_data().resource_metrics[0].scope_metrics
    points = {metric.name: [one.attributes for one in metric.data.data_points] for metric in scope.metrics}
    address = {"server.address": "127.0.0.1", "server.port": int(target.rpartition(":")[2])}
    expected = {
        "rpc.client.call.duration": [STABLE | address | {"error.type": "NOT_FOUND"}],
        "rpc.server.call.duration": [STABLE],
    }
    assert {name: found for name, found in points.items() if name.startswith("rpc.")} == (expected if listed else {})
    assert "grpc.server.call.duration" in points


async def test_each_target_has_a_server_address_in_the_stable_durations(monkeypatch):
    monkeypatch.setenv(OPT_IN, "rpc")
    reader = InMemoryMetricReader()
    with Measurements(MeterProvider([reader])):
        async with Server([Echo()], codec=RawCodec()) as server:
            [first], [second] = await server.listen("127.0.0.1:0"), await server.listen("127.0.0.1:0")
            balanced = f"static:{first},{second}"
            for target in (balanced, f"http://{first}/"):
                async with Channel(target, codec=RawCodec()) as channel:
                    await EchoStub(channel).unary(b"x")
    [scope] = reader.get_metrics_data().resource_metrics[0].scope_metrics
    [points] = [metric.data.data_points for metric in scope.metrics if metric.name == "rpc.client.call.duration"]
    servers = {point.attributes["server.address"]: point.attributes.get("server.port") for point in points}
    assert servers == {balanced: None, "127.0.0.1": int(first.rpartition(":")[2])}
