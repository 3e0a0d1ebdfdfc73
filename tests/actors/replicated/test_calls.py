"""What a Raft group refuses of an actor class, and that such a call harms no other."""

import sys
from contextvars import ContextVar
from decimal import Decimal
from functools import cached_property

import anyio
import pytest

from orbit_net.actors import Actor, current_invocation, transactional
from orbit_net.errors import ConfigurationError, InvocationFailed, OrbitError, SaveFailed
from orbit_net.node import EmbeddedNode
from support.group_actors import Purse, Wallet, states_of

pytestmark = pytest.mark.anyio

ONE = Decimal(1)
USER = ContextVar("user", default="nobody")


class Rogue(Actor[Purse]):
    async def sleep(self) -> None:
        self.state.balance += 1
        await anyio.sleep(1)

    async def resist(self) -> None:
        with anyio.CancelScope(shield=True):
            await anyio.sleep(1)
        await self.actor(Wallet, "late").deposit(ONE)

    @transactional
    async def fan_out(self) -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self.actor(Wallet, "late").deposit, ONE)

    async def call_plainly(self) -> None:
        await self.actor(Wallet, "late").deposit(ONE)

    @transactional
    async def call_with_key(self) -> None:
        await self.actor(Wallet, "late", idempotency_key="key").deposit(ONE)

    async def time(self) -> None:
        self.set_timer("tick", self.sleep, after=1)

    async def fence(self) -> int:
        return current_invocation().fence

    async def catch(self, method: str) -> None:
        try:
            await getattr(self, method)()
        except InvocationFailed:
            self.state.notes.append("declined")

    async def forget(self) -> None:
        self.state.balance += 1
        self.actor(Wallet, "late").deposit(ONE)

    async def misplace(self) -> Decimal:
        self.balance = self.state.balance + 1
        return self.balance

    async def exit(self) -> None:
        sys.exit(3)

    async def boast(self) -> str:
        self.state.balance += 1
        return "x" * 2_000_000

    async def user(self) -> str:
        name = USER.get()
        USER.set("a method")
        return name

    @transactional
    async def users(self) -> list[str]:
        USER.set("the caller")
        return [await self.actor(Rogue, "b").user(), USER.get()]


REFUSALS = {
    "sleep": "sleep has waited, and changed nothing.*OrbitNode",
    "resist": "resist has waited",
    "fan_out": "fan_out has waited",
    "call_plainly": "outside a transaction.*@transactional",
    "call_with_key": "takes no idempotency_key",
    "time": "has no timers.*OrbitNode",
    "fence": "has no fencing token",
    "forget": "the call of Wallet/late.deposit was never awaited",
    "misplace": "self.balance is an attribute.*Assign to self.state.balance",
    "exit": "failed with SystemExit",
    "boast": "nothing was saved: its log entry needs",
    "_private": "there is no method '_private'",
    "slep": "there is no method 'slep'; Rogue has boast, ",
}


@pytest.mark.slow
@pytest.mark.parametrize("method", REFUSALS)
async def test_refused_call_changes_nothing_and_fails_no_call_beside_it(actor_cluster, method):
    group = await actor_cluster(Wallet, Rogue, group=True)
    async with anyio.create_task_group() as tasks:
        for _ in range(3):
            tasks.start_soon(group.actor(Wallet, "ann").deposit, ONE)
        with pytest.raises((InvocationFailed, SaveFailed), match=REFUSALS[method]):
            await group.ref(Rogue, "a").invoke(method)
    await anyio.sleep(10)
    assert await states_of(group) == {"ann": Purse(Decimal(3))}
    assert await states_of(group, Rogue) == {}


@pytest.mark.parametrize("method", ["call_plainly", "call_with_key", "time", "fence"])
async def test_rule_of_the_group_fails_a_method_that_catches_its_error(actor_cluster, method):
    group = await actor_cluster(Wallet, Rogue, group=True)
    with pytest.raises(InvocationFailed, match=REFUSALS[method]):
        await group.actor(Rogue, "a").catch(method)
    assert await states_of(group, Rogue) == {}


class Tidy(Actor[Purse]):
    def __init__(self) -> None:
        self.notes = None

    @cached_property
    def balance(self) -> str:
        return "a property"

    async def use(self) -> str:
        self.notes = "the constructor's"
        self.other = 1
        return self.balance


class Mirror(Actor[Purse]):
    async def use(self) -> str:
        self.state.balance += 1
        self.balance = self.state.balance
        return str(self.balance)


@pytest.mark.parametrize(("actor_class", "result"), [(Tidy, "a property"), (Mirror, "1")])
async def test_attribute_with_the_name_of_a_field_is_allowed_if_no_value_is_lost(actor_cluster, actor_class, result):
    assert await (await actor_cluster(actor_class, group=True)).actor(actor_class, "a").use() == result


async def test_call_of_a_task_after_its_turn_is_refused_and_logged(actor_cluster, caplog):
    group = await actor_cluster(Wallet, Rogue, group=True)
    with pytest.raises(InvocationFailed):
        await group.actor(Rogue, "a").resist()
    await anyio.sleep(2)
    assert "cannot call Wallet/late: the turn of Rogue/a is over" in caplog.text


@pytest.mark.parametrize(
    ("actor_type", "key", "arguments", "text"),
    [
        ("Walet", "ann", [1], "no voter has the actor class 'Walet'"),
        ("Wallet", "ann", ["much"], "invalid argument"),
        ("Wallet", "ann", [1, 2], "do not fit"),
        ("Wallet", "é" * 1_000, [1], "exceed 2,048 characters"),
        ("Wallet", "ann", ["1" * 2_000_000], "the limit is"),
    ],
    ids=["type", "value", "count", "key", "size"],
)
async def test_bad_call_by_name_gets_its_cause(actor_cluster, actor_type, key, arguments, text):
    group = await actor_cluster(Wallet, group=True)
    with pytest.raises(OrbitError, match=text):
        await group.ref(actor_type, key).invoke("deposit", *arguments)
    assert await states_of(group) == {}


async def test_method_sees_no_variable_of_its_caller_or_of_an_earlier_call(actor_cluster):
    rogue = (await actor_cluster(Rogue, group=True)).actor(Rogue, "a")
    USER.set("ann")
    assert [await rogue.user(), await rogue.user()] == ["nobody", "nobody"]
    assert await rogue.users() == ["nobody", "the caller"]


class Stateless(Actor):
    async def ping(self) -> None: ...


class Hooked(Wallet):
    async def on_activate(self) -> None: ...


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"actors": Wallet}, "a list of Actor classes"),
        ({"actors": [Stateless]}, "Stateless has no state.*OrbitNode"),
        ({"actors": [Hooked]}, "Hooked has on_activate.*OrbitNode"),
        ({"actors": {Wallet: 5}}, "a function that takes a reference"),
        ({"actors": [Wallet], "hosts": {"Wallet": "a"}, "participants": {"Wallet": object()}}, "also in participants"),
        ({"participants": {"Wallet": Wallet}}, "pass it in actors="),
        ({"actors": [Wallet], "reminder_timeout": -1}, "reminder_timeout"),
    ],
)
async def test_node_refuses_what_its_group_cannot_run(tmp_path, options, text):
    with pytest.raises(ConfigurationError, match=text):
        EmbeddedNode("a", {"a": "127.0.0.1:1"}, data=tmp_path, **options)
