"""A transfer lists the payee first, whose node is down. The payer refuses, and the manual says that this is reported.

Changed in 0.12.0: A participant's refusal is reported in whatever order
0.11.0: the refusal is None
now: the refusal is not enough money
"""

import anyio
from _bank import node_of, serving

from orbit_net import orbit_rs as orbit
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted, TransactionRefused


class EmptyWallet:
    def initial(self, actor):
        return 0

    def apply(self, balance, operation):
        raise TransactionRefused("not enough money")


async def main():
    resolver = StaticNodeResolver([])
    async with serving(node_of("b", resolver), resolver):
        pass
    node = node_of("a", resolver)
    node.register("Wallet", EmptyWallet())
    payee, payer = (orbit.AddressableReference(kind, orbit.StringKey("ann")) for kind in ("Account", "Wallet"))
    async with serving(node, resolver, "Wallet"):
        try:
            await node.coordinator.transact([(payee, "change", 30), (payer, "change", -30)], within=1)
        except TransactionAborted as error:
            print("the refusal is", error.refusal)


anyio.run(main)
