"""Overhead of observers, measured in function calls."""

from pathlib import Path

import pytest

import orbit_net
from orbit_net.observe import CallEnded, observe
from orbit_net.telemetry import Metrics
from support.function_calls import recorded_calls
from support.memory import in_memory

pytestmark = [pytest.mark.anyio, pytest.mark.cpython, pytest.mark.slow, pytest.mark.usefixtures("exact_counts")]

ROUNDS = 40
MODULES = {"call_stats.py", "meter.py"}
PACKAGE = str(Path(orbit_net.__file__).parent)


async def called(stub):
    """Return the functions of ours that unary calls call, on both sides, by file."""
    for _ in range(ROUNDS):
        await stub.unary(b"x")
    with recorded_calls() as codes:
        for _ in range(ROUNDS):
            await stub.unary(b"x")
    return [code.co_filename for code in codes if PACKAGE in code.co_filename]


def of_observers(files):
    """Return those of the seam."""
    return [file for file in files if Path(file).parent.name == "observe" or Path(file).name in MODULES]


async def test_unobserved_call_runs_no_observer_code():
    async with in_memory() as (_, _, stub):
        before = await called(stub)
        with observe(lambda event: None):
            assert of_observers(await called(stub))
        after = await called(stub)
    assert of_observers(before) == of_observers(after) == []
    assert abs(len(after) - len(before)) < ROUNDS  # trio varies the order of tasks, and so the wake-ups


async def test_observing_call_ends_adds_fewer_than_25_function_calls_per_rpc():
    async with in_memory() as (_, _, stub):
        plain = len(await called(stub)) / ROUNDS
        with observe(lambda event: None, CallEnded):
            counted = len(await called(stub)) / ROUNDS
    print(plain, counted)
    assert counted - plain < 25


async def test_metrics_add_fewer_than_17_function_calls_per_rpc():
    async with in_memory() as (_, _, stub):
        plain = len(await called(stub)) / ROUNDS
        with Metrics():
            counted = len(await called(stub)) / ROUNDS
    print(plain, counted)
    assert counted - plain < 17


@pytest.mark.once
async def test_unsampled_tracing_adds_fewer_than_17_function_calls_per_rpc():
    pytest.importorskip("opentelemetry.sdk")
    from opentelemetry.context import attach, detach
    from opentelemetry.trace import NonRecordingSpan, SpanContext, set_span_in_context

    from orbit_net.telemetry.opentelemetry import Traces

    async with in_memory() as (_, _, stub):
        plain = len(await called(stub)) / ROUNDS
        token = attach(set_span_in_context(NonRecordingSpan(SpanContext(1, 2, is_remote=False))))
        with Traces():
            traced = len(await called(stub)) / ROUNDS
        detach(token)
    print(plain, traced)
    assert traced - plain < 17
