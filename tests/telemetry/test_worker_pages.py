"""One metrics page for several worker processes."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import anyio
import pytest

from orbit_net.client import Channel
from orbit_net.telemetry.worker_pages import merge_pages
from support import metrics_program
from support.echo import EchoStub, RawCodec
from support.scraping import samples, scrape
from support.timeouts import HANG

ONE = """\
# HELP calls_total Calls that {have} come
# TYPE calls_total counter
calls_total{method="a # HELP b",of="x y"} 3.0
# HELP up Whether it is
# TYPE up gauge
up 1.0
"""
OTHER = """\
# HELP up Whether it is
# TYPE up gauge
up 0.0
# HELP calls_total Calls that {have} come
# TYPE calls_total counter
calls_total{method="b"} 4.0
"""


def test_worker_metric_pages_merge_with_a_pid_label():
    whole = samples(b"".join(merge_pages({"1": ONE, "2": OTHER, "3": ""})).decode())
    assert whole == {
        "calls_total": {
            frozenset({"method": "a # HELP b", "of": "x y", "pid": "1"}.items()): 3,
            frozenset({"method": "b", "pid": "2"}.items()): 4,
        },
        "up": {frozenset({("pid", "1")}): 1, frozenset({("pid", "2")}): 0},
    }


@pytest.fixture
def program(anyio_backend, tmp_path):
    """Start the program; return its target and the address of its page."""
    tests = Path(metrics_program.__file__).parents[1]
    path = os.pathsep.join([str(tests), os.environ.get("PYTHONPATH", "")])
    command = [sys.executable, metrics_program.__file__, anyio_backend, tmp_path / "pages"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": path})
    try:
        yield process.stdout.readline().split()
    finally:
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=HANG)


@pytest.mark.release
@pytest.mark.once
@pytest.mark.anyio
async def test_metrics_page_drops_a_killed_worker_and_shows_its_replacement(program):
    target, page = program
    calls = {}

    async def serve(without=None):
        with anyio.fail_after(HANG):
            while len(calls.keys() - {without}) < 2:
                async with Channel(target, codec=RawCodec()) as channel:
                    served_by = (await EchoStub(channel).unary(b"0", timeout=HANG)).decode()
                calls[served_by] = calls.get(served_by, 0) + 1

    async def counted():
        found = (await scrape(page))["grpc_server_call_started_total"]
        return {dict(labels)["pid"]: value for labels, value in found.items()}

    async def until_counted(expected):
        with anyio.fail_after(HANG):
            while await counted() != expected:
                await anyio.sleep(0.01)

    await serve()
    await until_counted(calls)
    victim = min(calls)
    os.kill(int(victim), signal.SIGKILL)
    await serve(without=victim)
    await until_counted({process: number for process, number in calls.items() if process != victim})
    processes = {dict(labels)["pid"] for labels in (await scrape(page))["python_info"]}
    assert len(processes) == 3
