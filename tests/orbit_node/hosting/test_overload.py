"""Overloaded actors and full nodes."""

import anyio
import pytest

from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net.actors import ActorSettings, LinkSettings
from orbit_net.errors import OrbitError, OrbitTimeout, Overloaded
from orbit_net.testing import virtual_time
from support.cluster import Ledger, cluster, owned_by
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


@pytest.mark.release
@pytest.mark.parametrize("near", [True, False])
@pytest.mark.parametrize("count", [1_500, pytest.param(20_000, marks=pytest.mark.stress)])
async def test_overloaded_actor_has_no_backlog_once_its_callers_time_out(near, count):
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
async def test_overloaded_actor_mostly_runs_calls_that_have_not_timed_out(near):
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
        assert current_pacer().warnings()[0].startswith("overloaded")


@pytest.mark.parametrize("near", [True, False])
async def test_call_to_a_full_mailbox_raises_overloaded_and_does_not_run(near):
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
async def test_queued_call_does_not_start_after_its_callers_deadline(scoped):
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


MANY = 12


async def invoke(caller, keys, expected):
    """Invoke one actor of each key, all at once."""
    totals = {}

    async def add(key):
        totals[key] = await caller.ref("Ledger", key).invoke("add", 1)

    async with anyio.create_task_group() as tasks:
        for key in keys:
            tasks.start_soon(add, key)
    assert totals == dict.fromkeys(keys, expected)


@pytest.mark.slow(all_loops=True)
@pytest.mark.parametrize("where", ["another node", "the full node", "a third node"])
@pytest.mark.parametrize("options", [{"limits": {"n1": 3}}, {"actors": ActorSettings(max_actors=3 * MANY)}], ids=str)
async def test_actors_overflow_from_a_full_node_to_another_without_duplicates(where, options):
    async with cluster("n1", "n2", "c1", **options) as ([full, other, asking], _):
        caller = {"another node": other, "the full node": full, "a third node": asking}[where]
        keys = owned_by(full, count=MANY if "limits" in options else 4 * MANY)
        most = 3 if "limits" in options else 3 * MANY
        for time in (1, 2, 3):
            await invoke(caller, keys, time)
            assert (len(full.actors), len(other.actors)) == (most, len(keys) - most)
        await invoke(asking, keys, 4)  # who has not heard where they are
        assert set(Ledger.log) == {caller.ref("Ledger", key).reference for key in keys}


async def test_call_waits_for_capacity_or_times_out_when_all_nodes_are_full():
    async with cluster("n1", "n2", "c1", limits={"n1": 1, "n2": 1}) as ([one, two, caller], _):
        [first], [second, third, fourth] = owned_by(one), owned_by(two, count=3)
        await invoke(caller, [first, second], 1)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(invoke, caller, [third], 1)
            await anyio.lowlevel.checkpoint()
            one.actors.deactivate_all()
        assert (len(one.actors), len(two.actors)) == (1, 1)
        with pytest.raises(OrbitTimeout):
            await caller.ref("Ledger", fourth, timeout=0.05).invoke("add", 1)


async def test_calls_that_expire_behind_one_stalled_turn_are_not_reported_as_overload(caplog):
    async with virtual_time(), cluster("n1", hang=3_600, settings=LinkSettings()) as ([node], _):
        Ledger.gates["g"], pacer = anyio.Event(), current_pacer()
        shed = pacer.shed
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(node.ref("Ledger", "a").invoke, "wait", "g")
            await until(lambda: Ledger.log)
            await anyio.sleep(10)
            for _ in range(5):
                with pytest.raises(OrbitTimeout):
                    await node.ref("Ledger", "a", timeout=1.0).invoke("add", 1)
            Ledger.gates["g"].set()
        await anyio.sleep(0.1)
        [warning] = pacer.warnings()
        assert "calls expired waiting for their actors so far; check for packet loss" in warning
        assert pacer.shed == shed
        assert "overloaded" not in caplog.text
        await anyio.sleep(10)
        assert pacer.warnings() == []
