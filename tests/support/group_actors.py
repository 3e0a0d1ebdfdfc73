"""Actor classes for the tests of a Raft group's actors, and a group of nodes that run them."""

from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from decimal import Decimal

import anyio

from orbit_net.actors import Actor, connect, reentrant, transactional
from orbit_net.errors import InvocationFailed
from support.replicated_nodes import bank


class TooPoor(InvocationFailed):
    pass


@dataclass
class Purse:
    balance: Decimal = Decimal(0)
    notes: list[str] = field(default_factory=list)


class Wallet(Actor[Purse]):
    async def deposit(self, amount: Decimal) -> Decimal:
        self.state.balance += amount
        if self.state.balance < 0:
            raise TooPoor("not enough money")
        return self.state.balance

    @transactional
    async def pay(self, to: str, amount: Decimal) -> Decimal:
        await self.actor(Wallet, to).deposit(amount)
        return await self.deposit(-amount)

    async def note(self, text: str) -> None:
        self.state.notes.append(text)

    async def read(self) -> Purse:
        return self.state

    @reentrant
    async def peek(self) -> Purse:
        return self.state

    async def close(self) -> None:
        self.delete_state()

    async def note_later(self, text: str, after: float, seconds: float = 0.0) -> None:
        self.set_reminder(text, self._note_slowly, text, seconds, after=after)

    async def _note_slowly(self, text: str, seconds: float) -> None:
        await anyio.sleep(seconds)
        self.state.notes.append(text)


@asynccontextmanager
async def wallets(root, names="abc", **options):
    """Yield the nodes of a ``Bank`` that run ``Wallet``, and no participant."""
    async with bank(root, names, **{"participants": None, "actors": [Wallet], **options}) as nodes:
        yield nodes


def client_of(nodes, *names, **options):
    return connect([nodes.peers[name] for name in names or nodes.peers], **options)


async def states_of(actors, actor_type=Wallet, **options):
    return {key: state async for key, state in actors.scan(actor_type, **options)}
