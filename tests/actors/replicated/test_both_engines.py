"""The same classes give the same results and types of error in a Raft group and on a node with a store."""

import inspect
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal, getcontext, localcontext
from typing import Any

import anyio
import pytest

from orbit_net.actors import Actor, current_invocation, reentrant, stored_as, transactional
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitError, TransactionAborted
from orbit_net.model import Int32Key
from orbit_net.proto.orbit.shared import NodeIdProto
from support.group_actors import Purse, TooPoor, Wallet

pytestmark = pytest.mark.anyio

FIVE = Decimal(5)


@dataclass
class Box:
    value: Any = None
    runs: int = 0


class Probe(Actor[Box]):
    async def put(self, value: Any) -> Any:
        self.state.value = value
        return value

    async def read(self) -> Box:
        return self.state

    async def typed(self, when: datetime, node: NodeIdProto) -> tuple[datetime, NodeIdProto]:
        return when + timedelta(days=1), node

    async def crash(self) -> None:
        self.state.runs += 1
        raise ValueError("s3cret")

    async def spoil(self) -> None:
        self.state.runs = "many"

    async def fill(self, size: int) -> None:
        self.state.value = "x" * size

    @reentrant
    async def sneak(self) -> None:
        self.state.runs += 1

    @transactional
    async def swallow(self) -> None:
        self.state.runs += 1
        try:
            await self.actor(Wallet, "ann").deposit(-FIVE)
        except TooPoor:
            self.state.value = "caught"

    @transactional
    async def swallow_invalid(self, mistake: str) -> None:
        self.state.runs += 1
        with suppress(ConfigurationError, TypeError):
            wallet = self.actor(Wallet, 1.5 if mistake == "key" else "ann")
            await (wallet.deposit(sum=FIVE) if mistake == "name" else wallet.deposit("five"))

    @transactional
    async def circle(self, *keys: str) -> None:
        self.state.runs += 1
        if keys:
            await self.actor(Probe, keys[0]).circle(*keys[1:])

    @transactional
    async def forget(self) -> None:
        self.state.runs += 1
        self.actor(Wallet, "ann").deposit(FIVE)

    async def forget_within(self) -> None:
        await self.forget()

    @transactional
    async def forget_in_callee(self) -> None:
        self.state.runs += 1
        await self.actor(Probe, "b").forget_plainly()

    async def forget_plainly(self) -> None:
        self.actor(Wallet, "ann").deposit(FIVE)

    @transactional
    async def drop(self) -> bool:
        self.state.runs += 1
        deposit = self.actor(Wallet, "ann").deposit
        deposit(FIVE).close()
        return inspect.iscoroutinefunction(deposit)

    @reentrant
    async def sneak_a_transaction(self) -> None:
        await self._give()

    @transactional
    async def _give(self) -> None:
        await self.actor(Wallet, "ann").deposit(FIVE)

    @transactional
    async def divide_roughly(self) -> list[str]:
        getcontext().prec = 2
        return [await self.actor(Probe, "b").divide(), await self.divide()]

    async def divide(self) -> str:
        return str(Decimal(1) / 8)

    async def describe(self) -> bool:
        return "Probe/a" in repr(current_invocation()) and self.reminder is None

    async def keep_own_reminder(self) -> str:
        self.reminder = "mine"
        return self.reminder

    async def plan(self, method: str, every: float | None = None) -> None:
        self.set_reminder("plan", getattr(self, method), after=60, every=every)

    async def unplan(self) -> bool:
        return self.cancel_reminder("plan")

    async def _count(self) -> None:
        self.state.runs += 1

    async def _call(self) -> None:
        wallet = self.actor(Wallet, "ann", idempotency_key=f"{self.key} {self.reminder.due}")
        self.state.value = str(await wallet.deposit(FIVE))

    @transactional
    async def _withdraw(self) -> None:
        self.state.runs += 1
        await self.actor(Wallet, "ann").deposit(-FIVE)


@stored_as("Wallet")
class Renamed(Actor[Box]):
    async def read(self) -> Box:
        return self.state


@dataclass
class Cents:
    cents: int = 0


@stored_as("Wallet")
class Upgraded(Actor[Cents]):
    schema_version = 2
    upgrade_steps = {1: lambda old: {"cents": int(Decimal(old["balance"]) * 100)}}  # noqa: RUF012

    async def read(self) -> Cents:
        return self.state


@pytest.fixture(params=[True, False], ids=["group", "store"])
def start(request, actor_cluster):
    return lambda: actor_cluster(Wallet, Probe, group=request.param)


NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
CALLS = {
    "typed values": ("typed", [NOON, NodeIdProto(key="a")], (NOON + timedelta(days=1), NodeIdProto(key="a")), Box()),
    "any JSON": ("put", [{"é": [1, None]}], {"é": [1, None]}, Box({"é": [1, None]})),
    "an exception": ("crash", [], InvocationFailed, Box()),
    "an invalid state": ("spoil", [], InvocationFailed, Box()),
    "an invalid argument": ("fill", ["big"], ConfigurationError, Box()),
    "a state past the limit": ("fill", [600_000], InvocationFailed, Box()),
    "a re-entrant method that writes": ("sneak", [], InvocationFailed, Box()),
    "a failed nested call that is caught": ("swallow", [], TransactionAborted, Box()),
    "an invalid nested key that is caught": ("swallow_invalid", ["key"], TransactionAborted, Box()),
    "an unknown nested parameter that is caught": ("swallow_invalid", ["name"], TransactionAborted, Box()),
    "an invalid nested argument that is caught": ("swallow_invalid", ["value"], TransactionAborted, Box()),
    "a chain": ("circle", ["b", "c"], None, Box(runs=1)),
    "a call that comes back": ("circle", ["b", "a"], InvocationFailed, Box()),
    "a missing await": ("forget", [], InvocationFailed, Box()),
    "a missing await in an own transactional method": ("forget_within", [], InvocationFailed, Box()),
    "a missing await in a callee": ("forget_in_callee", [], InvocationFailed, Box()),
    "a call that is closed": ("drop", [], True, Box(runs=1)),
    "a re-entrant method that starts a transaction": ("sneak_a_transaction", [], InvocationFailed, Box()),
    "a decimal context": ("divide_roughly", [], ["0.125", "0.12"], Box()),
    "the context of a call": ("describe", [], True, Box()),
    "an own attribute named reminder": ("keep_own_reminder", [], "mine", Box()),
}


@pytest.mark.slow
@pytest.mark.parametrize(("method", "arguments", "outcome", "state"), CALLS.values(), ids=CALLS)
async def test_call_has_the_same_outcome_and_leaves_the_same_state(start, method, arguments, outcome, state):
    precision = getcontext().prec
    cluster = await start()
    probe = cluster.actor(Probe, "a")
    try:
        found = await getattr(probe, method)(*arguments)
    except OrbitError as error:
        found, text = type(error), str(error)
        assert "s3cret" not in text
    assert (found, await probe.read()) == (outcome, state)
    assert (await cluster.actor(Wallet, "ann").read(), getcontext().prec) == (Purse(), precision)


async def test_actor_has_the_decimal_precision_with_which_its_node_was_started(start):
    with localcontext(prec=2):
        cluster = await start()
    assert await cluster.actor(Probe, "a").divide() == "0.12"


@pytest.mark.slow
async def test_transaction_changes_both_actors_or_neither_and_survives_a_restart(start):
    cluster = await start()
    await cluster.actor(Wallet, "ann").deposit(Decimal(7))
    assert await cluster.actor(Wallet, "ann").pay("bob", FIVE) == 2
    with pytest.raises(TooPoor):
        await cluster.actor(Wallet, "bob").pay("ann", -Decimal(6))
    with pytest.raises(TooPoor):
        await cluster.actor(Wallet, "bob").deposit(-Decimal(6))
    await cluster.restart()
    assert [await cluster.actor(Wallet, key).read() for key in ("ann", "bob")] == [Purse(Decimal(2)), Purse(FIVE)]


async def test_key_belongs_to_one_actor_and_one_call_and_a_failure_leaves_it_unused(start):
    cluster = await start()
    ann, bob = (cluster.actor(Wallet, key, idempotency_key="order") for key in ("ann", "bob"))
    with pytest.raises(TooPoor):
        await ann.deposit(-FIVE)
    assert [await ann.deposit(FIVE), await ann.deposit(amount=FIVE), await bob.deposit(Decimal(1))] == [5, 5, 1]
    with pytest.raises(InvocationFailed, match="another method or other arguments"):
        await ann.deposit(Decimal(6))
    assert await cluster.actor(Wallet, "ann").read() == Purse(FIVE)


async def test_keys_of_two_actors_never_collide(start):
    cluster = await start()
    await cluster.actor(Wallet, "ann", idempotency_key="x").deposit(FIVE)
    await cluster.actor(Wallet, None, idempotency_key="ann/x").deposit(FIVE)
    assert await cluster.actor(Wallet).read() == Purse(FIVE)


async def test_keys_of_each_kind_are_listed_in_one_order_without_the_deleted(start):
    cluster = await start()
    for key in ("b", "a/é", 5, Int32Key(5), None, "gone"):
        await cluster.actor(Wallet, key).deposit(FIVE)
    await cluster.actor(Wallet, "gone").close()
    await cluster.actor(Wallet, "only read").read()
    assert [key async for key in cluster.keys(Wallet)] == [None, Int32Key(5), 5, "a/é", "b"]


@pytest.mark.parametrize(
    ("method", "every", "state"),
    [("_count", None, Box(runs=1)), ("_count", 100, Box(runs=10)), ("_call", None, Box("5"))],
    ids=["once", "periodic", "with a call"],
)
async def test_reminder_fires_after_a_restart(start, method, every, state):
    cluster = await start()
    await cluster.actor(Probe, "a").plan(method, every)
    await cluster.restart()
    await anyio.sleep(1_000)
    assert await cluster.actor(Probe, "a").read() == state


async def test_failing_reminder_changes_nothing_until_it_succeeds_and_a_cancelled_one_never_fires(start):
    cluster = await start()
    failing, cancelled = cluster.actor(Probe, "a"), cluster.actor(Probe, "b")
    await failing.plan("_withdraw")
    await cancelled.plan("_count")
    assert await cancelled.unplan()
    await anyio.sleep(100)
    assert await failing.read() == Box()
    await cluster.actor(Wallet, "ann").deposit(Decimal(20))
    await anyio.sleep(1_000)
    assert [await failing.read(), await cancelled.read()] == [Box(runs=1), Box()]
    assert await cluster.actor(Wallet, "ann").read() == Purse(Decimal(15))


async def test_deployment_is_refused_without_an_upgrade_step_and_converts_with_one(start):
    cluster = await start()
    await cluster.actor(Wallet, "ann").deposit(FIVE)
    with pytest.raises(ConfigurationError, match="silently change or hide"):
        await cluster.restart(Renamed)
    await cluster.restart(Upgraded)
    assert await cluster.actor(Upgraded, "ann").read() == Cents(500)


@pytest.mark.parametrize("group", [False, True])
async def test_factory_whose_signature_hides_an_injected_parameter_is_called(actor_cluster, group):
    def make(reference):
        return Probe()

    make.__signature__ = inspect.signature(lambda reference, database: None)
    cluster = await actor_cluster(Probe, factories={Probe: make}, group=group)
    assert await cluster.actor(Probe).put(1) == 1


async def test_fixture_says_how_to_pass_a_list_of_classes(actor_cluster):
    with pytest.raises(TypeError, match=r"not a list: .* actor_cluster\(\*ACTORS\)"):
        await actor_cluster([Wallet, Probe])


@pytest.mark.parametrize("group", [False, True])
async def test_reminder_that_gets_a_call_in_place_of_its_method_says_so(actor_cluster, group, caplog):
    class Hasty(Actor[Box]):
        async def start(self) -> None:
            self.set_reminder("later", self.start(), after=1)

    with pytest.raises(InvocationFailed):
        await (await actor_cluster(Hasty, group=group)).actor(Hasty).start()
    assert "not its call: pass self.start, then its arguments" in caplog.text
