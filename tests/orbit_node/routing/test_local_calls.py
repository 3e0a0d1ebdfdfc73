"""The shortcuts of a local call change nothing but its cost: each is compared with the plain path."""

from dataclasses import dataclass, fields
from inspect import signature
from pathlib import Path
from random import Random

import anyio
import pytest

import orbit_net
from orbit_net._actors.client.invoker import Invoker
from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net._transports.common.model.message import new_invocation
from orbit_net._transports.streams.call_order import Place, PlacedInvocation, placed_invocation
from orbit_net.actors import Actor, ActorSettings, LinkSettings
from orbit_net.client import BackoffPolicy
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitError
from orbit_net.model import AddressableReference, Failure, Invocation, key_of
from orbit_net.observe import InvocationEnded, InvocationStarted, SaveEnded, observe
from orbit_net.telemetry import Metrics
from orbit_net.testing import virtual_time
from support.cluster import Ledger, cluster
from support.function_calls import recorded_calls

pytestmark = pytest.mark.anyio

PACKAGE = str(Path(orbit_net.__file__).parent)
SETTINGS = LinkSettings(max_message=1_000, backoff=BackoffPolicy(initial=0.01, maximum=0.1))
only_asyncio = pytest.mark.parametrize("anyio_backend", ["asyncio"])  # trio runs ready tasks in a random order

started = []


async def act(number, seconds, ending):
    started.append(number)
    if seconds:
        await anyio.sleep(seconds)
    if ending == "raises":
        raise InvocationFailed("no")
    return "x" * 2_000 if ending == "is too large" else str(number)


class Plain:
    def __init__(self, reference):
        pass

    async def work(self, number, seconds, ending):
        return await act(number, seconds, ending)


@dataclass
class Count:
    value: int = 0


class Durable(Actor[Count]):
    async def work(self, number: int, seconds: float, ending: str) -> str:
        self.state.value += 1
        return await act(number, seconds, ending)


def node_of(actor):
    limits = ActorSettings(max_mailbox=3)
    return cluster("a", actor=actor, settings=SETTINGS, actors=limits, store=MemoryStore(), random=Random(0))


async def history(actor, seed):
    """Return the order in which random calls start, and when and how each ends. Some deliveries are rejected."""
    random, ends = Random(seed), []
    started.clear()
    async with virtual_time(), node_of(actor) as ([node], _):
        began, deliver = anyio.current_time(), node._invoker._here

        def about(*choices):
            """Return one of these times, varied: the order of timers that are due together is undefined."""
            return random.choice(choices) * random.uniform(0.9, 1.1)

        async def reject_later(reply_to):
            await anyio.sleep(about(0.003))
            reply_to.answer(Failure("rejected"))
            await call(-1)  # before the rejected caller runs again

        def deliver_or_reject(invocation, reply_to, is_owner):
            if (luck := random.random()) < 0.1:
                reply_to.answer(Failure("rejected"))
            elif luck < 0.2:
                tasks.start_soon(reject_later, reply_to)
            else:
                deliver(invocation, reply_to, is_owner)

        async def call(number):
            proxy = node.actor(actor, random.randrange(2), timeout=about(0, 0.03, 5, 5, 5, 5))
            ending = random.choice(["raises", "is too large", *["returns"] * 6])
            outcome = "cancelled"
            with anyio.move_on_after(about(0.01, 9, 9, 9, 9)):
                try:
                    outcome = await proxy.work(number, about(0, 0, 0.007, 0.05), ending)
                except OrbitError as error:
                    outcome = repr(error)
            ends.append((number, outcome, round(anyio.current_time() - began, 6)))

        node._invoker._here = deliver_or_reject
        async with anyio.create_task_group() as tasks:
            for number in range(100):
                tasks.start_soon(call, number)
                if random.random() < 0.05:
                    node.actors.deactivate_all()
                if random.random() < 0.7:
                    await anyio.sleep(random.random() * 0.1)
        await anyio.sleep(1)
        assert node._invoker._alone == node._invoker._lines == node._invoker._local_pending == {}
    return started[:], ends


@only_asyncio
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("actor", [Plain, Durable])
async def test_calls_without_a_line_start_and_end_like_calls_with_one(monkeypatch, actor, seed):
    short = await history(actor, seed)
    monkeypatch.setattr(Invoker, "_route_if_alone", lambda *_: None)
    assert short == await history(actor, seed)


def durations(metrics):
    return {
        (instrument.name, labels): (cell.counts, round(cell.total, 6))
        for instrument, readings in metrics.families()
        if instrument.name in ("orbit.invocation.duration", "orbit.state.save.duration")
        for labels, cell in readings
    }


@only_asyncio
@pytest.mark.parametrize("actor", [pytest.param(Plain, marks=pytest.mark.slow), Durable])
async def test_metrics_have_the_same_values_with_and_without_events(actor):
    with Metrics() as counted, Metrics() as second:
        await history(actor, 1)
    events = []
    with Metrics() as from_events, observe(events.append, InvocationStarted, InvocationEnded, SaveEnded):
        await history(actor, 1)
    assert durations(counted) == durations(second) == durations(from_events)
    assert sum(sum(counts) for counts, _ in durations(counted).values()) > 100
    assert sum(isinstance(event, InvocationStarted) and event.side == "client" for event in events) >= 100


async def test_call_in_progress_reaches_neither_closed_metrics_nor_a_new_observer():
    async with cluster("a") as ([node], _), anyio.create_task_group() as tasks:
        Ledger.gates["gate"], events = anyio.Event(), []
        with Metrics() as metrics:
            tasks.start_soon(node.ref(Ledger, "x").invoke, "wait", "gate")
            await anyio.wait_all_tasks_blocked()
        with observe(events.append, InvocationEnded):
            Ledger.gates["gate"].set()
            await anyio.wait_all_tasks_blocked()
    assert (durations(metrics), events) == ({}, [])


def test_quickly_built_invocations_have_the_fields_of_constructed_ones():
    given, place = (AddressableReference("Plain", key_of(1)), "work", "[1]"), Place()
    known = signature(Plain.work)
    pairs = [
        (new_invocation(Invocation, *given, known), Invocation(*given, signature=known)),
        (
            placed_invocation(*given, known, "[]", place),
            PlacedInvocation(*given, signature=known, header="[]", place=place),
        ),
    ]
    for quick, constructed in pairs:
        assert type(quick) is type(constructed)
        assert all(getattr(quick, one.name) == getattr(constructed, one.name) for one in fields(constructed))
    with pytest.raises(ConfigurationError, match="needs a method"):
        new_invocation(Invocation, given[0], "", "[]", None)


@pytest.mark.slow
@pytest.mark.cpython
@pytest.mark.usefixtures("exact_counts")
@pytest.mark.parametrize(("actor", "limit"), [(Plain, 96), (Durable, 217)])  # three frames check for a result's mark
async def test_local_call_enters_few_of_our_frames(actor, limit):
    rounds = 20
    with Metrics():
        async with node_of(actor) as ([node], _):
            proxy = node.actor(actor, 1)
            await proxy.work(0, 0.0, "returns")
            with recorded_calls() as codes:
                for number in range(rounds):
                    await proxy.work(number, 0.0, "returns")
    frames = sum(PACKAGE in code.co_filename for code in codes)
    print(frames / rounds)
    assert frames / rounds < limit
