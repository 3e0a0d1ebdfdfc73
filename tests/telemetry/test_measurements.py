"""gRPC's metrics by the instruments of OpenTelemetry."""

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader

from orbit_net._base.observe.histogram import LATENCIES, SIZES
from orbit_net._base.observe.topics import observed
from orbit_net.errors import RpcError
from orbit_net.telemetry.opentelemetry import Measurements
from support.echo import running

pytestmark = pytest.mark.anyio


def read(reader):
    """Return the metrics by name."""
    [resource] = reader.get_metrics_data().resource_metrics
    [scope] = resource.scope_metrics
    assert scope.scope.name == "orbit_net"
    return {metric.name: metric for metric in scope.metrics}


def counted(metric):
    """Return how many values there were for each set of attributes."""
    return {
        tuple(point.attributes.values()): getattr(point, "count", getattr(point, "value", None))
        for point in metric.data.data_points
    }


async def test_opentelemetry_instruments_record_calls_with_grpc_units_and_buckets():
    reader = InMemoryMetricReader()
    with Measurements(MeterProvider([reader])):
        async with running() as (_, channel, stub):
            for _ in range(2):
                await stub.unary(b"x" * 1_500)
            with pytest.raises(RpcError):
                await stub._unary_unary("/made.Up/Name", b"", bytes)
            target = f"dns:///{channel.target}"
    assert observed.calls is None
    found = read(reader)
    unary, name = ("test.Echo/Unary", target), ("made.Up/Name", target)
    assert counted(found["grpc.client.attempt.started"]) == {unary: 2, name: 1}
    assert counted(found["grpc.server.call.started"]) == {unary[:1]: 2, ("other",): 1}
    for kind in ("attempt.duration", "call.duration", "attempt.sent_total_compressed_message_size"):
        assert counted(found[f"grpc.client.{kind}"]) == {(*unary, "OK"): 2, (*name, "UNIMPLEMENTED"): 1}
    assert counted(found["grpc.server.call.duration"]) == {("test.Echo/Unary", "OK"): 2, ("other", "UNIMPLEMENTED"): 1}
    received = found["grpc.server.call.rcvd_total_compressed_message_size"]
    [point] = [point for point in received.data.data_points if point.attributes["grpc.status"] == "OK"]
    assert (received.unit, point.sum, point.explicit_bounds) == ("By", 3_000, SIZES)
    assert found["grpc.client.call.duration"].data.data_points[0].explicit_bounds == LATENCIES
