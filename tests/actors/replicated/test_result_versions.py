"""A caller never misreads a result that another ``schema_version`` has written, on either kind of node."""

import json
from dataclasses import dataclass, field
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import pytest

from orbit_net._actors.classes.header import Header
from orbit_net.actors import Actor, stored_as
from orbit_net.errors import DecodeError

pytestmark = pytest.mark.anyio

LOOKALIKE = ["$orbit.result", 1, "state", 5]


@dataclass
class Note:
    text: str = ""


@dataclass
class OldFee:
    amount: int = 0


@dataclass
class OldPurse:
    balance: int = 0
    fee: OldFee = field(default_factory=OldFee)


@stored_as("Wallet")
class OldWallet(Actor[OldPurse]):
    async def deposit(self, cents: int) -> OldPurse:
        self.state = OldPurse(self.state.balance + cents, OldFee(cents))
        return self.state

    async def find(self, *, exists: bool) -> OldPurse | None:
        return self.state if exists else None

    async def fee(self) -> OldFee:
        return self.state.fee

    async def history(self) -> list[OldPurse]:
        return [self.state]

    async def note(self, text: str) -> Note:
        return Note(text)


@dataclass
class Fee:
    amount: Decimal = Decimal(0)


@dataclass
class Purse:
    balance: Decimal = Decimal(0)
    fee: Fee = field(default_factory=Fee)


def to_euros(data):
    return {
        "balance": str(Decimal(data["balance"]) / 100),
        "fee": {"amount": str(Decimal(data["fee"]["amount"]) / 100)},
    }


class Wallet(Actor[Purse]):
    schema_version = 2
    upgrade_steps = {1: to_euros}  # noqa: RUF012

    async def deposit(self, cents: int) -> Purse:
        self.state = Purse(self.state.balance + Decimal(cents) / 100, Fee(Decimal(cents) / 100))
        return self.state

    async def find(self, *, exists: bool) -> Purse | None:
        return self.state if exists else None

    async def fee(self) -> Fee:
        return self.state.fee

    async def history(self) -> list[Purse]:
        return [self.state]

    async def note(self, text: str) -> Note:
        return Note(text)

    async def echo(self, note: Note, values: list[Any]) -> list[Any]:
        return values


IN_EUROS = Purse(Decimal("2.5"), Fee(Decimal("2.5")))


@pytest.fixture(params=[True, False], ids=["group", "store"])
def old_cluster(request, actor_cluster):
    async def start():
        cluster = await actor_cluster(OldWallet, group=request.param)
        assert await cluster.actor(OldWallet, "ann", idempotency_key="k").deposit(250) == OldPurse(250, OldFee(250))
        return cluster

    return start


async def test_key_that_is_repeated_after_a_deployment_returns_the_upgraded_state(old_cluster):
    cluster = await old_cluster()
    await cluster.restart(Wallet)
    assert await cluster.actor(Wallet, "ann", idempotency_key="k").deposit(250) == IN_EUROS
    assert await cluster.actor(Wallet, "ann").find(exists=True) == IN_EUROS


async def test_new_caller_upgrades_the_state_from_an_old_node(old_cluster):
    wallet = (await old_cluster()).actor(Wallet, "ann")
    assert await wallet.find(exists=True) == IN_EUROS
    assert await wallet.find(exists=False) is None
    assert await wallet.note("unchanged") == Note("unchanged")


@pytest.mark.parametrize("method", ["fee", "history"])
async def test_new_caller_refuses_any_other_result_that_has_changed(old_cluster, method):
    wallet = (await old_cluster()).actor(Wallet, "ann")
    with pytest.raises(DecodeError, match=rf"{method} ran, .* schema version 1, .* version 2"):
        await getattr(wallet, method)()


async def test_old_caller_refuses_a_later_state_and_reads_an_unchanged_class(old_cluster):
    cluster = await old_cluster()
    await cluster.restart(Wallet)
    with pytest.raises(DecodeError, match=r"find ran, .* schema version 2, .* version 1"):
        await cluster.actor(OldWallet, "ann").find(exists=True)
    assert await cluster.actor(OldWallet, "ann").note("unchanged") == Note("unchanged")


async def test_failing_upgrade_step_reports_that_the_method_has_run(old_cluster):
    @stored_as("Wallet")
    class Broken(Wallet):
        upgrade_steps = {1: lambda data: data["typo"]}  # noqa: RUF012

    with pytest.raises(DecodeError, match=r"find ran, .* from schema version 1: an upgrade step raised KeyError"):
        await (await old_cluster()).actor(Broken, "ann").find(exists=True)


async def test_list_that_looks_like_a_mark_stays_a_list(old_cluster):
    cluster = await old_cluster()
    await cluster.restart(Wallet)
    assert await cluster.actor(Wallet, "ann").echo(Note(), LOOKALIKE) == LOOKALIKE


def test_header_of_a_proxy_has_the_item_without_which_a_node_of_0_14_marks_no_result():
    assert json.loads(Header().from_proxy("null").text())[12:] == ["null", True]


def shop(version):
    """Return a till, whose ``version`` changes only the unit of its amount, and two classes that return its state."""

    @dataclass
    class Drawer:
        amount: int = 0

    class Till(Actor[Drawer]):
        schema_version = version
        upgrade_steps = dict.fromkeys(range(1, version), lambda data: {"amount": data["amount"] // 100})

    class Clerk(Actor):
        async def count(self, *, is_open: bool) -> list[Drawer] | None:
            return [Drawer(500 if version == 1 else 5)] if is_open else None

        async def greet(self) -> Note:
            return Note("hello")

    class Manager(Clerk, Actor[Note]):
        pass

    return SimpleNamespace(Drawer=Drawer, Till=Till, Clerk=Clerk, Manager=Manager)


@pytest.mark.parametrize(("name", "group"), [("Clerk", False), ("Manager", False), ("Manager", True)])
@pytest.mark.parametrize(("written", "read"), [(1, 2), (2, 1)])
async def test_caller_refuses_the_state_of_another_actor_class_in_another_version(
    actor_cluster, name, group, written, read
):
    nodes, caller = shop(written), shop(read)
    cluster = await actor_cluster(getattr(nodes, name), group=group)
    assert await cluster.actor(getattr(nodes, name), "ann").count(is_open=True) == [
        nodes.Drawer(500 // 100 ** (written - 1))
    ]
    actor = cluster.actor(getattr(caller, name), "ann")
    with pytest.raises(DecodeError, match=rf"count ran, .* Till in schema version {written}, .* version {read}"):
        await actor.count(is_open=True)
    assert (await actor.count(is_open=False), await actor.greet()) == (None, Note("hello"))


async def test_caller_that_does_not_define_the_other_actor_class_reads_its_state(actor_cluster):
    @dataclass
    class Drawer:
        amount: int = 0

    class Manager(Actor[Note]):
        async def count(self, *, is_open: bool) -> list[Drawer] | None: ...

    nodes = shop(2)
    cluster = await actor_cluster(nodes.Manager, group=True)
    assert await cluster.actor(Manager, "ann").count(is_open=True) == [Drawer(5)]


async def test_actor_class_that_is_imported_after_the_first_call_counts(actor_cluster):
    @dataclass
    class Drawer:
        amount: int = 0

    class Manager(Actor[Note]):
        async def count(self, *, is_open: bool) -> list[Drawer] | None: ...

    nodes = shop(2)
    cluster = await actor_cluster(nodes.Manager, group=True)
    manager = cluster.actor(Manager, "ann")
    await manager.count(is_open=True)

    class Till(Actor[Drawer]):
        pass

    with pytest.raises(DecodeError, match=r"Till in schema version 2, .* version 1"):
        await manager.count(is_open=True)
