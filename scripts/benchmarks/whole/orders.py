"""The indexed actor class of the benchmarks, and its queries and loads."""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

from benchmarks.workloads import check
from orbit_net.actors import Actor, index

from .wallets import Call

STORED = 10_000
_ACCOUNTS = 100
_ITEMS = 50
_PAGE = 20
_FIRST = datetime(2026, 1, 1, tzinfo=UTC)
_LATEST = {"order_by": "placed", "reverse": True, "limit": _PAGE}
_BY_INDEX = {"where": {"account": "account 7"}}
_WITHOUT_INDEX = {"where": {"item": "item 7"}}


@dataclass
class Details:
    account: str = ""
    item: str = ""
    cents: int = 0
    placed: datetime = _FIRST
    status: str = "paid"


@index("account", "placed")
class Order(Actor[Details]):
    async def cancel(self) -> None:
        self.state.status = "cancelled"


def _rows() -> Iterator[tuple[str, Details]]:
    """Yield all orders with a new price, so that each load changes them."""
    cents = random.randrange(10**8, 10**9)
    for number in range(STORED):
        placed = _FIRST + timedelta(seconds=number)
        yield f"order-{number}", Details(f"account {number % _ACCOUNTS}", f"item {number % _ITEMS}", cents, placed)


def write_file(path: Path) -> None:
    """Write all orders for ``orbit-net state import``."""
    with path.open("w", encoding="utf-8") as file:
        for key, details in _rows():
            line = {"type": "Order", "key": key, "state": asdict(details)}
            print(json.dumps(line, default=datetime.isoformat), file=file)


def calls_through(cluster: Any) -> dict[str, Call]:
    """Return the calls through a node or an async client."""

    async def get(caller: int) -> None:
        check((await cluster.get(Order, f"order-{caller}")).status, "paid")

    async def latest(where: dict[str, Any], _: int) -> None:
        check(len([row async for row in cluster.scan(Order, **where, **_LATEST)]), _PAGE)

    async def count(_: int) -> None:
        check(await cluster.count(Order, **_BY_INDEX, order_by="placed"), STORED // _ACCOUNTS)

    async def load(_: int) -> None:
        check(await cluster.load(Order, _rows(), replace=True), STORED)

    return {
        "get": get,
        "latest": partial(latest, _BY_INDEX),
        "latest without index": partial(latest, _WITHOUT_INDEX),
        "count": count,
        "load": load,
    }


def blocking_calls_through(cluster: Any) -> dict[str, Callable[[int], object]]:
    """Return the calls through a blocking client."""
    return {
        "get": lambda caller: check(cluster.get(Order, f"order-{caller}").status, "paid"),
        "latest": lambda _: check(len(list(cluster.scan(Order, **_BY_INDEX, **_LATEST))), _PAGE),
        "load": lambda _: check(cluster.load(Order, _rows(), replace=True), STORED),
    }
