"""An actor's state is not misread in another ``schema_version`` as an argument, or within another actor's state."""

import json
from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.schema.deployment import Check, Deployed
from orbit_net._actors.classes.schema.history import History, decode_history
from orbit_net._actors.classes.schema.schemas import interface_of, schema_of
from orbit_net.actors import Actor, reentrant, transactional
from orbit_net.errors import ConfigurationError, DecodeError, InvocationFailed

pytestmark = pytest.mark.anyio

BOTH_NODES = pytest.mark.parametrize("group", [True, False], ids=["group", "store"])


@dataclass
class Card:
    number: int


@dataclass
class Cash:
    number: int


def to_euros(data):
    return {"amount": data["amount"] // 100}


def shop(version, order_version=None):
    """Return classes in which ``version`` changes only the unit of an account's amount."""

    @dataclass
    class Balance:
        amount: int = 0

    @dataclass
    class Detailed(Balance):
        note: str = ""

    @dataclass
    class Cart:
        paid: list[Balance] = field(default_factory=list)

    class Account(Actor[Balance]):
        schema_version = version
        upgrade_steps = dict.fromkeys(range(1, version), to_euros)

        async def read(self) -> Balance:
            return self.state

        async def detailed(self) -> Detailed:
            return Detailed(self.state.amount)

        async def restore(self, balance: Balance | None = None, by: Card | Cash | None = None) -> str:
            self.state = balance or self.state
            return type(by).__name__

        @reentrant
        async def equals(self, balance: Balance) -> bool:
            return balance == self.state

    class Order(Actor[Cart]):
        schema_version = order_version or version
        upgrade_steps = dict.fromkeys(range(1, schema_version), lambda data: {"paid": [*map(to_euros, data["paid"])]})

        @transactional
        async def pay(self, balances: list[Balance]) -> None:
            self.state.paid += balances

        async def total(self) -> int:
            return sum(one.amount for one in self.state.paid)

    class Desk(Actor):
        async def amount_of(self, balance: Balance) -> int:
            return balance.amount

    return SimpleNamespace(Balance=Balance, Account=Account, Order=Order, Desk=Desk, classes=(Account, Order))


@BOTH_NODES
@pytest.mark.parametrize(("sent", "read"), [(1, 2), (2, 1)])
async def test_node_refuses_a_state_of_another_version_as_an_argument(actor_cluster, group, sent, read):
    nodes, caller = shop(read), shop(sent)
    cluster = await actor_cluster(*nodes.classes, group=group)
    own, account = cluster.actor(nodes.Account, "ann"), cluster.actor(caller.Account, "ann")
    assert await own.restore(nodes.Balance(1200), Cash(1)) == "Cash"
    assert await own.restore(by=Card(1), balance=nodes.Balance(1200)) == "Card"
    for call in (
        lambda: account.restore(caller.Balance(7)),
        lambda: account.restore(caller.Balance(7), Cash(1)),
        lambda: account.restore(balance=caller.Balance(7)),
        lambda: account.equals(caller.Balance(7)),
        lambda: cluster.actor(caller.Order, "ann").pay([caller.Balance(7)]),
    ):
        with pytest.raises(InvocationFailed, match=rf"Account in schema version {sent}, .* version {read}"):
            await call()
    assert await account.restore(None) == "NoneType"
    assert (await own.read(), await cluster.actor(nodes.Order, "ann").total()) == (nodes.Balance(1200), 0)


async def test_class_without_state_refuses_a_state_of_another_version_too(actor_cluster):
    old, new = shop(1), shop(2)
    cluster = await actor_cluster(old.Desk)
    assert await cluster.actor(old.Desk).amount_of(old.Balance(1200)) == 1200
    with pytest.raises(InvocationFailed, match=r"Account in schema version 2, .* version 1"):
        await cluster.actor(new.Desk).amount_of(new.Balance(12))


@BOTH_NODES
async def test_key_that_an_old_caller_repeats_after_a_deployment_gets_its_result(actor_cluster, group):
    old, new = shop(1), shop(2)
    cluster = await actor_cluster(*old.classes, group=group)
    await cluster.actor(old.Account, "ann", idempotency_key="k").restore(old.Balance(1200), Cash(1))
    await cluster.restart(*new.classes)
    assert await cluster.actor(old.Account, "ann", idempotency_key="k").restore(old.Balance(1200), Cash(1)) == "Cash"
    assert await cluster.actor(new.Account, "ann").read() == new.Balance(12)


@BOTH_NODES
async def test_caller_refuses_a_subclass_of_the_state_in_another_version(actor_cluster, group):
    old, new = shop(1), shop(2)
    cluster = await actor_cluster(*old.classes, group=group)
    with pytest.raises(DecodeError, match=r"detailed ran, .* version 1, .* version 2"):
        await cluster.actor(new.Account, "ann").detailed()


@BOTH_NODES
async def test_node_does_not_start_until_the_copies_of_a_state_are_converted_too(actor_cluster, group):
    old, faulty, fixed = shop(1), shop(2, order_version=1), shop(2)
    cluster = await actor_cluster(*old.classes, group=group)
    await cluster.actor(old.Order, "ann").pay([old.Balance(1200)])
    with pytest.raises(ConfigurationError, match=r"Order, state: .* state of Account .* raise the schema_version"):
        await cluster.restart(*faulty.classes)
    await cluster.restart(*fixed.classes)
    assert await cluster.actor(fixed.Order, "ann").total() == 12


@BOTH_NODES
@pytest.mark.parametrize("hosts_both", [True, False], ids=["both classes", "only the holder"])
async def test_copies_are_noticed_in_a_holder_that_has_unmigrated_earlier_versions(actor_cluster, group, hosts_both):
    first, second, faulty = shop(1), shop(1, order_version=2), shop(2)
    hosted = slice(0 if hosts_both else 1, None)
    cluster = await actor_cluster(*first.classes[hosted], group=group)
    await cluster.actor(first.Order, "ann").pay([first.Balance(1200)])
    await cluster.restart(*second.classes[hosted])
    with pytest.raises(ConfigurationError, match=r"Order, state: .* state of Account would be read as version 2"):
        await cluster.restart(*faulty.classes[hosted])
    await cluster.restart(*shop(2, order_version=3).classes[hosted])
    await cluster.restart(*second.classes[hosted])  # a rollback


@pytest.mark.parametrize("has_versions", [True, False], ids=["current", "of 0.14.0"])
def test_stored_history_shows_unconverted_copies_with_and_without_their_versions(has_versions):
    old = deployed(shop(1))
    stored = json.loads(old["Order"].history.encode()) | ({"contained": {"1": {"Account": 1}}} if has_versions else {})
    old["Order"].history = decode_history(json.dumps(stored).encode())
    assert json.loads(old["Order"].history.encode()) == stored
    assert Check(definitions_of(shop(1)), old, "").at_fault(strict=True) == []
    assert Check(definitions_of(shop(2, order_version=1)), old, "").at_fault(strict=False) == ["Order"]


@BOTH_NODES
async def test_class_without_actors_keeps_its_version(actor_cluster, group):
    old, new = shop(1), shop(2, order_version=1)
    cluster = await actor_cluster(*old.classes, group=group)
    await cluster.actor(old.Account, "ann").restore(old.Balance(1200))
    await cluster.restart(*new.classes)
    await cluster.actor(new.Order, "ann").pay([await cluster.actor(new.Account, "ann").read()])
    await cluster.restart(*new.classes)
    assert await cluster.actor(new.Order, "ann").total() == 12


def definitions_of(release):
    return {one.__name__: ActorDefinition.of(one) for one in release.classes}


def deployed(release):
    return {
        name: Deployed(History().starting(schema_of(one)), interface_of(one))
        for name, one in definitions_of(release).items()
    }


def test_check_fails_for_unconverted_copies_until_they_are_accepted():
    old, new = deployed(shop(1)), definitions_of(shop(2, order_version=1))
    finding, command = Check(new, old, "--file FILE").errors["Order"]
    assert "the state of Account" in finding
    old["Order"].history = old["Order"].history.approving(command.split("/")[1].split()[0])
    assert Check(new, old, "--file FILE").at_fault(strict=False) == []


def test_check_names_the_methods_that_fail_during_the_deployment():
    found = Check(definitions_of(shop(2)), deployed(shop(1)), "--file FILE")
    named = [one.partition(":")[0] for lines in found.warnings.values() for one in lines if "state of Account" in one]
    assert named == ["Account, detailed()", "Account, equals()", "Account, restore()", "Order, pay()"]
    assert found.at_fault(strict=False) == []
    assert Check(definitions_of(shop(2)), deployed(shop(2)), "--file FILE").at_fault(strict=True) == []
