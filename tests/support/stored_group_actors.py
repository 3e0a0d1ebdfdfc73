"""The classes and values with which a release has written ``data-*-group-actors.tar.gz``. Do not change them."""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from datetime import time as time_of_day
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID
from zoneinfo import ZoneInfo

from orbit_net.actors import Actor, stored_as, transactional
from orbit_net.errors import InvocationFailed
from orbit_net.model import Int32Key
from orbit_net.proto.mvccpb import KeyValue


class Status(Enum):
    NEW = "new"
    PAID = "paid"


class Level(IntEnum):
    LOW = 1
    HIGH = 2


class Right(Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: float


class Address(TypedDict):
    city: str
    floor: int


@dataclass(frozen=True)
class Line:
    item: str
    price: Decimal


@dataclass
class Charge:
    amount: int


@dataclass
class Refund:  # only its stored name tells it from a Charge
    amount: int


@dataclass
class Everything:
    nothing: None = None
    flag: bool = False
    number: int = 0
    ratio: float = 0.0
    text: str = ""
    raw: bytes = b""
    money: Decimal = Decimal(0)
    identity: UUID | None = None
    moments: list[datetime] = field(default_factory=list)
    day: date | None = None
    hour: time_of_day | None = None
    span: timedelta = timedelta(0)
    status: Status = Status.NEW
    level: Level = Level.LOW
    rights: Right = Right.READ
    size: Literal["s", "m"] = "s"
    point: Point = field(default=Point(0, 0.0))
    pair: tuple[str, int] = ("", 0)
    numbers: tuple[int, ...] = ()
    address: Address | None = None
    message: KeyValue | None = None
    lines: list[Line] = field(default_factory=list)
    sequence: Sequence[date] = field(default_factory=list)
    tags: set[str] = field(default_factory=set)
    frozen: frozenset[Line] = frozenset()
    by_number: dict[int, list[Line]] = field(default_factory=dict)
    by_status: Mapping[Status, Decimal] = field(default_factory=dict)
    by_pair: dict[tuple[str, int], date] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=Counter)
    ordered: dict[str, int] = field(default_factory=OrderedDict)
    groups: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    entries: list[Charge | Refund | None] = field(default_factory=list)
    either: list[Decimal | str] = field(default_factory=list)
    renamed: Annotated[int, stored_as("former")] = 0
    anything: Any = None


TEA = Line("tea", Decimal("1.50"))
ID = UUID("12345678-1234-5678-1234-567812345678")
MESSAGE = KeyValue(key=b"\0\xff", value=b"v", mod_revision=2**62, lease=-1)
MOMENTS = [
    datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
    datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=5, minutes=30))),
    datetime(2025, 10, 26, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Rome")),
    datetime(1, 1, 1),
]
VALUE = Everything(
    None,
    True,
    -(2**80),
    0.1 + 0.2,
    "a\0b 'q' \"d\" \\ \n é e\u0301 中 \U0001f600",
    bytes(range(256)),
    Decimal("1234567890123456789.010"),
    ID,
    MOMENTS,
    date(2024, 2, 29),
    time_of_day(23, 59, 59, 999999),
    timedelta(days=-3, microseconds=7),
    Status.PAID,
    Level.HIGH,
    Right.READ | Right.WRITE,
    "m",
    Point(1, -2.5),
    ("p", 2),
    (3, 2, 1),
    {"city": "Nowhere", "floor": -1},
    MESSAGE,
    [TEA, TEA],
    [date.min],
    {"x", "y", ""},
    frozenset({TEA}),
    {7: [TEA], -1: []},
    {Status.PAID: Decimal("1E+3")},
    {("k", 1): date.max},
    Counter(b=2, a=1),
    OrderedDict(z=1, a=2),
    defaultdict(list, g=[1]),
    [Refund(1), Charge(1), None],
    [Decimal(12), "twelve"],
    5,
    {"a": [1, 2.0, None, {"b": False}], "t": (1, "tuple")},
)
KEYS = [
    "ann",
    "Ann",
    "1",
    1,
    Int32Key(1),
    "#1",
    -(2**63),
    2**63 - 1,
    "",
    None,
    ID,
    "a/b",
    "a%2Fb",
    "a\0b",
    "é",
    "e\u0301",
    "k" * 2000,
]


class Shelf(Actor[Everything]):
    async def put(self, value: Everything) -> None:
        self.state = value
        self.state.anything["t"] = (1, "tuple")  # as an argument, it has become a list

    async def describe(self) -> dict[str, str]:
        return described(self.state)


def described(value):
    """Return a text of each field, which also tells apart equal values of other types, scales and time zones."""
    return {name: ascii(sorted(one) if isinstance(one, set) else one) for name, one in vars(value).items()}


class Proto(Actor[KeyValue]):
    async def put(self, value: KeyValue) -> None:
        self.state = value

    async def get(self) -> KeyValue:
        return self.state


@dataclass
class Purse:
    euros: Decimal = Decimal(0)
    fired: list[str] = field(default_factory=list)


def cents_to_euros(data):
    data["euros"] = str(Decimal(data.pop("cents")) / 100)
    return data


class Wallet(Actor[Purse]):
    schema_version = 2
    upgrade_steps = {1: cents_to_euros}  # noqa: RUF012 - a ClassVar of Actor

    async def add_cents(self, cents: int) -> Purse:
        self.state.euros += Decimal(cents) / 100
        return self.state

    async def add(self, euros: int) -> int:
        self.state.euros += euros
        return int(self.state.euros)

    async def buy(self, line: Line, count: int = 1) -> list[Line]:
        self.state.euros -= count
        return [line] * count

    async def large(self) -> str:
        self.state.euros += 1
        return "x" * 20_000

    @transactional
    async def pay(self, to: str, euros: int) -> int:
        self.state.euros -= euros
        return await self.actor(Wallet, to).add(euros)

    @transactional
    async def pay_and_fail(self, to: str) -> None:
        await self.actor(Wallet, to).add(1)
        raise InvocationFailed("on purpose")

    async def get(self) -> Purse:
        return self.state

    async def delete(self) -> None:
        self.delete_state()

    async def cancel(self, names: list[str]) -> list[str]:
        return [name for name in names if self.cancel_reminder(name)]

    async def _note(self, name: str, line: Line) -> None:
        self.state.fired.append(f"{name} {line.price}")

    async def _fail_during_the_outage(self) -> None:
        self.state.fired.append("recovered")


@dataclass
class Card:
    name: str = ""


class Customer(Actor[Card]):
    async def join(self, name: str) -> None:
        self.state.name = name


ACTORS = [Shelf, Proto, Wallet, Customer]
