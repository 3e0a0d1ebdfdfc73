"""Reminders and timers, and what observers see of them."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import Decimal

import anyio
import pytest

from orbit_net._actors.classes.records.reminders import Reminder
from orbit_net._actors.state.store import CommitFailed, Write
from orbit_net.actors import Actor, ActorSettings, transactional
from orbit_net.errors import InvocationFailed
from orbit_net.observe import ReminderFired, SaveEnded, observe
from support.wallets import ScriptedStore, Wallet, nodes

pytestmark = pytest.mark.anyio

DAY = 86_400


@dataclass
class Rings:
    seconds: list[int] = field(default_factory=list)


class Alarm(Actor[Rings]):
    """Records the seconds from the setting of each reminder or timer until it fires."""

    async def start(
        self, kind: str, after: float | None, every: float | None = None, broken_for: float = 0, fail: bool = False
    ) -> None:
        getattr(self, f"set_{kind}")("ring", self._ring, self.now(), broken_for, after=after, every=every)
        if fail:
            raise InvocationFailed("no")

    async def _ring(self, since: datetime, broken_for: float) -> None:
        elapsed = (self.now() - since).total_seconds()
        self.state.seconds.append(round(elapsed))
        if elapsed < broken_for:
            raise RuntimeError

    async def stop(self) -> bool:
        self.cancel_timer("ring")
        return self.cancel_reminder("ring")

    async def rings(self) -> list[int]:
        return self.state.seconds

    async def plan(self, amounts: list[Decimal]) -> None:
        for amount in amounts:
            self.set_reminder(str(amount), self._collect, amount, at=self.now() + timedelta(hours=1))

    @transactional
    async def _collect(self, amount: Decimal) -> None:
        await self.actor(Wallet, "ann").deposit(amount)

    async def misuse(self, case: int) -> None:
        [
            lambda: self.set_reminder("a", self._collect, "1", after=1),
            lambda: self.set_reminder("a", lambda: None, after=1),
            lambda: self.set_reminder("a", self.rings),
            lambda: self.set_reminder("a", self.rings, at=self.now().replace(tzinfo=None)),
            lambda: self.set_timer("a", self.rings, every=0),
        ][case]()


async def test_reminder_survives_a_restart_and_fires_once(actor_cluster):
    cluster = await actor_cluster(Alarm)
    await cluster.actor(Alarm).start("reminder", 30 * DAY)
    await cluster.restart(downtime=DAY)
    await anyio.sleep(60 * DAY)
    assert await cluster.actor(Alarm).rings() == [30 * DAY]
    assert not await cluster.actor(Alarm).stop()


async def test_periodic_reminder_skips_missed_periods_until_cancelled(actor_cluster):
    cluster = await actor_cluster(Alarm)
    await cluster.actor(Alarm).start("reminder", None, 10)
    await anyio.sleep(15)
    await cluster.restart(downtime=30)
    await anyio.sleep(10)
    assert await cluster.actor(Alarm).stop()
    await anyio.sleep(100)
    assert await cluster.actor(Alarm).rings() == [10, 45, 50]


async def test_failing_reminder_is_rolled_back_and_retried_with_backoff(actor_cluster, caplog):
    alarm, events = (await actor_cluster(Alarm)).actor(Alarm), []
    with observe(events.append, ReminderFired, SaveEnded):
        await alarm.start("reminder", 10, broken_for=15)
        await anyio.sleep(100)
    assert await alarm.rings() == [17]
    fired = [(round(one.late), one.outcome) for one in events if isinstance(one, ReminderFired)]
    assert fired == [(0, "failure"), (1, "failure"), (3, "failure"), (7, "value")]
    assert [one.outcome for one in events if isinstance(one, SaveEnded)] == ["saved"] * 5
    assert "reminder 'ring' of Alarm/no-key failed, retrying in 4 s" in caplog.text


async def test_reminder_whose_save_fails_fires_again(actor_cluster):
    store = ScriptedStore()
    alarm = (await actor_cluster(Alarm, store=store)).actor(Alarm)
    await alarm.start("reminder", 10)
    store.script = [CommitFailed()]
    await anyio.sleep(100)
    assert await alarm.rings() == [15]


async def test_transactional_reminders_that_are_due_together_all_fire(actor_cluster):
    cluster = await actor_cluster(Alarm, Wallet)
    for key in range(3):
        await cluster.actor(Alarm, key).plan([Decimal(1), Decimal(2)])
    await anyio.sleep(3601)
    assert await cluster.actor(Wallet, "ann").balance() == 9


async def test_node_reads_no_reminders_from_the_store_while_none_is_due(virtual_time):
    store = ScriptedStore()
    for number in range(1_000):
        store.apply([Write(f"Alarm/{number}", 0, 0, b"{}", 2**50)])
    async with nodes(Alarm, store=store):
        await anyio.sleep(5)
    assert (store.entries_read, store.loads) == (0, 0)


async def test_corrupt_records_and_unknown_actor_types_do_not_block_other_reminders(actor_cluster):
    store = ScriptedStore()
    for actor in ["Alarm/bad", "Alarm/#x", *(f"Other/{number}" for number in range(300))]:
        store.apply([Write(actor, 0, 0, b"{}", 1)])
    alarm = (await actor_cluster(Alarm, store=store)).actor(Alarm)
    await alarm.start("reminder", 2)
    await anyio.sleep(3)
    assert await alarm.rings() == [2]


@pytest.mark.parametrize("kind", ["reminder", "timer"])
async def test_failed_turn_schedules_no_timer_or_reminder(actor_cluster, kind):
    alarm = (await actor_cluster(Alarm)).actor(Alarm)
    with pytest.raises(InvocationFailed):
        await alarm.start(kind, 1, fail=True)
    await anyio.sleep(5)
    assert await alarm.rings() == []


async def test_timer_is_replaced_and_cancelled_by_name(actor_cluster):
    alarm = (await actor_cluster(Alarm)).actor(Alarm)
    await alarm.start("timer", 2)
    await alarm.start("timer", 1, 3)
    await anyio.sleep(8)
    await alarm.stop()
    await anyio.sleep(8)
    assert await alarm.rings() == [1, 4, 7]


async def test_timer_does_not_keep_its_actor_active(actor_cluster):
    alarm = (await actor_cluster(Alarm, settings=ActorSettings(idle=10))).actor(Alarm)
    await alarm.start("timer", 3, 5)
    await anyio.sleep(60)
    assert await alarm.rings() == [3, 8]


@pytest.mark.parametrize(
    ("case", "reason"),
    list(enumerate(["amount: expected Decimal", "its own actor", "needs a time", "time zone", "every"])),
)
async def test_invalid_timer_or_reminder_schedule_fails_the_actor_call(actor_cluster, caplog, case, reason):
    with pytest.raises(InvocationFailed, match="ConfigurationError"):
        await (await actor_cluster(Alarm)).actor(Alarm).misuse(case)
    assert reason in str(caplog.records[-1].exc_info[1])


class Slow(Alarm):
    async def hang_then_ring(self) -> None:
        self.set_reminder("hang", self._hang, after=1)
        await self.start("reminder", 2)

    async def _hang(self) -> None:
        self.state.seconds.append(-1)
        await anyio.sleep_forever()

    async def pay_later(self, kind: str) -> None:
        getattr(self, f"set_{kind}")("pay", self._pay_twice, after=1)

    @transactional
    async def _pay_twice(self) -> None:
        await self.actor(Wallet, "ann").deposit(Decimal(1))
        await anyio.sleep(3)  # longer than the first lock
        await self.actor(Wallet, "ann").deposit(Decimal(1))

    @transactional
    async def start_timer_of(self, key: str) -> None:
        await self.actor(Alarm, key).start("timer", 1)


async def test_reminder_that_exceeds_the_turn_time_limit_backs_off_and_later_ones_fire(actor_cluster, caplog):
    slow = (await actor_cluster(Slow, settings=ActorSettings(max_turn=4))).actor(Slow)
    await slow.hang_then_ring()
    await anyio.sleep(30)
    [late] = await slow.rings()
    assert 5 <= late <= 6
    assert "reminder 'hang' of Slow/no-key failed, retrying in 4 s" in caplog.text


@pytest.mark.parametrize("kind", ["reminder", "timer"])
async def test_transaction_of_a_timer_or_reminder_commits_even_if_it_outlasts_its_first_lock(actor_cluster, kind):
    cluster = await actor_cluster(Slow, Wallet)
    await cluster.actor(Slow).pay_later(kind)
    await anyio.sleep(20)
    assert await cluster.actor(Wallet, "ann").balance() == 2


async def test_timer_set_in_a_transaction_fires_on_an_actor_without_stored_state(actor_cluster):
    cluster = await actor_cluster(Slow, Alarm)
    await cluster.actor(Slow).start_timer_of("new")
    await anyio.sleep(2)
    assert await cluster.actor(Alarm, "new").rings() == [1]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("set_while_wrong", [False, True])
@pytest.mark.parametrize("error", [3_600, 365 * DAY])
async def test_periodic_reminder_continues_after_the_clock_is_corrected(virtual_time, error, set_while_wrong, restarts):
    store, offset = ScriptedStore(), [10**9 - anyio.current_time() + error * set_while_wrong]

    @asynccontextmanager
    async def node():
        async with nodes(Alarm, store=store) as both:
            both.host._parts.durable().clock = lambda: offset[0] + anyio.current_time()
            yield both.host.actor(Alarm)

    async def rings_within(alarm, seconds):
        before = len(await alarm.rings())
        await anyio.sleep(seconds)
        return len(await alarm.rings()) - before

    async with node() as alarm:
        await alarm.start("reminder", None, 5, -(10**9))
        offset[0] += error * (not set_while_wrong)
        await anyio.sleep(3 if set_while_wrong else 6)
        offset[0] -= error
        if not restarts:
            await anyio.sleep(2)
            assert await rings_within(alarm, 15) == 3
    async with node() as alarm:
        await anyio.sleep(2)
        assert await rings_within(alarm, 15) == 3


@pytest.mark.parametrize("every", [None, 60])
async def test_reminder_with_a_date_is_not_delayed_by_a_clock_that_was_ahead(virtual_time, every):
    offset = [10**9 - anyio.current_time() + 2 * DAY]

    class Dated(Alarm):
        async def book(self) -> None:
            true_now = self.now() - timedelta(days=2)
            self.set_reminder("ring", self._ring, true_now, 0, at=true_now + timedelta(seconds=60), every=every)
            offset[0] -= 2 * DAY

    async with nodes(Dated, store=ScriptedStore()) as both:
        both.host._parts.durable().clock = lambda: offset[0] + anyio.current_time()
        await both.host.actor(Dated).book()
        await anyio.sleep(70)
        assert await both.host.actor(Dated).rings()


async def test_reminders_with_past_dates_fire_at_once(actor_cluster):
    class Overdue(Alarm):
        async def book(self, year: int, every: float | None) -> None:
            self.set_reminder("ring", self._ring, self.now(), 0, at=self.now().replace(year, 1, 1), every=every)

    cluster = await actor_cluster(Overdue)
    cases = {"a": (1900, None, [0]), "b": (2000, None, [0]), "c": (2000, 1e10, [0])}
    for key, (year, every, _) in cases.items():
        await cluster.actor(Overdue, key).book(year, every)
    await anyio.sleep(10)
    for key, (_, _, rings) in cases.items():
        assert await cluster.actor(Overdue, key).rings() == rings


def test_clock_that_is_wrongly_set_back_does_not_make_a_reminder_fire_early():
    now, month = 10**12, 30 * DAY * 1_000
    reminder = Reminder("pay", [], now + month, month, since=now)
    assert reminder.corrected(now - 3_600_000) is reminder
    in_1970 = reminder.corrected(1_000)
    assert in_1970.next_attempt <= 1_000 + month
    assert in_1970.corrected(2_000) is in_1970
    assert in_1970.corrected(now + 1) == reminder


async def test_overdue_reminder_with_a_name_mangled_method_fires(actor_cluster):
    class Late(Wallet):
        async def start(self) -> None:
            self.set_reminder("late", self.__pay, after=timedelta(seconds=-1))

        async def __pay(self) -> None:
            self.state.balance += 1

    late = (await actor_cluster(Late)).actor(Late)
    await late.start()
    await anyio.sleep(2)
    assert await late.balance() == 1
