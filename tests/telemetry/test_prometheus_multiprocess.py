"""The multiprocess mode of the Prometheus client."""

import os
import subprocess
import sys

import pytest
from prometheus_client import CollectorRegistry, values
from prometheus_client.multiprocess import MultiProcessCollector

from orbit_net.errors import ConfigurationError
from orbit_net.telemetry import Metrics
from orbit_net.telemetry.prometheus import MetricsCollector, MultiprocessExporter
from support.echo import running
from support.settle import until

FORKING = """
import os, sys
from orbit_net import sync
from orbit_net.health import GrpcHealthService, HealthRegistry
from orbit_net.proto.grpc.health.v1 import HealthCheckRequest
from orbit_net.proto.grpc.health.v1.services_sync import HealthStub
from orbit_net.telemetry.prometheus import MultiprocessExporter

def call(times):
    with sync.Server([GrpcHealthService(HealthRegistry())]) as server:
        with sync.Channel(server.listen("127.0.0.1:0")[0]) as channel:
            for _ in range(times):
                HealthStub(channel, timeout=30).check(HealthCheckRequest())

exporter = MultiprocessExporter().open()
call(1)
exporter.flush()
call(2)
if os.fork():
    sys.exit(os.wait()[1])
call(4)
"""


def samples(collector):
    return {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for metric in collector.collect()
        for sample in metric.samples
    }


def shared(folder):
    return samples(MultiProcessCollector(CollectorRegistry(), str(folder)))


def started(folder):
    return sum(value for (name, *_), value in shared(folder).items() if name == "grpc_client_attempt_started_total")


@pytest.mark.anyio
async def test_prometheus_multiprocess_files_hold_the_same_values_as_in_process_metrics(tmp_path, monkeypatch):
    """The thread writes by itself; counters, gauges and histograms match, and gauges are 0 after closing."""
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(tmp_path))
    monkeypatch.setattr(values, "ValueClass", values.MultiProcessValue())
    monkeypatch.setattr("orbit_net.telemetry.multiprocess._INTERVAL", 0.01)
    metrics = Metrics()
    try:
        with MultiprocessExporter(metrics) as exporter:
            async with running() as (_, _, stub):
                await stub.unary(b"x")
                exporter.flush()
                await stub.unary(b"x" * 5_000)
                await until(lambda: started(tmp_path) == 2)
                exporter.flush()
                assert shared(tmp_path) == pytest.approx(samples(MetricsCollector(metrics)))
                exporter.close()
                local = samples(MetricsCollector(metrics))
                assert {value for key, value in shared(tmp_path).items() if key not in local} == {0}
    finally:
        getattr(values.ValueClass, "close_all_files", lambda: None)()


def test_prometheus_multiprocess_exporter_fails_to_open_without_its_directory_variable():
    """Otherwise its counts would go nowhere."""
    with pytest.raises(ConfigurationError, match="PROMETHEUS_MULTIPROC_DIR must be set"):
        MultiprocessExporter().open()


@pytest.mark.release
def test_prometheus_counts_calls_of_a_parent_and_its_forked_child_once_each(tmp_path):
    """Both write at their exit, and the child does not repeat what it inherited."""
    environment = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    subprocess.run([sys.executable, "-c", FORKING], env=environment, check=True, timeout=60)
    assert started(tmp_path) == 7
