"""Actors that compute: bursts, sustained overload, and methods that block the event loop. All in virtual time."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from itertools import count
from random import Random

import anyio
import pytest

from orbit_net._orbit_node.stores.memory import MemoryStore
from orbit_net._rpc.overload.pacer import current_pacer
from orbit_net.actors import Actor, ActorSettings, reentrant, stored_as, transactional
from orbit_net.errors import ConnectionLost, OrbitError, OrbitTimeout, Overloaded
from orbit_net.model import NodeStatus
from orbit_net.status import Status
from support.leased_cluster import leased
from support.load import burst, compute, offer
from support.seeding import FIXED_SEED

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.usefixtures("repeatable")]

COST = 0.05
runs = []


def spend(seconds=COST):
    runs.append(anyio.current_time())
    compute(seconds)


@dataclass
class Count:
    calls: int = 0


@stored_as("Book")
class Worker(Actor[Count]):
    async def calls(self) -> int:
        return self.state.calls

    async def write(self, seconds: float = COST) -> None:
        spend(seconds)
        self.state.calls += 1

    async def read(self) -> None:
        spend()

    @reentrant
    async def peek(self) -> None:
        spend()

    async def after_await(self) -> None:
        await anyio.sleep(0.1)
        await self.write()

    async def after_native_timeout(self) -> None:
        async with asyncio.timeout(0.5):
            with anyio.fail_after(0.4):
                await anyio.sleep(0.1)
        await self.write()

    async def nested(self) -> None:
        await self.actor(Worker, f"{self.key}+").write()

    @transactional
    async def transfer(self) -> None:
        await self.nested()
        self.state.calls += 1

    async def wait(self, number: int) -> None:
        runs.append(number)
        await anyio.sleep(COST)

    async def ask_hot(self) -> None:
        await self.actor(Worker, "hot").wait(0)

    async def job(self, seconds: float) -> None:
        runs.append(await self.actor(Worker, "hot").calls())
        await anyio.sleep(seconds)

    async def order(self, supplier: str, seconds: float) -> None:
        await self.actor(Worker, supplier).sleep(seconds)

    async def sleep(self, seconds: float) -> None:
        await anyio.sleep(seconds)

    async def remind(self, seconds: float = COST) -> None:
        self.set_reminder("work", self.write, seconds, after=1)

    async def tick(self) -> None:
        self.set_timer("work", self.write, after=1)


class Plain:
    def __init__(self, reference):
        pass

    async def write(self, seconds=COST):
        spend(seconds)


class Hooked(Plain):
    async def on_activate(self):
        spend()

    async def on_deactivate(self):
        spend()


@asynccontextmanager
async def running(actor=Worker, hosts=("n1",), **options):
    """Yield a client, and nodes whose lease is 3 s."""
    runs.clear()
    async with leased(actor, {**dict.fromkeys(hosts, 3), "c1": 6_000}, store=MemoryStore(), **options) as members:
        for node in members.nodes.values():
            node._parts.durable().clock = lambda: 1_800_000_000 + anyio.current_time()
        yield members.nodes["c1"], *(members.nodes[name] for name in hosts)


@pytest.mark.parametrize("method", ["write", "read", "peek", "after_await", "nested", "transfer", "remind", "tick"])
async def test_burst_of_short_methods_succeeds_and_costs_no_lease(method, caplog):
    async with running() as (client, _):
        first, second = count(), count()
        await burst(lambda: client.actor(Worker, next(first)).calls(), 100)
        assert await burst(lambda: getattr(client.actor(Worker, next(second)), method)(), 100) == {Status.OK: 100}
        await anyio.sleep(8)
        assert len(runs) == 100
        assert "lost its lease" not in caplog.text


@pytest.mark.parametrize(("method", "actors"), [("read", 1), ("read", 100), ("peek", 100), ("after_await", 100)])
async def test_burst_costs_no_lease_with_load_control_off(method, actors, caplog, monkeypatch):
    monkeypatch.setenv("ORBIT_NET_LOAD_CONTROL", "off")
    async with running() as (client, _):
        keys = count()
        await burst(lambda: client.actor(Worker, next(keys) % actors).calls(), actors)
        outcomes = await burst(lambda: getattr(client.actor(Worker, next(keys) % actors), method)(), 100)
        assert outcomes == {Status.OK: 100}
        assert "lost its lease" not in caplog.text


@pytest.mark.parametrize(("method", "actors"), [("read", 1), ("read", 100), ("ask_hot", 100)])
async def test_overloaded_node_sheds_nothing_with_load_control_off(method, actors, monkeypatch):
    monkeypatch.setenv("ORBIT_NET_LOAD_CONTROL", "off")
    async with running() as (client, _):
        keys = count()

        def call():
            return getattr(client.actor(Worker, next(keys) % actors, timeout=1), method)()

        assert set(await offer(call, 3 / COST, 4)) == {Status.OK, OrbitTimeout}


async def test_burst_of_activations_and_deactivations_costs_no_lease(caplog):
    async with running(Hooked, actors=ActorSettings(max_turn=1)) as (client, host):
        keys = count()
        assert await burst(lambda: client.ref("Book", next(keys)).invoke("write"), 100) == {Status.OK: 100}
        await host.actors.drain()
        assert len(runs) == 300
        assert "lost its lease" not in caplog.text


async def test_full_mailbox_of_methods_that_never_await_costs_no_lease():
    async with running(Plain) as (client, _):
        assert await burst(lambda: client.ref("Book", 1).invoke("write"), 100) == {Status.OK: 100}


@pytest.mark.parametrize("anyio_backend", ["asyncio"])
async def test_holding_back_a_finished_await_triggers_neither_its_timeout_nor_max_turn():
    async with running(actors=ActorSettings(max_turn=0.5)) as (client, _):
        keys = count()
        assert await burst(lambda: client.actor(Worker, next(keys)).after_native_timeout(), 20) == {Status.OK: 20}


async def test_method_whose_receive_has_timed_out_takes_no_item_while_it_is_held_back():
    send, receive = anyio.create_memory_object_stream(100)
    taken = []

    class Consumer(Plain):
        async def consume(self):
            with anyio.move_on_after(0.5):
                taken.append(await receive.receive())
            spend()

    async def produce():
        await anyio.sleep(0.8)
        for item in range(30):
            send.send_nowait(item)

    with send, receive:
        async with running(Consumer) as (_, host), anyio.create_task_group() as tasks:
            keys = count()
            tasks.start_soon(produce)
            assert await burst(lambda: host.ref("Book", next(keys)).invoke("consume"), 40) == {Status.OK: 40}
        assert len(taken) + receive.statistics().current_buffer_used == 30


@pytest.mark.parametrize("method", ["write", "peek"])
@pytest.mark.parametrize("actors", [1, 40])
async def test_no_turn_starts_after_its_deadline(method, actors):
    async with running() as (_, host):
        keys, deadline = count(), anyio.current_time() + 0.5
        await burst(lambda: getattr(host.actor(Worker, next(keys) % actors, timeout=0.5), method)(), 40)
        await anyio.sleep(3)
        assert max(runs) < deadline
        assert current_pacer().shed == 40 - len(runs)


@pytest.mark.release
@pytest.mark.parametrize(
    ("method", "actors"),
    [("write", 1), ("write", 10), ("write", 100), ("read", 100), ("peek", 100), ("nested", 100), ("transfer", 100)],
)
async def test_overloaded_node_keeps_its_goodput_and_sheds_without_retries(method, actors, anyio_backend_name, request):
    if (anyio_backend_name, method) == ("trio", "peek"):
        request.applymarker(pytest.mark.xfail(reason="a known limit: a node on trio may shed too late"))
    async with running() as (client, _):
        random = Random(FIXED_SEED)

        def call():
            return getattr(client.actor(Worker, random.randrange(actors), timeout=1), method)()

        outcomes = await offer(call, 3 / COST, 10, warm_up=4)
        assert outcomes[Status.OK] > 0.65 * 6 / COST
        assert outcomes[Overloaded] > outcomes[OrbitTimeout]
        assert current_pacer().shed < 10 * 3 / COST


@pytest.mark.release
async def test_methods_that_compute_after_an_await_keep_their_goodput_once_the_first_backlog_is_done(
    anyio_backend_name,
):
    async with running() as (client, _):
        keys = count()

        def call():
            return client.actor(Worker, next(keys) % 100, timeout=1).after_await()

        outcomes = await offer(call, 3 / COST, 20, warm_up=8)
        # trio runs ready tasks in a random order, with which the goodput is 61 to 77 %, depending on the seed.
        share = 0.7 if anyio_backend_name == "asyncio" else 0.55
        assert outcomes[Status.OK] > share * 12 / COST


@pytest.mark.release
@pytest.mark.parametrize("load", [1.3, 4])
async def test_hot_actor_keeps_its_order_and_runs_no_call_that_it_sheds(load):
    async with running() as (client, _):
        numbers, shed = count(), set()

        async def call():
            try:
                await client.actor(Worker, 1, timeout=1).wait(number := next(numbers))
            except Overloaded:
                shed.add(number)
                raise

        await call()
        outcomes = await offer(call, load / COST, 15, warm_up=5)
        assert outcomes[Status.OK] > 0.8 * 10 / COST
        assert runs == sorted(runs)
        assert shed
        assert shed.isdisjoint(runs)


@pytest.mark.release
async def test_callers_of_a_hot_actor_keep_their_goodput_and_are_not_limited_afterwards():
    async with running() as (client, _):
        keys = count()

        def call():
            return client.actor(Worker, next(keys) % 100, timeout=1).ask_hot()

        assert (await offer(call, 2 / COST, 15, warm_up=7))[Status.OK] > 0.8 * 8 / COST
        await anyio.sleep(2)
        assert await burst(call, 18) == {Status.OK: 18}


@pytest.mark.release
@pytest.mark.parametrize("slow_every", [1, 8])
async def test_calls_that_are_late_without_any_queue_shed_no_others(slow_every):
    async with running() as (client, _):
        for key in range(100):
            with suppress(OrbitTimeout):
                await client.actor(Worker, key, timeout=0.1).job(0.02 if key % slow_every else 1)
        assert len(runs) == 100


@pytest.mark.release
@pytest.mark.parametrize("slow", ["await", "actor of each order", "shared actor"])
async def test_slow_supplier_fails_no_order_for_another(slow):
    async with running() as (client, _), anyio.create_task_group() as tasks:
        keys = count()

        def order(is_slow):
            actor = client.actor(Worker, key := next(keys), timeout=2)
            if slow == "await":
                return actor.job(3 if is_slow else 0.3)
            if not is_slow:
                return actor.order(f"for {key}", 0.3)
            return actor.order("slow", 0.25) if slow == "shared actor" else actor.order(f"for {key}", 3)

        tasks.start_soon(offer, lambda: order(is_slow=True), 8, 12)
        assert set(await offer(lambda: order(is_slow=False), 6, 12)) == {Status.OK}


@pytest.mark.release
async def test_outage_behind_nested_calls_refuses_no_call():
    async with running() as (client, _):
        keys = count()

        def order():
            return client.actor(Worker, key := next(keys), timeout=1).order(f"for {key}", 3)

        assert set(await offer(order, 10, 10)) == {OrbitTimeout}


async def test_calls_that_expire_behind_one_slow_turn_shed_no_later_ones():
    async with running() as (client, _), anyio.create_task_group() as tasks:
        tasks.start_soon(client.actor(Worker, 1).sleep, 5)
        outcomes = await offer(lambda: client.actor(Worker, 1, timeout=1).sleep(0.001), 20, 8)
        assert set(outcomes) == {Status.OK, OrbitTimeout}


async def test_batch_client_does_not_starve_the_actor_calls_of_another():
    async with running() as (client, host), anyio.create_task_group() as tasks:
        keys = count()
        await burst(lambda: host.actor(Worker, next(keys) % 101).calls(), 101)
        tasks.start_soon(burst, lambda: client.actor(Worker, next(keys) % 100).read(), 100)
        await anyio.sleep(0.5)
        await host.actor(Worker, 100, timeout=0.5).read()


async def test_backlog_of_reminders_does_not_delay_calls():
    async with running() as (client, _):
        keys = count()
        await burst(lambda: client.actor(Worker, next(keys)).remind(), 100)
        await anyio.sleep(1.5)
        await client.actor(Worker, "other", timeout=1).write()
        assert len(runs) < 50


async def test_eviction_starts_no_turn_that_waits_for_the_pacer():
    async with running(Plain) as (_, host), anyio.create_task_group() as tasks:
        keys = count()
        tasks.start_soon(burst, lambda: host.ref("Book", next(keys)).invoke("write"), 40)
        await anyio.sleep(0.5)
        started = len(runs)
        host.status = NodeStatus.DRAINING
        await host.actors.evict(0)
        assert len(runs) <= started + 2 < 40
        tasks.cancel_scope.cancel()


@pytest.mark.release
async def test_reminder_that_costs_the_lease_is_named_and_backed_off_on_all_nodes(caplog):
    async with running(hosts=("n1", "n2", "n3")) as (client, *_):
        await client.actor(Worker, 1).remind(4)
        await anyio.sleep(45)
        assert 2 <= (early := len(runs)) <= 3
        assert "Book/1.write blocked the event loop" in caplog.text
        assert "anyio.to_thread.run_sync()" in caplog.text
        assert await client.actor(Worker, 1).calls() == 0
        await anyio.sleep(60)
        assert len(runs) > early


async def test_call_that_costs_the_lease_is_retried_only_once():
    async with running(hosts=("n1", "n2", "n3")) as (client, *_):
        with pytest.raises(ConnectionLost):
            await client.actor(Worker, 1, timeout=600).write(4)
        assert len(runs) == 2


@pytest.mark.release
async def test_method_that_costs_the_lease_is_backed_off_for_new_calls_of_its_actor_only():
    async with running(Plain) as (client, _):
        for _ in range(20):
            with suppress(OrbitError):
                await client.ref("Book", 1, timeout=1).invoke("write", 4)
        assert len(runs) == 2
        await client.ref("Book", 2, timeout=1).invoke("write")
