"""A proxy converts a result like :func:`read_result`, whichever shortcut it takes."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from orbit_net._actors.classes.definition import ActorDefinition
from orbit_net._actors.classes.encoding.conversion import IGNORE_UNKNOWN, is_same
from orbit_net._actors.classes.encoding.trailer import tags_after
from orbit_net._actors.classes.encoding.unknown_fields import DroppedFields
from orbit_net._actors.classes.header import FROM_PROXY
from orbit_net._actors.classes.results import passed_result, read_result, result_text
from orbit_net._actors.client.typed_ref import TypedRef
from orbit_net._base.strict_json import read_json
from orbit_net.actors import Actor
from orbit_net.model import AddressableReference


@dataclass
class Card:
    number: str


@dataclass
class Cash:
    number: str


NINE = datetime(2030, 3, 27, 9, tzinfo=ZoneInfo("Europe/Paris"))
RESULTS = [
    *[(None, None), (int, 1), (str, "null"), (bool, True), (float, 1), (int | None, None), (Decimal, Decimal("1.50"))],
    *[(Decimal | int, 30), (int | Decimal, Decimal(30)), (int | datetime, NINE), (datetime | str, "now")],
    *[(list[Card], [Card("1")]), (Card | Cash, Cash("1")), (Card | None, None), (dict[int, datetime], {1: NINE})],
    *[(Any, (1, {2: 3})), (list[Any], ["$orbit.result", 1, "state", 2]), (set[int], {1, 2})],
]


@pytest.mark.parametrize(("annotation", "value"), RESULTS, ids=str)
def test_result_is_the_same_as_text_and_as_a_passed_value(annotation, value):
    class Source(Actor):
        async def get(self) -> annotation: ...

    definition = ActorDefinition.of(Source)
    method = definition.method("get")
    text = result_text(definition, method, value, FROM_PROXY, None)
    tree = tags_after(text) if text[-1].isspace() else None
    expected = read_result(definition, method, read_json(text), lambda: IGNORE_UNKNOWN, tree)
    ref = TypedRef(None, definition, AddressableReference.of("Source", "a"), DroppedFields(), None)
    assert is_same(ref._result_of(method, text), expected)
    assert is_same(ref._result_of(method, passed_result(definition, method, value, None)), expected)
