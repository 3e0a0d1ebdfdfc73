"""Slow reminders and large backlogs delay no other reminders, and cost bounded memory and reads."""

from collections import Counter
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

import anyio
import pytest

from orbit_net._actors.state.ids import id_of
from orbit_net._actors.state.store import Write
from orbit_net._orbit_node.durable.background.backlog import Budget, Cohort
from orbit_net._orbit_node.durable.background.poller import ReminderPoller
from orbit_net.actors import Actor
from orbit_net.errors import InvocationFailed, StorageError
from support.wallets import ScriptedStore

pytestmark = pytest.mark.anyio

EPOCH = 1_800_000_000


@dataclass
class Lateness:
    seconds: float | None = None


class Report(Actor[Lateness]):
    async def schedule(self, after: float, takes: float) -> None:
        due = self.now() + timedelta(seconds=after)
        self.set_reminder("send", self._send, due.timestamp(), takes, at=due)

    async def _send(self, due: float, takes: float) -> None:
        self.state.seconds = self.now().timestamp() - due
        await anyio.sleep(takes)

    async def lateness(self) -> float | None:
        return self.state.seconds


@pytest.mark.release
async def test_slow_reminders_delay_neither_each_other_nor_a_later_one(actor_cluster):
    cluster = await actor_cluster(Report)
    for key in range(600):
        await cluster.actor(Report, key).schedule(10, 8)
    await cluster.actor(Report, "fast").schedule(11, 0)
    await anyio.sleep(19)
    assert await cluster.actor(Report, "fast").lateness() < 0.1
    assert max([await cluster.actor(Report, key).lateness() for key in range(600)]) < 1


class FakeHost:
    """Runs a poller. An invocation takes ``takes`` seconds, and then removes the actor's entry from the index."""

    def __init__(self, tasks, *, is_local=True):
        self.store, self.durable_types = ScriptedStore(), {"Slow", "Other"}
        self.node = SimpleNamespace(
            is_active=lambda: True, sender=SimpleNamespace(invoke=self._invoke), hosts=lambda _: is_local
        )
        self.start_soon, self.poller = tasks.start_soon, ReminderPoller(self)
        self.takes, self.late, self.calls, self.broken = {}, {}, Counter(), set()
        self.running = self.most_running = self.lag = 0
        self.is_placed = lambda _: True
        self._start, self._timers = anyio.current_time(), {}
        tasks.start_soon(self.poller.run, self.store)

    def clock(self):
        return EPOCH + anyio.current_time() - self._start

    def now(self):
        return int(self.clock() * 1_000)

    def call_later(self, delay, function):
        when = anyio.current_time() + delay
        if when not in self._timers:
            self._timers[when] = {}
            self.start_soon(self._expire, when)
        functions = self._timers[when]
        functions[function] = None
        return lambda: functions.pop(function, None)

    async def _expire(self, when):
        await anyio.sleep_until(when + self.lag)
        for function in list(self._timers.pop(when)):
            function()

    def add(self, actor, due, takes=0):
        self.takes[actor] = takes
        self.store.apply([Write(actor, 0, 0, b"{}", int((EPOCH + due) * 1_000))])

    async def _invoke(self, invocation, **_):
        actor = id_of(invocation.reference)
        self.calls[actor] += 1
        if actor in self.broken:
            raise InvocationFailed("broken")
        self.late[actor] = self.clock() - self.store.records[actor].due / 1_000
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        await anyio.sleep(self.takes[actor])
        self.running -= 1
        self.store.apply([Write(actor, 1, 0, b"{}")])
        return "false"


@pytest.mark.release
@pytest.mark.parametrize(("spread", "is_local", "limit"), [(0, True, 3_700), (5, False, 600), (-3_600, False, 600)])
async def test_large_backlog_is_bounded_is_not_reread_and_delays_no_later_reminder(
    virtual_time, spread, is_local, limit
):
    async with anyio.create_task_group() as tasks:
        host = FakeHost(tasks, is_local=is_local)
        for number in range(20_000):
            host.add(f"Slow/{number:05}", min(spread, 0) + abs(spread) * number / 20_000, takes=1_000)
        host.add("Other/early", 1)
        host.add("Slow/fast", 7)
        await anyio.sleep(8)
        assert max(host.late["Other/early"], host.late["Slow/fast"]) < 0.3
        read = host.store.entries_read
        await anyio.sleep(20)
        assert host.store.entries_read - read < 25_000
        assert limit * 0.7 < host.most_running <= limit
        assert sum(len(one.queue) for one in host.poller._backlogs["Slow"].values()) <= 8 * 256
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["cpu", "directory"])
async def test_reminders_that_wait_for_an_overloaded_node_or_directory_make_way_for_no_more(virtual_time, cause):
    async with anyio.create_task_group() as tasks:
        host = FakeHost(tasks, is_local=False)
        host.lag, host.is_placed = 0.2 * (cause == "cpu"), lambda _: cause != "directory"
        for number in range(700):
            host.add(f"Slow/{number}", -60, takes=5)
        await anyio.sleep(8)
        assert (host.most_running, host.running) == (256, 256)
        host.lag, host.is_placed = 0, lambda _: True
        await anyio.sleep(3)
        assert len(host.late) == 700
        tasks.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("interval", [1, 1e9])
async def test_every_reminder_of_a_backlog_fires_once_despite_failures(virtual_time, interval):
    async with anyio.create_task_group() as tasks:
        host = FakeHost(tasks, is_local=False)
        host.poller.interval = interval
        for number in range(3_000):
            host.add(f"{'Slow' if number % 3 else 'Other'}/{number}", number // 200, takes=15)
        host.broken = {"Slow/1", "Slow/2999"}
        await anyio.sleep(20)
        due = host.store.due

        async def fail(*_, **__):
            raise StorageError("down")

        host.store.due = fail
        await anyio.sleep(20)
        host.store.due, host.broken = due, set()
        host.add("Slow/overdue", -100)
        await anyio.sleep(150)
        assert host.late.keys() == host.takes.keys()
        assert {actor for actor, calls in host.calls.items() if calls > 1} <= {"Slow/1", "Slow/2999"}
        assert (host.poller._front, host.poller._budget._used_by) == (None, {})
        tasks.cancel_scope.cancel()


def fill(budget, cohort, *, is_local):
    """Start slow invocations until the budget admits no more, and return their number."""
    started = 0
    while budget.admits(cohort):
        budget.mark_slow(budget.acquire(cohort), is_local=is_local)
        started += 1
    return started


def test_starting_invocations_of_one_cohort_leave_capacity_for_the_next():
    budget, started = Budget(), Counter()
    for second in range(1, 30):
        while budget.admits(cohort := Cohort(f"Type{second}", second)):
            started[second] += 1
            budget.acquire(cohort)
    assert (started[1], started[2]) == (256, 128)
    assert started.total() <= 512


@pytest.mark.slow
@pytest.mark.parametrize(("is_local", "first", "total"), [(True, 3_687, 6_144), (False, 461, 768)])
def test_slow_invocations_of_one_type_leave_capacity_for_other_types(is_local, first, total):
    budget = Budget()
    started = [fill(budget, Cohort("Slow", second), is_local=is_local) for second in range(1_000)]
    assert started[0] == first
    assert all(started[:60])
    assert budget.admits(Cohort("Other", 1))
    assert sum(started) + sum(fill(budget, Cohort(f"T{n}", 1), is_local=is_local) for n in range(50)) <= total
