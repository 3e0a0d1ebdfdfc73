"""A field with ``stored_as`` keeps its former name in the store and between nodes."""

from dataclasses import dataclass, field, make_dataclass, replace
from typing import Annotated, NamedTuple, NotRequired, TypedDict

import anyio
import betterproto2
import pytest

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.classes import stored_names
from orbit_net._actors.classes.encoding.values import Converters
from orbit_net._actors.classes.records.editable import validated
from orbit_net.actors import Actor, stored_as
from orbit_net.errors import ConfigurationError
from support.scripted_actors import run, scripted
from support.wallets import ScriptedStore

pytestmark = pytest.mark.anyio

Credit = Annotated[int, stored_as("credit")]


@dataclass
class Plain:
    balance: "Annotated[int, 'other metadata', stored_as('credit')]" = 0


@dataclass(kw_only=True)
class Checked:
    balance: Credit | None = None

    def __post_init__(self):
        assert self.balance != -1


@dataclass
class Swapped:
    left: Annotated[int, stored_as("right {0}")]
    right: Annotated[int, stored_as("left")]


@dataclass
class Inheriting(Plain):
    next: "Inheriting | Plain | None" = None


class Row(TypedDict):
    balance: NotRequired[Credit]


class Pair(NamedTuple):
    balance: Credit


@pytest.mark.parametrize("stored", [False, True])
def test_renamed_field_has_its_stored_name_in_json(stored):
    for kind, value, written in [
        (Plain, Plain(5), {"credit": 5}),
        (Checked, Checked(balance=5), {"credit": 5}),
        (Swapped, Swapped(1, 2), {"right {0}": 1, "left": 2}),
        (Inheriting, Inheriting(1, Inheriting(2)), {"credit": 1, "next": {"credit": 2, "next": None}}),
        (Row, {"balance": 5}, {"credit": 5}),
        (Pair, Pair(5), [5]),
    ]:
        converter = Converters(stored=stored).of(kind)
        assert (converter.encode(value), converter.decode(written)) == (written, value)
    assert {stored_names(kind, ["balance"])["balance"] for kind in (Plain, Checked, Inheriting, Row, Pair)} == {
        "credit"
    }
    assert stored_names(Inheriting, ["next"])["next"] == "next"


def test_invalid_stored_name_is_rejected_with_its_field():
    message = [("a", Credit, betterproto2.field(1, betterproto2.TYPE_INT32))]
    for kind, reason in [
        (make_dataclass("A", [("a", Credit), ("credit", int)]), "A.a and A.credit are both stored as 'credit'"),
        (TypedDict("A", {"a": Credit, "b": Credit}), "A.a and A.b are both stored as 'credit'"),
        (make_dataclass("A", [("a", Annotated[Credit, stored_as("b")])]), "A.a has several stored names"),
        (make_dataclass("A", [("a", list[Credit])]), "the whole field A.a"),
        (make_dataclass("A", [("a", Annotated[str, stored_as("$type")])]), "A.a cannot be stored as"),
        (make_dataclass("A", message, bases=(betterproto2.Message,)), "A.a is a protobuf field"),
    ]:
        with pytest.raises(ConfigurationError, match=reason):
            Converters().of(kind)


def version(*fields):
    """Return an actor class whose state has a union of two classes with these fields, and the first of those."""
    charge, refund = (make_dataclass(name, fields) for name in ("Charge", "Refund"))
    state = make_dataclass("Book", [("entries", list[charge | refund], field(default_factory=list))])

    @stored_as("Books")
    class Books(Actor[state]):
        async def add(self, entry: charge) -> list[charge | refund]:
            self.state.entries = [*map(replace, self.state.entries), entry]
            return self.state.entries

        async def add_later(self, entry: charge) -> None:
            self.set_reminder("add", self.add, entry, after=60)

    return Books, charge


async def test_old_and_new_code_share_state_calls_and_reminders_after_a_rename(actor_cluster):
    (old, old_charge), (new, charge) = version(("credit", int, 0)), version(("balance", Credit, 0), ("note", str, ""))
    store = ScriptedStore()
    cluster = await actor_cluster(old, store=store)
    assert await cluster.actor(new, idempotency_key="k").add(charge(100, "kept")) == [charge(100, "kept")]
    await cluster.actor(old).add_later(old_charge(5))
    await cluster.aclose()
    cluster = await actor_cluster(new, store=store)
    await anyio.sleep(61)
    assert await cluster.actor(new, idempotency_key="k").add(charge(100, "kept")) == [charge(100, "kept")]
    assert await cluster.actor(old).add(old_charge(1)) == [old_charge(100), old_charge(5), old_charge(1)]
    assert store.document("Books")["state"]["entries"][0] == {"credit": 100, "note": "kept", "$type": "Charge"}


async def test_upgrade_hook_and_repair_use_stored_names(actor_cluster):
    upgrade = {1: lambda data: {"credit": data["credit"] * 100}}
    kind, store = scripted(Plain, schema_version=2, upgrade_steps=upgrade), ScriptedStore()
    store.put("Box", {"format": 1, "schema": 1, "state": {"credit": 5}})
    assert await run((await actor_cluster(kind, store=store)).actor(kind), lambda self: self.state) == Plain(500)
    assert validated(ActorDefinition.of(kind), {"credit": 7}, 2, {"credit": 5}).text == '{"credit":7}'
    with pytest.raises(ValueError, match=r"state\.balance: the class has no such field"):
        validated(ActorDefinition.of(kind), {"balance": 7}, 2, {"credit": 5})
