"""The durable actors of the failover test, for its nodes and for its proxies."""

from dataclasses import dataclass

from orbit_net.actors import Actor, transactional
from orbit_net.errors import InvocationFailed


@dataclass
class Funds:
    money: int = 0


class Account(Actor[Funds]):
    async def deposit(self, amount: int) -> int:
        self.state.money += amount
        return self.state.money

    @transactional
    async def pay(self, to: str, amount: int) -> None:
        await self.actor(Account, to).deposit(amount)
        if amount > self.state.money:
            raise InvocationFailed("insufficient funds")
        self.state.money -= amount
