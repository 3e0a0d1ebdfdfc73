"""Calls as programs make them, with the code that is generated from shop.proto.

The server builds each reply and the client reads every field, so that a lazy decoder pays for what a program uses.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from importlib import import_module
from random import Random
from types import SimpleNamespace
from typing import Any

from ..workloads import Workloads, check, repeat, trace_headers

_ROWS = [
    (f"order-{n:08}", f"customers/{n % 100 * 7919}", n % 100 * 131, datetime(2026, 1, 1, 12, n % 60, tzinfo=UTC))
    for n in range(1_000)
]
_FLOATS = [n / 7 for n in range(1_536)]
_TOKEN = "Bearer " + "eyJhbGciOiJSUzI1NiJ9" * 30
_LIST, _EMBED = "/shop.Shop/List", "/shop.Shop/Embed"


class Handlers:
    """The methods of the service, for the message classes of the module ``shop``."""

    def __init__(self, shop: Any, paid: Any) -> None:
        self._shop, self._paid = shop, paid
        self._states = [type(paid)(number) for number in range(3)]

    async def list(self, query: Any, context: Any = None) -> Any:
        if query.filter == "varied":
            return self._varied_page()
        order, money, paid = self._shop.Order, self._shop.Money, self._paid
        orders = [
            order(
                id=name,
                customer=customer,
                state=paid,
                total=money(currency="EUR", units=units),
                created=created,
                tags=["a", "bc"],
                labels={"k": "v"},
            )
            for name, customer, units, created in _ROWS[: query.page_size]
        ]
        return self._shop.Page(orders=orders, next="x")

    def _varied_page(self) -> Any:
        order, money, states = self._shop.Order, self._shop.Money, self._states
        orders = [
            order(
                id=name,
                customer=customer,
                state=states[state],
                total=money(currency="EUR", units=units, nanos=nanos),
                created=created,
                tags=tags,
                labels=labels,
            )
            for name, customer, state, units, nanos, created, tags, labels in _varied_rows()
        ]
        return self._shop.Page(orders=orders, next="x")

    async def embed(self, query: Any, context: Any = None) -> Any:
        values = _matrix() if query.filter == "numpy" else [_FLOATS] * query.page_size
        return self._shop.Vectors(vectors=[self._shop.Vector(values=self._row(row)) for row in values])

    def _row(self, row: Any) -> Any:
        # protobuf takes a list several times faster than an array
        return row.tolist() if hasattr(self._shop, "DESCRIPTOR") and not isinstance(row, list) else row


@cache
def _varied_rows() -> list[tuple[Any, ...]]:
    """Return the values of 100 rows that differ in their lengths and in which fields are set."""
    chance = Random(1)

    def word() -> str:
        return "".join(chance.choices("abcdefghijklmnopqrstuvwxyzé", k=chance.randint(1, 16)))

    return [
        (
            name,
            f"{word()} {word()}",
            chance.randrange(3),
            chance.randrange(10 ** chance.randint(1, 8)),
            chance.choice([0, 990_000_000]),
            created + timedelta(seconds=chance.random() * 1e7),
            [word() for _ in range(chance.randrange(4))],
            {word(): word() for _ in range(chance.randrange(3))},
        )
        for name, _, _, created in _ROWS[:100]
    ]


@cache
def _matrix() -> Any:
    return import_module("numpy").array([_FLOATS] * 16, "float32")


def new_metadata() -> tuple[tuple[str, str], ...]:
    """Return the token and new trace headers."""
    return ("authorization", _TOKEN), *trace_headers()


def _workloads(query: Any, list_orders: Any, embed: Any, *, pb2: bool) -> Workloads:
    def call(method: Any, size: int, only: str = "state=PAID") -> Any:
        return method(query(parent="shops/1", page_size=size, filter=only), timeout=30, metadata=new_metadata())

    async def rows(size: int, _: int) -> None:
        read = [
            (
                order.id,
                order.customer,
                order.state,
                order.total.currency,
                order.total.units,
                order.created.ToDatetime() if pb2 else order.created,
                list(order.tags),
                order.labels["k"],
            )
            for order in (await call(list_orders, size)).orders
        ]
        check(len(read), size)

    async def varied_rows(_: int) -> None:
        read = [
            (
                order.id,
                order.customer,
                order.state,
                order.total.currency,
                order.total.units,
                order.total.nanos,
                order.created.ToDatetime() if pb2 else order.created,
                list(order.tags),
                dict(order.labels),
            )
            for order in (await call(list_orders, 100, "varied")).orders
        ]
        check(len(read), 100)

    async def vectors(_: int) -> None:
        check(len([list(vector.values) for vector in (await call(embed, 16)).vectors]), 16)

    async def arrays(_: int) -> None:
        as_array = import_module("numpy").asarray
        check([as_array(one.values, "float32") for one in (await call(embed, 16, "numpy")).vectors][15][7], 1)

    callers = {1: 32, 20: 32, 100: 8, 1_000: 2}
    return {
        "one-row": partial(repeat, partial(rows, 1), 1),
        **{f"rows-{size}": partial(repeat, partial(rows, size), callers[size]) for size in callers},
        "varied-100": partial(repeat, varied_rows, callers[100]),
        "vectors": partial(repeat, vectors, 8),
        "numpy": partial(repeat, arrays, 8),
    }


@asynccontextmanager
async def _serve_ours(package: str) -> AsyncGenerator[str, None]:
    from orbit_net.server import Server

    shop, services = import_module(f"{package}.shop"), import_module(f"{package}.shop.services")

    class Shop(Handlers, services.ShopBase):
        pass

    async with Server([Shop(shop, shop.State.PAID)]) as server:
        yield (await server.listen("127.0.0.1:0"))[0]


@asynccontextmanager
async def _connect_ours(package: str, address: str) -> AsyncGenerator[Workloads, None]:
    from orbit_net.client import Channel

    async with Channel(address) as channel:
        stub = import_module(f"{package}.shop.services").ShopStub(channel)
        yield _workloads(import_module(f"{package}.shop").Query, stub.list, stub.embed, pb2=False)


@asynccontextmanager
async def _serve_pb2() -> AsyncGenerator[str, None]:
    import shop_pb2 as shop
    from grpclib.const import Cardinality, Handler

    from orbit_net.server import Server, Service

    class Shop(Handlers, Service):
        def __mapping__(self) -> dict[str, Handler]:
            return {
                path: Handler(self._unary_unary(method), Cardinality.UNARY_UNARY, shop.Query, reply)
                for path, method, reply in ((_LIST, self.list, shop.Page), (_EMBED, self.embed, shop.Vectors))
            }

    async with Server([Shop(shop, shop.STATE_PAID)]) as server:
        yield (await server.listen("127.0.0.1:0"))[0]


@asynccontextmanager
async def _connect_pb2(address: str) -> AsyncGenerator[Workloads, None]:
    import shop_pb2 as shop

    from orbit_net.client import Channel, Stub

    def method(path: str, reply: type) -> Any:
        return lambda query, **options: stub._unary_unary(path, query, reply, **options)

    async with Channel(address) as channel:
        stub = Stub(channel)
        yield _workloads(shop.Query, method(_LIST, shop.Page), method(_EMBED, shop.Vectors), pb2=True)


@asynccontextmanager
async def _serve_grpcio() -> AsyncGenerator[str, None]:
    import grpc
    import shop_pb2 as shop
    from shop_pb2_grpc import add_ShopServicer_to_server

    handlers, server = Handlers(shop, shop.STATE_PAID), grpc.aio.server()
    methods = SimpleNamespace(List=handlers.list, Embed=handlers.embed, Watch=None, Publish=None)
    add_ShopServicer_to_server(methods, server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    yield f"127.0.0.1:{port}"
    await server.stop(grace=None)


@asynccontextmanager
async def _connect_grpcio(address: str) -> AsyncGenerator[Workloads, None]:
    import grpc
    from shop_pb2 import Query
    from shop_pb2_grpc import ShopStub

    async with grpc.aio.insecure_channel(address) as channel:
        stub = ShopStub(channel)
        yield _workloads(Query, stub.List, stub.Embed, pb2=True)


OURS, ARRAYS = (
    SimpleNamespace(serve=partial(_serve_ours, package), connect=partial(_connect_ours, package))
    for package in ("ours", "arrays")
)
PB2 = SimpleNamespace(serve=_serve_pb2, connect=_connect_pb2)
GRPCIO = SimpleNamespace(serve=_serve_grpcio, connect=_connect_grpcio)
