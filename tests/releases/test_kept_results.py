"""Results that 0.14.0 has kept for an idempotency key stay readable, with their mark."""

import json
from dataclasses import dataclass

import pytest

from orbit_net._actors.classes.definition import ActorDefinition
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
