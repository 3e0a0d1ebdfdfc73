"""Reminders of a Raft group that wait, and the calls beside them."""

from contextlib import suppress
from decimal import Decimal

import anyio
import pytest

from orbit_net.errors import InvocationFailed, Overloaded
from support.group_actors import Purse, Wallet, states_of

pytestmark = pytest.mark.anyio


@pytest.mark.slow
async def test_calls_wait_in_order_for_the_reminder_of_their_actor_and_others_go_on(actor_cluster):
    group = await actor_cluster(Wallet, group=True)
    ann, bob = group.actor(Wallet, "ann"), group.actor(Wallet, "bob")
    await bob.deposit(Decimal(1))
    await ann.note_later("mail", 1, 10)
    await anyio.sleep(2)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(bob.pay, "ann", Decimal(1))
        for number in range(100):
            tasks.start_soon(ann.note, str(number))
            await anyio.sleep(0.001 if number < 50 else 0.3)
            if number == 10:
                started = anyio.current_time()
                assert await ann.peek() == Purse()
                assert await group.actor(Wallet, "cy").deposit(Decimal(1)) == 1
                assert (await states_of(group))["ann"] == Purse()
                assert anyio.current_time() == started
    assert await ann.read() == Purse(Decimal(1), ["mail", *map(str, range(100))])


@pytest.mark.slow
async def test_call_gets_its_turn_between_reminders_that_are_all_due(actor_cluster):
    ann = (await actor_cluster(Wallet, group=True)).actor(Wallet, "ann")
    for name in "abc":
        await ann.note_later(name, 1, 10)
    await anyio.sleep(2)
    assert (await ann.read()).notes == ["a"]


@pytest.mark.slow
async def test_call_that_times_out_behind_a_reminder_has_not_run(actor_cluster):
    group = await actor_cluster(Wallet, group=True)
    await group.actor(Wallet, "ann").note_later("mail", 0, 10)
    await anyio.sleep(1)
    with pytest.raises(Overloaded, match="was not run: a reminder"):
        await group.actor(Wallet, "ann", timeout=1).note("late")
    assert (await group.actor(Wallet, "ann").read()).notes == ["mail"]


@pytest.mark.slow
async def test_reminder_is_cancelled_at_its_time_limit_and_changes_nothing(actor_cluster, caplog):
    ann = (await actor_cluster(Wallet, group=True)).actor(Wallet, "ann")
    await ann.note_later("mail", 0, 100)
    await anyio.sleep(50)
    assert await ann.read() == Purse()
    assert "its method was cancelled after 60 s" in caplog.text


async def test_reminder_that_a_restart_interrupts_fires_again_and_applies_once(actor_cluster):
    group = await actor_cluster(Wallet, group=True)
    await group.actor(Wallet, "ann").note_later("mail", 0, 10)
    await anyio.sleep(5)
    await group.restart()
    await anyio.sleep(100)
    assert await states_of(group) == {"ann": Purse(notes=["mail"])}


class Friend(Wallet):
    async def plan(self, method: str, other: str) -> None:
        self.set_reminder("plan", getattr(self, method), other, after=1)

    async def _greet(self, other: str) -> None:
        await anyio.sleep(1)
        try:
            await self.actor(Friend, other, idempotency_key="greeting").note(f"from {self.key}")
        except InvocationFailed as error:
            self.state.notes.append(f"retryable: {error.retryable}")


async def test_reminders_that_wait_for_each_other_fail_one_call_as_retryable(actor_cluster):
    group = await actor_cluster(Friend, group=True)
    await group.actor(Friend, "ann").plan("_greet", "bob")
    await group.actor(Friend, "bob").plan("_greet", "ann")
    await anyio.sleep(5)
    notes = sorted(purse.notes for purse in (await states_of(group, Friend)).values())
    assert notes in ([["retryable: True", "from ann"]], [["retryable: True", "from bob"]])


async def test_call_that_needs_a_held_actor_delays_no_other_call_of_its_own_actor(actor_cluster):
    group = await actor_cluster(Wallet, group=True)
    bob = group.actor(Wallet, "bob")
    await group.actor(Wallet, "ann").note_later("mail", 0, 10)
    await anyio.sleep(1)
    async with anyio.create_task_group() as tasks:
        for _ in range(3):
            tasks.start_soon(bob.pay, "ann", Decimal(1))
        await anyio.sleep(1)
        started = anyio.current_time()
        assert await bob.deposit(Decimal(5)) == 5
        assert anyio.current_time() == started
    assert await states_of(group) == {"ann": Purse(Decimal(3), ["mail"]), "bob": Purse(Decimal(2))}


@pytest.mark.parametrize("key", ["ann", "bob"], ids=["of the held actor", "that need it"])
async def test_waiting_calls_cost_an_entry_a_second_and_run_when_the_reminder_ends(actor_cluster, key):
    group = await actor_cluster(Wallet, group=True)
    await group.actor(Wallet, "ann").note_later("mail", 0, 20.5)
    started = anyio.current_time()
    await anyio.sleep(1)
    async with anyio.create_task_group() as tasks:
        for _ in range(20):
            tasks.start_soon(group.actor(Wallet, key).pay, "ann" if key == "bob" else "bob", Decimal(0))
        await anyio.sleep(1)
        entries = group._node.status().last_index
        await anyio.sleep(10)
        assert group._node.status().last_index - entries <= 11
    assert 20.5 <= anyio.current_time() - started < 20.7


@pytest.mark.slow
async def test_more_reminders_than_may_run_together_all_fire_once(actor_cluster, monkeypatch):
    monkeypatch.setattr("orbit_net._actors.replicated.reminders._MAX_FIRING", 10)
    group = await actor_cluster(Wallet, group=True)
    for number in range(100):
        await group.actor(Wallet, number).note_later("mail", 10, 5)
    await anyio.sleep(17)
    assert sum(len(purse.notes) for purse in (await states_of(group)).values()) == 10
    await anyio.sleep(100)
    assert list((await states_of(group)).values()) == [Purse(notes=["mail"])] * 100


class Saver(Wallet):
    async def save_hourly(self) -> None:
        self.set_reminder("save", self.deposit, Decimal(1), every=3_600)


async def test_periodic_reminder_resumes_after_a_clock_that_was_a_year_ahead(actor_cluster):
    group = await actor_cluster(Saver, group=True)
    right = group._timing
    group._timing = right._replace(clock=lambda: right.clock() + 365 * 86_400)
    await group.restart()
    await group.actor(Saver, "ann").save_hourly()
    group._timing = right
    await group.restart()
    await anyio.sleep(3.5 * 3_600)
    assert (await group.actor(Saver, "ann").read()).balance in (3, 4)


class Clumsy(Wallet):
    async def plan(self, method: str) -> None:
        self.set_reminder("plan", getattr(self, method), after=0)

    async def _raise_late(self) -> None:
        with anyio.CancelScope(shield=True):
            await anyio.sleep(70)
        raise ConnectionRefusedError

    async def _raise_in_a_group(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._raise_late)

    async def _exit(self) -> None:
        raise SystemExit


@pytest.mark.parametrize("method", ["_raise_late", "_raise_in_a_group", "_exit"])
async def test_reminder_that_raises_even_after_its_cancellation_stops_no_node(actor_cluster, caplog, method):
    group = await actor_cluster(Clumsy, group=True)
    await group.actor(Clumsy, "ann").plan(method)
    await anyio.sleep(160)
    assert caplog.text.count("reminder 'plan' of Clumsy/ann failed, retrying") > 1
    assert await group.actor(Clumsy, "bob").deposit(Decimal(1)) == 1
    await group.aclose()  # in virtual time, since that waits for the shielded sleep


@pytest.mark.slow
async def test_reminder_of_an_actor_at_the_size_limit_runs(actor_cluster):
    ann = (await actor_cluster(Emptier, group=True)).actor(Emptier, "ann")
    size = 512 * 1_024
    while True:
        with suppress(InvocationFailed):
            await ann.fill(size)
            break
        size -= 20
    await anyio.sleep(5)
    assert await ann.read() == Purse()


class Emptier(Wallet):
    async def fill(self, size: int) -> None:
        self.state.notes = ["x" * size]
        self.set_reminder("close", self.close, after=1)
