"""An actor that is asked for more than it can do: its callers are answered in time or told, and then it is over."""

import anyio
import pytest

from orbit_net.errors import OrbitError, OrbitTimeout, Overloaded
from orbit_net.messaging import ActorSettings, LinkSettings
from orbit_net.testing import virtual_time
from support.cluster import Ledger, cluster
from support.settle import until

pytestmark = pytest.mark.anyio

PACE = 0.01
"""Seconds that a turn takes."""


class Slow:
    """Takes its time; ``turns`` counts."""

    log, gates, turns = {}, {}, 0

    def __init__(self, reference):
        self.reference = reference

    async def work(self):
        Slow.turns += 1
        await anyio.sleep(PACE)


class Storm:
    """Invocations of one actor, many of them and at once; ``answered`` and ``errors`` are what came of them."""

    def __init__(self, ref):
        self.ref = ref
        self.answered = 0
        self.errors = []

    async def ask(self):
        try:
            await self.ref.invoke("work")
        except OrbitError as error:
            self.errors.append(error)
        else:
            self.answered += 1


@pytest.mark.slow
@pytest.mark.parametrize("near", [True, False])
@pytest.mark.parametrize("count", [1_500, pytest.param(20_000, marks=pytest.mark.stress)])
async def test_a_storm_is_over_with_its_callers(near, count):
    """When the last of them has an answer or has given up, the next one has its turn at once."""
    Slow.turns = 0
    async with virtual_time(), cluster("n1", "c1", actor=Slow, hang=3_600, settings=LinkSettings()) as (nodes, _):
        node = nodes[0 if near else 1]
        storm = Storm(node.ref("Slow", "a", timeout=5.0))
        async with anyio.create_task_group() as tasks:
            for _ in range(count):
                tasks.start_soon(storm.ask)
        assert storm.answered + len(storm.errors) == count
        assert all(isinstance(error, OrbitTimeout) for error in storm.errors)
        before = Slow.turns
        await node.ref("Slow", "a").invoke("work")
        assert (Slow.turns - before) * PACE < 2.0


@pytest.mark.slow
@pytest.mark.parametrize("near", [True, False])
async def test_who_is_served_is_served_in_time(near):
    """Asked for five times what it can do, it has most of its turns for callers who are still there at the end."""
    Slow.turns = 0
    async with virtual_time(), cluster("n1", "c1", actor=Slow, hang=3_600, settings=LinkSettings()) as (nodes, _):
        storm = Storm(nodes[0 if near else 1].ref("Slow", "a", timeout=1.0))
        async with anyio.create_task_group() as tasks:
            for _ in range(300):
                for _ in range(5):
                    tasks.start_soon(storm.ask)
                await anyio.sleep(PACE)
        assert storm.errors
        assert storm.answered > 0.5 * Slow.turns


@pytest.mark.parametrize("near", [True, False])
async def test_a_full_mailbox_says_so(near):
    """Its callers try again while they have time; then the error tells that nothing was carried out, and why."""
    full = ActorSettings(max_mailbox=2)
    async with virtual_time(), cluster("n1", "c1", actors=full, hang=3_600, settings=LinkSettings()) as (nodes, _):
        Ledger.gates["g"] = anyio.Event()
        node = nodes[0 if near else 1]
        ref = node.ref("Ledger", "a")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ref.invoke, "wait", "g")
            await until(lambda: Ledger.log)
            for _ in range(2):
                tasks.start_soon(ref.invoke, "add", 1)
            [activation] = nodes[0].actors._activations.values()
            await until(lambda: activation.size == 2)
            with pytest.raises(Overloaded, match="mailbox of Ledger/a is full"):
                await node.ref("Ledger", "a", timeout=1.0).invoke("add", 1, "never")
            Ledger.gates["g"].set()
        assert await ref.invoke("add", 1) == 3


@pytest.mark.parametrize("scoped", [True, False])
async def test_a_turn_whose_caller_is_late_does_not_begin(scoped):
    """The time travels with the invocation, that of the scopes around its caller too."""
    async with virtual_time(), cluster("n1", "c1", hang=3_600, settings=LinkSettings()) as ([node, caller], _):
        Ledger.gates["g"] = anyio.Event()
        ref = caller.ref("Ledger", "a")
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(ref.invoke, "wait", "g")
            await until(lambda: Ledger.log)
            if scoped:
                with anyio.move_on_after(0.05):
                    await ref.invoke("add", 1, "late")
            else:
                with pytest.raises(OrbitTimeout):
                    await caller.ref("Ledger", "a", timeout=0.05).invoke("add", 1, "late")
            [activation] = node.actors._activations.values()
            assert activation.size == 1
            await anyio.sleep(0.01)  # for the whole milliseconds that are told
            Ledger.gates["g"].set()
        assert await ref.invoke("add", 1, "next") == 1
        assert Ledger.log[ref.reference] == ["begun", "next"]
