"""Orders with fields of many types, random queries of them, and the results of those by plain Python."""

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from typing import Annotated, Literal
from urllib.parse import quote
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest

from orbit_net.actors import Actor, index, stored_as
from orbit_net.errors import DecodeError
from orbit_net.model import NoKey

NIGHT = datetime(2026, 10, 25, tzinfo=UTC)
"""An hour later, the clocks of Berlin go back."""


class Status(Enum):
    SHIPPED = 10
    UNPAID = 2
    LOST = "lost"


@dataclass
class Details:
    account: Annotated[str, stored_as("customer")] = ""
    placed: datetime | None = None
    total: Decimal = Decimal(0)
    status: Status = Status.UNPAID
    size: Literal["s", "m", None] = None
    token: UUID | None = None
    opens: time = time(0)


class Order(Actor[Details]):
    async def put(self, details: Details) -> None:
        self.state = details

    async def remove(self) -> None:
        self.delete_state()

    async def plan(self) -> None:
        self.set_reminder("later", self.put, Details("a secret argument"), after=timedelta(days=3_000))


@stored_as("Order.Indexed")  # its IDs sort between that of the Order without a key and the others
@index("account", "placed")
@index("status", "account", "total")
@index("placed")
@index("size")
class IndexedOrder(Order):
    pass


_MOMENTS = [NIGHT + timedelta(minutes=minutes) for minutes in (30, 45, 90)]
VALUES = {
    "account": ["", "ann", "anna", "zoë"],
    "placed": [
        None,
        *_MOMENTS,
        *(each.astimezone(ZoneInfo("Europe/Berlin")) for each in _MOMENTS),
        datetime(9999, 1, 1),
    ],
    "total": [Decimal(text) for text in ("-3", "0", "9.5", "10", "10.00", "1E+2")],
    "status": list(Status),
    "size": ["s", "m", None],
    "token": [None, UUID(int=9), UUID(int=1 << 100)],
    "opens": [time(0), time(23), time(9, tzinfo=UTC), time(10, tzinfo=timezone(timedelta(hours=2)))],
}
STRINGS = ["", "é", "eu", "eu 1", "eu/2", "#7", *(f"{region}-{n}" for region in ("eu", "us") for n in range(8, 13))]
KEYS = [None, 9, 10, *STRINGS]
_SHAPES = [
    (["account"], "placed"),
    (["account", "status"], "total"),
    (["placed", "account"], None),
    ([], "placed"),
    (["size"], None),
    ([], "size"),
    ([], None),
]


def random_details(random):
    return Details(**{name: random.choice(values) for name, values in VALUES.items()})


def random_filters(random):
    """Return arguments of ``count()``. More than half of them fit an index."""
    names, order_by = random.choice(_SHAPES)
    if random.random() < 0.3:
        names = random.sample(list(VALUES), random.randrange(2))
        order_by = random.choice([None, *VALUES])
    filters = {"where": {name: random.choice(VALUES[name]) for name in names}, "order_by": order_by}
    for bound in ("start", "stop"):
        if order_by and random.random() < 0.3:
            filters[bound] = random.choice(VALUES[order_by])
    if random.random() < 0.2:
        filters["prefix"] = random.choice(["eu", "eu-1", "é", "x"])
    return filters


def _rank(value):
    if isinstance(value, Status):
        return 1, isinstance(value.value, str), value.value
    if isinstance(value, datetime):
        return (1, False, value) if value.tzinfo is None else (1, True, value.astimezone(UTC))
    if isinstance(value, time):
        return 1, value.tzinfo is not None, value
    return (0,) if value is None else (1, value)


def _id(key):
    if key is None:
        return ""
    return f"/#{key}" if isinstance(key, int) else f"/{quote(key, safe='')}"


def expected_rows(orders, *, where, order_by, prefix="", start=None, stop=None, reverse=False):
    def is_selected(key, details):
        value = getattr(details, order_by) if order_by else None
        return (
            (not prefix or (isinstance(key, str) and key.startswith(prefix)))
            and all(_rank(getattr(details, name)) == _rank(where[name]) for name in where)
            and (start is None or _rank(value) >= _rank(start))
            and (stop is None or (value is not None and _rank(value) < _rank(stop)))
        )

    rows = sorted((row for row in orders.items() if is_selected(*row)), key=lambda row: _id(row[0]))
    if order_by:
        rows.sort(key=lambda row: _rank(getattr(row[1], order_by)))
    return rows[::-1] if reverse else rows


def _lacks_comparable_times(orders, filters):
    order_by = filters["order_by"]
    if order_by not in ("placed", "opens"):
        return False
    rows = expected_rows(orders, where={}, order_by=None, prefix=filters.get("prefix", ""))
    values = [getattr(details, order_by) for _, details in rows]
    stored = {value.tzinfo is None for value in values if value is not None}
    given = {filters[bound].tzinfo is None for bound in ("start", "stop") if filters.get(bound) is not None}
    return bool(stored and given - stored)


async def rows_of(actors, actor_type=Order, **query):
    return [row async for row in actors.scan(actor_type, **query)]


async def check_random_query(random, orders, readers):
    """Compare a query, its pages, its count and a ``get()`` on each pair of a reader and a class. Return its size."""
    filters = random_filters(random)
    if _lacks_comparable_times(orders, filters):
        for reader, kind in readers:
            with pytest.raises(DecodeError, match="time zone"):
                await reader.count(kind, **filters)
        return 0
    has_integers = any(isinstance(key, int) for key, _ in expected_rows(orders, **filters))
    reverse = random.random() < 0.5 and bool(filters["order_by"] or not has_integers)
    expected = expected_rows(orders, **filters, reverse=reverse)
    limit = random.randrange(6)
    first = random.randrange(len(expected) + 1)
    after = None
    if first:
        last, details = expected[first - 1]
        after = (getattr(details, filters["order_by"]), last) if filters["order_by"] else last
        after = NoKey() if after is None else after
        after = (None, NoKey()) if after == (None, None) else after
    key = random.choice(KEYS)
    for reader, kind in readers:
        place = reader, kind, filters, reverse, limit, after
        # By their text, since a time in the repeated hour equals none in another zone.
        assert repr(await rows_of(reader, kind, **filters, reverse=reverse)) == repr(expected), place
        page = await rows_of(reader, kind, **filters, reverse=reverse, limit=limit, after=after)
        assert repr(page) == repr(expected[first : first + limit]), place
        assert await reader.count(kind, **filters) == len(expected), place
        assert repr(await reader.get(kind, key)) == repr(orders.get(key)), place
    return len(expected)


async def change_at_random(random, orders, writers, key):
    """Store, delete or only remind one actor, on each pair of a caller and a class, and in ``orders``."""
    method = random.choice(["put"] * 5 + ["remove", "plan"])
    arguments = [random_details(random)] if method == "put" else []
    for writer, kind in writers:
        await getattr(writer.actor(kind, key), method)(*arguments)
    if method == "put":
        orders[key] = arguments[0]
    elif method == "plan":
        orders.setdefault(key, Details())
    else:
        orders.pop(key, None)
