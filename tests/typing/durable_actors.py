"""What mypy and pyright must make of durable actors (``make types``); never run."""

from dataclasses import dataclass
from decimal import Decimal
from typing import assert_type

from orbit_net.actors import Actor, ActorNode, ClusterClient, reentrant, transactional
from orbit_net.node import EmbeddedNode


@dataclass
class Purse:
    balance: Decimal = Decimal(0)


class Wallet(Actor[Purse]):
    @reentrant
    async def balance(self) -> Decimal:
        assert_type(self.state, Purse)
        return self.state.balance

    @transactional
    async def copy(self, other: str) -> None:
        self.state = Purse(await self.actor(Wallet, other).balance())
        self.set_reminder("again", self.copy, other, after=60)


class Stateless(Actor):
    async def ping(self) -> None: ...


async def call(node: ActorNode) -> None:
    wallet = node.actor(Wallet, "ann", idempotency_key="k")
    assert_type(await wallet.balance(), Decimal)
    await wallet.copy(5)  # type: ignore[arg-type]
    await node.actor(Stateless).ping()


async def call_a_group(actors: EmbeddedNode | ClusterClient) -> None:
    assert_type(await actors.actor(Wallet, "ann").balance(), Decimal)
    await actors.actor(Wallet, "ann").copy(5)  # type: ignore[arg-type]
    await actors.actor(Wallet, "ann").cpy("bob")  # type: ignore[attr-defined]
    async for _, purse in actors.scan(Wallet):
        assert_type(purse, Purse)
    async for _, purse in actors.scan(Wallet, where={"balance": 1}, order_by="balance", reverse=True, limit=20):
        assert_type(purse, Purse)
    actors.scan(Wallet, limt=20)  # type: ignore[call-overload]
    assert_type(await actors.get(Wallet, "ann"), Purse | None)
    assert_type(await actors.count(Wallet, where={"balance": 1}), int)
    async for _, changed in actors.watch(Wallet, key="ann", initial=False):
        assert_type(changed, Purse | None)
