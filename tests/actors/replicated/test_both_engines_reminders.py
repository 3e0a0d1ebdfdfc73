"""A reminder keeps its schedule, knows its attempt, and repeats no change, on both kinds of node."""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import anyio
import pytest

from orbit_net.actors import Actor, CurrentReminder, idempotent, transactional
from orbit_net.errors import InvocationFailed
from support.group_actors import TooPoor, Wallet

pytestmark = pytest.mark.anyio

TEN = Decimal(10)


@dataclass
class Log:
    times: list[datetime] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)


class Customer(Actor[Log]):
    async def read(self) -> Log:
        return self.state

    async def add(self) -> None:
        self.state.notes.append("added")

    async def set(self) -> None:
        self.state = Log([self.now()], ["set"])

    async def add_once(self) -> None:
        if not self.state.notes:
            self.state.notes.append("once")

    async def add_or_raise(self) -> None:
        if self.state.notes:
            raise ValueError
        self.state.notes.append("first")

    @idempotent
    async def add_knowingly(self) -> None:
        self.state.notes.append("marked")

    @transactional
    async def add_elsewhere(self) -> None:
        await self.actor(Customer, "other").add()

    async def has_reminder(self) -> bool:
        return self.reminder is not None


class Job(Actor[Log]):
    """``seen`` gets the ``reminder`` of each attempt, and stands for its outside effects."""

    def __init__(self, seen):
        self._seen = seen

    async def read(self) -> Log:
        return self.state

    async def clock(self) -> datetime:
        return self.now()

    async def plan(self, method: str, arguments: list[str], at: datetime | None, every: timedelta | None) -> None:
        self.set_reminder(method, getattr(self, method), *arguments, at=at or self.now(), every=every)

    async def _note_time(self) -> None:
        self.state.times.append(self.now())

    async def _fail_twice(self) -> None:
        self._seen.append(self.reminder)
        if self.reminder.attempt < 3:
            raise InvocationFailed("the mail server is down")
        self.state.notes.append(f"a callee has a reminder: {await self.actor(Customer, 'ann').has_reminder()}")

    @transactional
    async def _fail_twice_atomically(self) -> None:
        await self._fail_twice()

    async def _hang_once(self) -> None:
        self._seen.append(self.reminder)
        await anyio.sleep(1_000 if self.reminder.attempt == 1 else 0)

    async def _mail_and_call(self, method: str) -> None:
        await anyio.sleep(1)
        self._seen.append(self.reminder)
        try:
            await getattr(self.actor(Customer, "ann"), method)()
        except InvocationFailed:
            await self.actor(Customer, "ann").add_once()
        self.state.notes.append("done")

    async def _bill_and_mail(self) -> None:
        key = f"{self.key} {self.reminder.name} {self.reminder.due}"
        await self.actor(Wallet, "ann", idempotency_key=key).deposit(TEN)
        await anyio.sleep(1)
        await self._fail_twice()

    async def _decline(self) -> None:
        try:
            await self.actor(Wallet, "ann").deposit(-TEN)
        except TooPoor:
            self.state.notes.append("declined")

    @transactional
    async def _give(self) -> None:
        await self.actor(Wallet, "ann").deposit(TEN)
        self.state.notes.append("given")

    async def _give_directly(self) -> None:
        try:
            await self._give()
        except Exception:  # noqa: BLE001
            self._seen.append("an error")
        self.state.notes.append(f"in attempt {self.reminder.attempt}")

    async def _wait_and_give(self) -> None:
        await anyio.sleep(1)
        await self._give_directly()

    async def _give_and_wait(self) -> None:
        await self._give_directly()
        await anyio.sleep(1)

    @transactional
    async def _fill(self) -> None:
        self._seen.append(self.reminder)
        for number in range(4):
            await self.actor(Wallet, number).note("x" * 400_000)

    @transactional
    async def _call_unknown_class(self) -> None:
        self._seen.append(self.reminder)
        await self.actor(Unknown, "a").read()


class Unknown(Customer):
    pass


class Program:
    def __init__(self, actor_cluster, *, group):
        self._start = actor_cluster
        self._group = group
        self.seen = []

    async def start(self):
        factories = {Job: lambda reference: Job(self.seen)}
        self.cluster = await self._start(Job, Customer, Wallet, group=self._group, factories=factories)
        return self

    @property
    def job(self):
        return self.cluster.actor(Job, "a")

    async def run(self, method, *arguments, seconds=100, at=None, every=None):
        await self.job.plan(method, list(arguments), at, every)
        await anyio.sleep(seconds)
        return await self.job.read()

    async def balance(self):
        return (await self.cluster.actor(Wallet, "ann").read()).balance

    async def notes(self, key="ann"):
        return (await self.cluster.actor(Customer, key).read()).notes


@pytest.fixture(params=[True, False], ids=["group", "store"])
def on_both(request, actor_cluster):
    return Program(actor_cluster, group=request.param).start


@pytest.fixture
def in_group(actor_cluster):
    return Program(actor_cluster, group=True).start


@pytest.mark.slow
@pytest.mark.parametrize("periods", [0, 3, 300_000], ids=["today", "days ago", "before 1970"])
async def test_periodic_reminder_whose_time_has_passed_fires_once_and_then_keeps_its_phase(on_both, periods):
    program = await on_both()
    period = timedelta(hours=2)
    now = await program.job.clock()
    at = now - timedelta(minutes=30) - periods * period
    log = await program.run("_note_time", at=at, every=period, seconds=4 * 3_600)
    assert [round((time - now).total_seconds() / 60) for time in log.times] == [0, 90, 210]


@pytest.mark.parametrize("method", ["_fail_twice", "_fail_twice_atomically"])
async def test_attempts_are_counted_across_a_restart_with_one_due_time_and_again_in_the_next_period(on_both, method):
    program = await on_both()
    at = (await program.job.clock()).replace(microsecond=0) + timedelta(seconds=10)
    period = timedelta(seconds=100)
    await program.run(method, at=at, every=period, seconds=11.5)
    await program.cluster.restart()
    await anyio.sleep(150)
    assert program.seen == [CurrentReminder(method, due, attempt) for due in (at, at + period) for attempt in (1, 2, 3)]
    assert program.seen[0].due.tzinfo is UTC
    assert (await program.job.read()).notes == ["a callee has a reminder: False"] * 2


async def test_cancelled_attempt_counts(in_group):
    program = await in_group()
    await program.run("_hang_once")
    assert [each.attempt for each in program.seen] == [1, 2]


async def test_call_with_a_key_from_the_reminder_applies_once_in_three_attempts(on_both):
    program = await on_both()
    await program.run("_bill_and_mail")
    assert (len(program.seen), await program.balance()) == (3, TEN)


SAFE_CALLS = {"read": [], "set": ["set"], "add_once": ["once"], "add_or_raise": ["first"], "add_knowingly": ["marked"]}


@pytest.mark.parametrize(("method", "notes"), SAFE_CALLS.items(), ids=SAFE_CALLS)
async def test_call_that_is_safe_to_repeat_needs_no_key(on_both, caplog, method, notes):
    program = await on_both()
    log = await program.run("_mail_and_call", method)
    assert (log.notes, len(program.seen), await program.notes(), caplog.text) == (["done"], 1, notes, "")


async def test_reminder_catches_the_refusal_of_its_callee(on_both):
    assert (await (await on_both()).run("_decline")).notes == ["declined"]


@pytest.mark.parametrize("method", ["add", "add_elsewhere"])
async def test_call_that_a_retry_would_repeat_is_refused_and_only_a_new_leader_tries_again(in_group, caplog, method):
    program = await in_group()
    log = await program.run("_mail_and_call", method, seconds=3_600)
    assert (log, await program.notes(), await program.notes("other")) == (Log(), [], [])
    assert f"would apply its call of Customer/ann.{method} again. Give the call an idempotency_key" in caplog.text
    assert len((await program.run("_note_time")).times) == 1
    await program.cluster.restart()
    await anyio.sleep(3_600)
    assert [each.attempt for each in program.seen] == [1, 2]


async def test_refused_reminder_runs_once_it_is_set_again(in_group):
    program = await in_group()
    at = await program.job.clock()
    await program.run("_mail_and_call", "add", at=at)
    assert (await program.run("_mail_and_call", "set", at=at)).notes == ["done"]


async def test_reminder_calls_a_transactional_method_of_its_actor(on_both):
    program = await on_both()
    log = await program.run("_give_directly")
    assert (log.notes, await program.balance(), program.seen) == (["given", "in attempt 1"], TEN, [])


@pytest.mark.parametrize("method", ["_wait_and_give", "_give_and_wait"])
async def test_reminder_that_waits_beside_a_transaction_changes_nothing(in_group, caplog, method):
    program = await in_group()
    assert (await program.run(method, seconds=5), await program.balance()) == (Log(), 0)
    assert "set a second reminder" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "cause"), [("_fill", "its log entry needs"), ("_call_unknown_class", "no voter has the actor class")]
)
async def test_reminder_that_the_group_cannot_commit_backs_off_and_lets_others_fire(in_group, caplog, method, cause):
    program = await in_group()
    await program.run(method, seconds=0)
    assert len((await program.run("_note_time", seconds=20)).times) == 1
    assert [each.attempt for each in program.seen] == [1, 2, 3, 4, 5]
    assert cause in caplog.text
