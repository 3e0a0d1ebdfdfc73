"""A node restarts after a payment. The program reads the balance too early, and then asks for the payment's outcome.

Changed in 0.8.0: `get_transaction_state` never
Changed in 0.8.0: `TransactionNode.state()`
0.7.0: 100 ABORTED
now: error COMMITTED
"""

import anyio
from _bank import debit, node_of, serving

from orbit_net import orbit_rs as orbit
from orbit_net.directory import StaticNodeResolver


async def main():
    resolver = StaticNodeResolver([])
    ann = orbit.AddressableReference("Account", orbit.StringKey("ann"))
    async with serving(node_of("a", resolver, directory="data"), resolver) as node:
        payment = await debit(node, ann)
    node = node_of("a", resolver, directory="data")
    try:
        balance = node.state(ann)
    except orbit.ConfigurationError:
        balance = "error"
    async with node:
        print(balance, (await node.coordinator.get_transaction_state(payment)).kind.name)


anyio.run(main)
