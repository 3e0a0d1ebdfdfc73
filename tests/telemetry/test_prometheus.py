"""The metrics as Prometheus gets them."""

import pytest
from prometheus_client import REGISTRY, CollectorRegistry, Counter, generate_latest

from orbit_net.telemetry import Metrics
from orbit_net.telemetry.metrics import INSTRUMENTS
from orbit_net.telemetry.prometheus import MetricsCollector, metrics_server
from support.echo import running
from support.scraping import scrape

pytestmark = pytest.mark.anyio

UNARY = {"grpc_method": "test.Echo/Unary"}


async def test_metrics_server_exports_call_and_python_runtime_metrics():
    async with metrics_server("127.0.0.1:0") as server:
        async with running() as (_, channel, stub):
            for _ in range(3):
                await stub.unary(b"x" * 2_000)
            page = await scrape(server.addresses[0])
            target = f"dns:///{channel.target}"
    ended = UNARY | {"grpc_target": target, "grpc_status": "OK"}
    assert page["grpc_client_attempt_started_total"] == {frozenset((UNARY | {"grpc_target": target}).items()): 3}
    assert page["grpc_client_attempt_duration_seconds_count"] == {frozenset(ended.items()): 3}
    sizes = page["grpc_client_attempt_sent_total_compressed_message_size_bytes_bucket"]
    assert [sizes[frozenset((ended | {"le": le}).items())] for le in ("1024.0", "2048.0", "+Inf")] == [0, 3, 3]
    assert "python_info" in page


@pytest.mark.slow
async def test_metrics_server_exports_a_custom_registry_without_duplicates():
    registry = CollectorRegistry()
    Counter("jobs", "Jobs", registry=registry).inc(7)
    with Metrics() as metrics:
        registry.register(MetricsCollector(metrics))
        with pytest.raises(ValueError, match="Duplicated timeseries"):
            registry.register(MetricsCollector(Metrics()))
        async with running() as (_, _, stub):
            await stub.unary(b"")
            async with metrics_server("127.0.0.1:0", registry=registry) as server:
                page = await scrape(server.addresses[0])
    assert page["jobs_total"] == {frozenset(): 7}
    assert page["grpc_server_call_started_total"] == {frozenset(UNARY.items()): 1}
    assert "python_info" not in page


@pytest.mark.slow
async def test_metrics_page_rendered_in_chunks_equals_the_whole_page():
    with Metrics() as metrics:
        async with running() as (_, _, stub):
            for number in range(60):
                with pytest.raises(Exception, match="Method not found"):
                    await stub._unary_unary(f"/made.Up/M{number}", b"", bytes)
    registry = CollectorRegistry()
    registry.register(MetricsCollector(metrics))
    whole = generate_latest(registry).decode()
    assert whole.count("\ngrpc_client_call_duration_seconds_bucket") == 60 * 42
    server = metrics_server("127.0.0.1:0", metrics=metrics, registry=CollectorRegistry())
    parts = list(server._text())
    assert b"".join(parts).decode() == whole
    assert len(parts) > len(INSTRUMENTS)
    assert max(part.count(b"\n") for part in parts) <= 1_002


async def test_metrics_server_counts_calls_only_while_open():
    before = set(REGISTRY._names_to_collectors)
    metrics = Metrics()
    async with running() as (_, _, stub):
        async with metrics_server("127.0.0.1:0", metrics=metrics):
            assert "open" in repr(metrics)
            await stub.unary(b"")
        await stub.unary(b"")
    registry = CollectorRegistry()
    registry.register(MetricsCollector(metrics))
    assert registry.get_sample_value("grpc_server_call_started_total", UNARY) == 1
    assert set(REGISTRY._names_to_collectors) == before
