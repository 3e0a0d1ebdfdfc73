"""A deployment renames the field in which a wallet has stored 100.

Changed in 0.4.0: A node does not start if its classes
0.3.0: the balance is 0
now: refused
"""

import asyncio
from dataclasses import make_dataclass

from orbit_net.actors import Actor
from orbit_net.errors import ConfigurationError
from orbit_net.node import NodeConfig, OrbitNode


async def deploy_and_add(field, amount):
    class Wallet(Actor[make_dataclass("Purse", [(field, int, 0)])]):
        async def add(self, amount: int) -> int:
            setattr(self.state, field, getattr(self.state, field) + amount)
            return getattr(self.state, field)

    node = OrbitNode(NodeConfig.load(environment={}, node={"name": "a", "listen": "127.0.0.1:0", "data": "data"}))
    node.register(Wallet)
    async with node:
        await node.wait_ready()
        return await node.actors.actor(Wallet, "ann").add(amount)


asyncio.run(deploy_and_add("credit", 100))
try:
    print("the balance is", asyncio.run(deploy_and_add("balance", 0)))
except ConfigurationError as error:
    print("refused" if "credit" in str(error) else error)
