"""One ``EmbeddedNode`` of the benchmark of everyday calls."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from uuid import uuid4

from benchmarks.workloads import Figures, Workloads, check, repeat
from orbit_net import actors
from orbit_net.model import AddressableReference
from orbit_net.node import EmbeddedNode
from orbit_net.raft import KeyValueStore, ReplicatedKeyValue

from .embedded_rows import ROWS
from .nodes import Place

_TABLE = [{"id": n, "name": f"item {n}", "price": n * 1.5, "tags": ["x", "y"], "open": n % 2 == 0} for n in range(1000)]
_HOSTS = {"OnA": "a", "OnB": "b", "OnC": "c", "Table": "b"}
_Call = Callable[[int], Awaitable[object]]
"""Gets the number of its caller."""


class _Amount:
    def initial(self, actor: AddressableReference) -> int:
        return 0

    def apply(self, amount: int, operation: Any) -> int:
        return amount + operation.operation_data


class _Table:
    def initial(self, actor: AddressableReference) -> dict[str, Any]:
        return {"rows": _TABLE, "changes": 0}

    def apply(self, table: dict[str, Any], operation: Any) -> dict[str, Any]:
        table["changes"] += 1
        return table


async def _echo(request: Any) -> str:
    return request.arguments


def _actors(caller: int, types: tuple[str, ...]) -> list[AddressableReference]:
    return [AddressableReference.of(name, f"{caller}-{number}") for number, name in enumerate(types)]


def _transactions(node: EmbeddedNode) -> dict[str, _Call]:
    coordinator = node.transactions.coordinator
    hot = AddressableReference.of("Replicated", "hot")

    def add_to(*types: str, also: tuple[AddressableReference, ...] = (), is_keyed: bool = False) -> _Call:
        def call(caller: int) -> Awaitable[object]:
            operations = [(actor, "add", 1) for actor in (*_actors(caller, types), *also)]
            if is_keyed:  # short-lived keys, so that the table of keys keeps its size
                return coordinator.transact(operations, idempotency_key=uuid4().hex, idempotency_ttl=1)
            return coordinator.transact(operations)

        return call

    def read(*types: str) -> _Call:
        return lambda caller: coordinator.snapshot(_actors(caller, types))

    return {
        "replicated": add_to("Replicated", "Replicated"),
        "keyed": add_to("Replicated", "Replicated", is_keyed=True),
        "hot": add_to("Replicated", also=(hot,)),
        "hundred replicated": add_to(*["Replicated"] * 100),
        "snapshot replicated": read("Replicated", "Replicated"),
        "mixed": add_to("Replicated", "OnB"),
        "hosted": add_to("OnB", "OnC"),
        "own": add_to("OnA"),
        "hundred hosted": add_to(*["OnB", "OnC"] * 50),
        "table": add_to("Table"),
        "snapshot hosted": read("OnB"),
    }


def _key_value_calls(values: ReplicatedKeyValue) -> dict[str, _Call]:
    async def get(key: str, expected: object, _: int) -> None:
        check(await values.get(key), expected)

    async def lock(caller: int) -> None:
        async with values.lock(f"lock-{caller}"):
            pass

    return {
        "put": lambda caller: values.put(str(caller), caller),
        "put rows": lambda _: values.put("rows", _TABLE),
        "get": partial(get, "0", 0),  # after the rows of put
        "get rows": partial(get, "rows", _TABLE),
        "increment": lambda caller: values.increment(f"counter-{caller}"),
        "lock": lock,
    }


@asynccontextmanager
async def connect(argument: str) -> AsyncGenerator[Workloads, None]:
    async def role(_: float) -> Figures:
        await node.wait_ready()
        return {"leader": node.raft.is_leader()}

    async def invoke(value: object, _: int) -> None:
        check(await client.ref("Echo", "one").invoke("echo", value), [value])

    place = Place.parse(argument)
    amounts = {name: _Amount() for name in ("Replicated", "OnA", "OnB", "OnC")}
    node = EmbeddedNode(
        place.name,
        place.addresses(),
        data=place.folder,
        participants={**amounts, "Table": _Table()},
        hosts=_HOSTS,
        state_machine=KeyValueStore(),
        invoke=_echo,
    )
    async with node, actors.connect(place.address("b")) as client:
        calls = {
            **_transactions(node),
            **_key_value_calls(ReplicatedKeyValue(node.raft)),
            "invoke": partial(invoke, 1),
            "invoke rows": partial(invoke, _TABLE),
        }
        yield {"role": role} | {work: partial(repeat, calls[row.call], row.callers) for work, row in ROWS.items()}
