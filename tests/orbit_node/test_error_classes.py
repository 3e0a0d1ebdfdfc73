"""The exception that a caller gets for one that an actor raises."""

import sys

import anyio
import pytest

from orbit_net._transports.streams.failure import error_of, refusal
from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed
from orbit_net.model import AddressableReference, Invocation, key_of
from support.wallets import Purse, nodes

pytestmark = pytest.mark.anyio


class Declined(InvocationFailed):
    created = 0

    def __init__(self, missing):
        super().__init__(f"{missing} is missing")
        Declined.created += 1


class Expired(Declined):
    def __init__(self):
        super().__init__("a date")
        self.date = "today"

    def __str__(self):
        return self.date


class Careless(InvocationFailed):
    def __init__(self):
        self.args = ("no constructor",)


async def raising(error):
    raise error


class Plain:
    def __init__(self, reference):
        pass

    async def fail(self, names: list[str]) -> None:
        errors = {"base": lambda: InvocationFailed("no"), "declined": lambda: Declined(5), "key": lambda: KeyError("x")}
        errors |= {"expired": Expired, "careless": Careless}
        if len(names) == 1:
            raise errors[names[0]]()
        async with anyio.create_task_group() as outer, anyio.create_task_group():
            outer.start_soon(raising, ExceptionGroup("inner", [errors[name]() for name in names]))


class Durable(Actor[Purse], Plain):
    @transactional
    async def relay(self, names: list[str]) -> None:
        async with anyio.create_task_group() as group:
            group.start_soon(self.actor(Durable, "other").fail, names)


@pytest.mark.parametrize(("kind", "method"), [(Plain, "fail"), (Durable, "fail"), (Durable, "relay")])
@pytest.mark.parametrize(
    ("names", "raised", "reason", "is_logged"),
    [
        (["declined"], Declined, "5 is missing", False),
        (["base", "declined"], InvocationFailed, "no", False),
        (["key", "declined"], Declined, "5 is missing", True),
        (["key", "key"], InvocationFailed, "the invocation failed with KeyError; see the log of its node", True),
        (["expired"], Declined, "a date is missing", False),
        (["careless"], Careless, "no constructor", False),
    ],
)
async def test_actor_error_reaches_the_caller_with_its_class_and_reason(
    caplog, kind, method, names, raised, reason, is_logged
):
    async with nodes(kind) as both:
        with pytest.raises(InvocationFailed) as caught:
            await getattr(both.client.actor(kind), method)(names)
    assert (type(caught.value), caught.value.reason) == (raised, reason)
    assert str(caught.value) == f"{kind.__name__}.{method}: {reason}"
    assert ("KeyError" in caplog.text) == is_logged


def test_error_class_name_from_the_wire_imports_and_constructs_nothing():
    invocation, created = Invocation(AddressableReference("A", key_of(1)), "m"), Declined.created
    known = f"{Declined.__module__}:Declined"
    for classes, kind in [
        ("this:Zen builtins:SystemExit orbit_net.errors:SaveFailed", InvocationFailed),
        (f"newer:Overdrawn {known}", Declined),
    ]:
        assert type(error_of(invocation, refusal("no", classes=classes))) is kind
    assert "this" not in sys.modules
    assert Declined.created == created
