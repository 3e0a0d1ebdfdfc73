"""``scan()`` and ``watch()`` on a member of a Raft group."""

from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import anyio
import pytest

from orbit_net._actors.client import pages
from orbit_net._actors.replicated import states
from orbit_net._base.aio import slices
from orbit_net._transports.group import view
from orbit_net.actors import Actor, stored_as
from orbit_net.errors import ConfigurationError, Overloaded
from support.group_actors import Purse, Wallet, states_of

pytestmark = pytest.mark.anyio

ONE = Decimal(1)


@stored_as("Wallet2")
class Neighbour(Wallet):
    pass


@pytest.fixture
def group(actor_cluster):
    async def start():
        group = await actor_cluster(Wallet, Neighbour, group=True)
        await group.actor(Neighbour, "eu-ann").deposit(ONE)
        for key in ("eu-bob", "eu-ann", "us-cy", 7, None):
            await group.actor(Wallet, key).deposit(ONE)
        return group

    return start


async def test_scan_has_the_order_of_keys_and_yields_objects_for_a_class_and_json_for_a_name(group):
    group = await group()
    assert [key async for key, _ in group.scan(Wallet)] == [key async for key in group.keys(Wallet)]
    assert await states_of(group, prefix="eu-") == {"eu-ann": Purse(ONE), "eu-bob": Purse(ONE)}
    assert await states_of(group, "Wallet", prefix="us") == {"us-cy": {"balance": "1", "notes": []}}
    with pytest.raises(ConfigurationError, match="neither an actor class nor a replicated participant 'Walet'"):
        await states_of(group, "Walet")


@pytest.mark.slow
async def test_scan_is_of_one_instant_although_calls_commit_between_its_steps(group, monkeypatch):
    async def keep_paying():
        for number in range(1_000):
            await group.actor(Wallet, "pool").pay(f"user-{number % 50}", ONE)
            await group.actor(Wallet, f"user-{number % 50}").pay("pool", ONE)
            await group.actor(Wallet, f"user-{(number + 25) % 50}").close()

    monkeypatch.setattr(view, "_STEP", 1)
    monkeypatch.setattr(slices, "_SLICE", 0)
    monkeypatch.setattr(pages, "PAGE_ROWS", 2)
    group = await group()
    await group.actor(Wallet, "pool").deposit(Decimal(95))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(keep_paying)
        totals = [sum(purse.balance for purse in (await states_of(group)).values()) for _ in range(20)]
        tasks.cancel_scope.cancel()
    assert set(totals) == {100}


async def test_open_scans_are_bounded_and_a_dropped_one_frees_its_place(group, monkeypatch):
    monkeypatch.setattr(pages, "PAGE_ROWS", 1)
    monkeypatch.setattr(states, "_COPIES", 0)
    monkeypatch.setattr(states, "_SPARE_ROWS", 5)
    group = await group()
    slow = group.scan(Wallet)
    await anext(slow)
    with pytest.raises(Overloaded, match="too many open scans"):
        await states_of(group)
    await slow.aclose()
    assert len(await states_of(group)) == 5


async def test_watch_yields_the_stored_states_and_then_only_the_last_change_of_each(group):
    group = await group()
    changes = group.watch(Wallet, prefix="eu-")
    assert [await anext(changes), await anext(changes)] == [("eu-ann", Purse(ONE)), ("eu-bob", Purse(ONE))]
    with anyio.move_on_after(1):
        await anext(changes)
    await group.actor(Wallet, "eu-bob").note_later("only a reminder", 1_000)
    await group.actor(Neighbour, "eu-ann").deposit(ONE)
    for key in ("us-cy", "eu-ann", "eu-ann"):
        await group.actor(Wallet, key).deposit(ONE)
    assert await anext(changes) == ("eu-ann", Purse(Decimal(3)))
    await group.actor(Wallet, "eu-ann").close()
    assert await anext(changes) == ("eu-ann", None)


async def test_watch_of_a_whole_type_has_the_actor_without_a_key_and_no_other_type(group):
    group = await group()
    changes = group.watch(Wallet)
    assert [(await anext(changes))[0] for _ in range(5)] == [None, 7, "eu-ann", "eu-bob", "us-cy"]
    await group.actor(Neighbour, "eu-ann").deposit(ONE)
    await group.actor(Wallet).deposit(ONE)
    assert await anext(changes) == (None, Purse(Decimal(2)))


@dataclass
class Charge:
    amount: int


@dataclass
class Refund:
    amount: int


@dataclass
class OldLedger:
    cents: int = 0
    entries: list[Charge | Refund] = field(default_factory=list)


@dataclass
class Ledger:
    euros: Decimal = Decimal(0)
    entries: list[Charge | Refund] = field(default_factory=list)
    notes: Any = None
    added: tuple[int, int] = (1, 2)


async def test_scan_yields_the_upgraded_state_that_a_method_sees_and_shares_nothing_with_its_step(actor_cluster):
    notes = {"tags": ["old"]}

    @stored_as("Book")
    class OldBook(Actor[OldLedger]):
        async def store(self) -> None:
            self.state = OldLedger(1250, [Refund(1), Charge(2)])

    def upgrade(data):
        return {"euros": str(Decimal(data.pop("cents")) / 100), "notes": notes, **data}

    class Book(Actor[Ledger]):
        schema_version = 2
        upgrade_steps = {1: upgrade}  # noqa: RUF012

        async def read(self) -> Ledger:
            return self.state

    group = await actor_cluster(OldBook, group=True)
    await group.actor(OldBook, "ann").store()
    await group.restart(Book)
    scanned = (await states_of(group, Book))["ann"]
    assert scanned == await group.actor(Book, "ann").read() == Ledger(Decimal("12.5"), [Refund(1), Charge(2)], notes)
    scanned.notes["tags"].clear()
    assert notes == {"tags": ["old"]}


async def test_scan_of_the_same_version_yields_what_a_method_sees_despite_an_unknown_field(actor_cluster):
    @stored_as("Book")
    class NewerBook(Actor[Ledger]):
        async def store(self) -> None:
            self.state = Ledger(Decimal("1.50"), [Refund(1), Charge(2)], {"pair": (1, "a")}, (3, 4))

    @stored_as("Ledger")
    @dataclass
    class ShortLedger:
        euros: Decimal = Decimal(0)
        entries: list[Charge | Refund] = field(default_factory=list)
        notes: Any = None

    seen = []

    class Book(Actor[ShortLedger]):
        async def look(self) -> None:
            seen.append(repr(self.state))

    group = await actor_cluster(NewerBook, group=True)
    await group.actor(NewerBook, "ann").store()
    await group.restart(Book)
    await group.actor(Book, "ann").look()
    expected = ShortLedger(Decimal("1.50"), [Refund(1), Charge(2)], {"pair": (1, "a")})
    assert [repr((await states_of(group, Book))["ann"])] == seen == [repr(expected)]
