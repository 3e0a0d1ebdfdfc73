"""The application that wrote tests/releases/data/data-*-actors.tar.gz. Its classes and values never change."""

from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from datetime import time as time_of_day
from decimal import Decimal
from enum import Enum, Flag
from typing import Any, Literal, NamedTuple, TypedDict
from uuid import UUID

from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed
from orbit_net.model import Int32Key
from orbit_net.proto.mvccpb import KeyValue


class Status(Enum):
    NEW = "new"
    PAID = "paid"


class Right(Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: float


ORIGIN = Point(0, 0.0)


class Address(TypedDict):
    city: str
    floor: int


@dataclass(frozen=True)
class Line:
    item: str
    price: Decimal


@dataclass
class Card:
    digits: str


@dataclass
class Voucher:
    code: UUID


@dataclass
class Everything:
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
    rights: Right = Right.READ
    size: Literal["s", "m"] = "s"
    point: Point = ORIGIN
    pair: tuple[str, int] = ("", 0)
    address: Address | None = None
    lines: list[Line] = field(default_factory=list)
    tags: set[str] = field(default_factory=set)
    frozen: frozenset[Line] = frozenset()
    by_number: dict[int, list[Line]] = field(default_factory=dict)
    by_status: dict[Status, Decimal] = field(default_factory=dict)
    by_pair: dict[tuple[str, int], date] = field(default_factory=dict)
    payments: list[Card | Voucher | None] = field(default_factory=list)
    anything: Any = None


TEA = Line("tea", Decimal("1.50"))
ID = UUID("12345678-1234-5678-1234-567812345678")
VALUE = Everything(
    True,
    -(2**80),
    0.1 + 0.2,
    "a\0b 'q' \"d\" \\ \n é e\u0301 中 \U0001f600",
    bytes(range(256)),
    Decimal("1234567890123456789.010"),
    ID,
    [
        datetime(2026, 1, 2, 3, 4, 5, 6, UTC),
        datetime(2026, 1, 2, tzinfo=timezone(timedelta(hours=5, minutes=30))),
        datetime(1, 1, 1),
    ],
    date(2024, 2, 29),
    time_of_day(23, 59, 59, 999999),
    timedelta(days=-3, microseconds=7),
    Status.PAID,
    Right.READ | Right.WRITE,
    "m",
    Point(1, -2.5),
    ("p", 2),
    {"city": "Nowhere", "floor": -1},
    [TEA, TEA],
    {"x", "y", ""},
    frozenset({TEA}),
    {7: [TEA], -1: []},
    {Status.PAID: Decimal("1E+3")},
    {("k", 1): date.max},
    [Card("0000"), Voucher(ID), None],
    {"a": [1, 2.0, None, {"b": False}]},
)
MESSAGE = KeyValue(key=b"\0\xff", value=b"v", mod_revision=2**62, lease=-1)
KEYS = [
    "ann",
    "Ann",
    "1",
    1,
    Int32Key(1),
    "#1",
    -(2**63),
    "",
    None,
    "a/b",
    "a%2Fb",
    "a b",
    "a\0b",
    "é",
    "e\u0301",
    "x@y:z+=,",
    "k" * 2000,
]


class Shelf(Actor[Everything]):
    async def put(self, value: Everything) -> None:
        self.state = value

    async def describe(self) -> str:
        return described(self.state)


def described(value):
    """Return a text that also distinguishes equal values of other types, scales and offsets."""
    return ascii({name: sorted(one) if isinstance(one, set) else one for name, one in vars(value).items()})


class Proto(Actor[KeyValue]):
    async def put(self, value: KeyValue) -> None:
        self.state = value

    async def get(self) -> KeyValue:
        return self.state


@dataclass
class Purse:
    balance: int = 0
    fired: list[str] = field(default_factory=list)


class Wallet(Actor[Purse]):
    schema_version = 3
    upgrade_steps = {2: None}  # noqa: RUF012 - a ClassVar of Actor

    async def add(self, amount: int) -> int:
        self.state.balance += amount
        return self.state.balance

    async def buy(self, line: Line, count: int = 1) -> Line:
        self.state.balance -= count
        return line

    async def large(self) -> str:
        self.state.balance += 1
        return "x" * 20_000

    @transactional
    async def pay(self, to: str, amount: int) -> int:
        self.state.balance -= amount
        return await self.actor(Wallet, to).add(amount)

    async def give_then_fail(self, to: str) -> None:
        await self.actor(Wallet, to).add(1)
        raise InvocationFailed("on purpose")

    async def get(self) -> Purse:
        return self.state

    async def delete(self) -> None:
        self.delete_state()

    async def schedule(self) -> None:
        self.set_reminder("once", self._note, "once", TEA, after=1800)
        self.set_reminder("daily", self._note, "daily", TEA, after=1900, every=timedelta(days=1))
        self.set_reminder("pay", self.pay, "payee", 4, after=2000)
        self.set_reminder("far é", self._note, "far", TEA, after=timedelta(days=36_500))
        self.set_reminder("cancelled", self._note, "cancelled", TEA, after=1800)
        self.cancel_reminder("cancelled")

    async def schedule_failing(self) -> None:
        self.set_reminder("failing", self._fail_while_writing, after=0)

    async def cancel(self, names: list[str]) -> list[bool]:
        return [self.cancel_reminder(name) for name in names]

    async def _note(self, name: str, line: Line) -> None:
        self.state.fired.append(f"{name} {line.price}")

    async def _fail_while_writing(self) -> None:
        """Raised when the data was written, so the stored reminder is waiting for a retry."""
        self.state.fired.append("recovered")


ACTORS = [Shelf, Proto, Wallet]
