"""Random annotations of the types that actors support, with values of exactly those types."""

from collections import Counter, OrderedDict
from dataclasses import dataclass, fields, is_dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, StrEnum
from functools import reduce
from operator import or_
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

from orbit_net.actors import stored_as
from orbit_net.proto.orbit.shared import NodeIdProto

Color, Level, Digit = StrEnum("Color", "red"), IntEnum("Level", "LOW"), Enum("Digit", {"ONE": "1", "TWO": 2})
Left, Right = (NamedTuple(name, [("x", int)]) for name in ("Left", "Right"))
Up, Down = (make_dataclass(name, [("x", int)], frozen=True) for name in ("Up", "Down"))
Count, Ratio = TypedDict("Count", {"x": int}), TypedDict("Ratio", {"x": float})

PARIS = ZoneInfo("Europe/Paris")


@dataclass
class Mail:
    address: str

    def __post_init__(self):
        self.address = self.address.lower()


TEXTS = ["red", "1", "true", "null", "2027-01-01", "$type", "$value", "is", "items", ".x", "x", "Up", "as str", "tuple"]
HASHABLE = {
    str: [*TEXTS, "keys", "$keys", "жé😀", "\ud800", '\\u0041"\n '],
    int: [0, 1, 2, 2**70],
    bool: [False, True],
    float: [1.0, 1.5, 0.1, 0.1 + 0.2],
    None: [None],
    bytes: [b"", b"\xb6\xbb\x9e"],
    Decimal: [Decimal(1), Decimal("1.50"), Decimal("1.123456789012345678901234567890123")],
    UUID: [UUID(int=1)],
    date: [date(2027, 1, 1)],
    datetime: [datetime(2027, 1, 1, 9, tzinfo=zone) for zone in (None, UTC, timezone(timedelta(hours=-3)), PARIS)],
    timedelta: [timedelta(seconds=1), timedelta(days=-400, microseconds=1)],
    Literal["red", 1]: ["red", 1],
    Literal[Digit.TWO]: [Digit.TWO],
    **{kind: list(kind) for kind in (Color, Level, Digit)},
    **{kind: [kind(1)] for kind in (Left, Right, Up, Down)},
}
JSON = [1, 1.0, "red", [1], {"x": 1}, {"$type": "Up", "x": 1}, {"$type": "as str", "$value": "red"}]
OTHERS = {
    # The last two are in the hour that the clocks repeat, and in the one that they skip.
    datetime: [
        *HASHABLE[datetime],
        datetime(2027, 10, 31, 2, 30, tzinfo=PARIS, fold=1),
        datetime(2027, 3, 28, 2, 30, tzinfo=PARIS),
    ],
    time: [time(9), time(9, tzinfo=UTC), time(9, tzinfo=PARIS)],
    Count: [{"x": 1}],
    Ratio: [{"x": 1.0}],
    Counter[str]: [Counter("aab")],
    Mail: [Mail("Ann@example.com")],
    NodeIdProto: [NodeIdProto(key="é")],
    Any: JSON,
}


def random_type(random, depth, *, hashable=False, anything=JSON, has_unions=True):
    """Return an annotation, and a function that makes a value of exactly its types. ``anything`` is for ``Any``."""

    def inner(depth, *, hashable):
        return random_type(random, depth, hashable=hashable, anything=anything, has_unions=has_unions)

    kinds = ["leaf", "tuple", "pair", "set"] + ["union"] * 2 * has_unions + ["list", "dict", "class"] * (not hashable)
    kind = random.choice(kinds) if depth else "leaf"
    if kind == "leaf":
        leaves = HASHABLE if hashable else HASHABLE | OTHERS | {Any: anything}
        annotation, values = random.choice(list(leaves.items()))
        return type(None) if annotation is None else annotation, lambda: random.choice(values)
    if kind == "union":
        members = [inner(depth - 1, hashable=hashable) for _ in range(random.randint(2, 4))]
        return reduce(or_, [one for one, _ in members]), lambda: random.choice(members)[1]()
    item, make = inner(depth - 1, hashable=hashable or kind == "set")
    if kind == "pair":
        second, make_second = inner(0, hashable=hashable)
        return tuple[item, second], lambda: (make(), make_second())
    if kind == "class":
        made = make_dataclass(random.choice("AB"), [("y", Annotated[item, stored_as("x")])])
        return made, lambda: made(make())
    if kind == "dict":
        key, make_key = inner(random.randrange(2), hashable=True)
        mapping = random.choice([dict, dict, OrderedDict])
        return mapping[key, item], lambda: mapping((make_key(), make()) for _ in range(random.randrange(3)))
    container = {"tuple": tuple, "list": list, "set": frozenset if hashable else random.choice([set, frozenset])}[kind]
    annotation = tuple[item, ...] if container is tuple else container[item]
    return annotation, lambda: container(make() for _ in range(random.randrange(3)))


def described(value):
    """Return a form that differs for equal values of other types or time zones."""
    if isinstance(value, (set, frozenset)):
        return type(value), sorted(repr(described(one)) for one in value)
    if isinstance(value, (list, tuple, dict)):
        return type(value), [described(one) for one in (value.items() if isinstance(value, dict) else value)]
    if is_dataclass(value):
        return type(value), [described(getattr(value, one.name)) for one in fields(value)]
    return type(value), repr(value)
