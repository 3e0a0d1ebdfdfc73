"""The hook that turns cents into euros is deleted while a wallet still stores 1250 cents.

Changed in 0.5.0: An actor of an older `schema_version` fails
0.4.0: 1250 euros
now: refused
"""

import asyncio
from dataclasses import make_dataclass
from decimal import Decimal

from orbit_net.actors import Actor
from orbit_net.errors import InvocationFailed
from orbit_net.node import NodeConfig, OrbitNode


async def deploy_and_add(kind, key, amount, **members):
    class Base(Actor[make_dataclass("Purse", [("balance", kind, kind())])]):
        async def add(self, amount: int) -> str:
            self.state.balance += amount
            return str(self.state.balance)

    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": "data"}))
    node.register(wallet := type("Wallet", (Base,), members))
    async with node:
        await node.wait_ready()
        return await node.actors.actor(wallet, key).add(amount)


hook = classmethod(lambda cls, data, version: {"balance": str(Decimal(data["balance"]) / 100)})
asyncio.run(deploy_and_add(int, "ann", 1250))
asyncio.run(deploy_and_add(Decimal, "bob", 1, schema_version=2, upgrade_state=hook))
try:
    print(asyncio.run(deploy_and_add(Decimal, "ann", 0, schema_version=2)), "euros")
except InvocationFailed as error:
    print("refused" if "lacks a conversion" in str(error) else error)
