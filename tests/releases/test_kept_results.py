"""Results that 0.14.0 has kept for an idempotency key stay readable, with their mark."""

import json
from contextlib import nullcontext
from dataclasses import dataclass

import pytest

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.conversion import Mismatch
from orbit_net._actors.classes.encoding.unknown_fields import UnknownFields
from orbit_net._actors.classes.results import read_result
from orbit_net.actors import Actor


@dataclass
class Purse:
    cents: int = 0


@dataclass
class Receipt:
    number: int


class Wallet(Actor[Purse]):
    schema_version = 2
    upgrade_steps = {1: lambda data: {"cents": data["euros"] * 100}}  # noqa: RUF012

    async def read(self) -> Purse: ...

    async def pay(self) -> Receipt: ...


@pytest.mark.parametrize(
    ("method", "kept", "expected"),
    [
        ("read", '["$orbit.result",1,"state",{"euros":5}]', Purse(500)),
        ("pay", '["$orbit.result",1,"b970b205fe38",{"number":7}]', Receipt(7)),
        ("pay", '{"number":7}', Receipt(7)),
    ],
    ids=["state", "unchanged class", "without a mark"],
)
def test_kept_result_of_an_earlier_schema_version_is_read(method, kept, expected):
    definition = ActorDefinition.of(Wallet)
    assert read_result(definition, definition.method(method), json.loads(kept), UnknownFields) == expected


@pytest.mark.parametrize("version", [1, 2])
def test_kept_result_has_the_version_of_another_actor_whose_state_it_contains(version):
    class Bank(Actor):
        async def wallet(self) -> Purse: ...

    definition = ActorDefinition.of(Bank)
    kept = ["$orbit.result", 1, f"faf174996a34 0596a75ec14b={version}", {"cents": 7}]
    with pytest.raises(Mismatch, match="Wallet in schema version 1") if version == 1 else nullcontext():
        assert read_result(definition, definition.method("wallet"), kept, UnknownFields) == Purse(7)
