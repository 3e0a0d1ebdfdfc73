"""A program pauses between the two Prepares of a transfer, and then sends Commit.

Changed in 0.8.0: A vote for a Prepare
0.7.0: 100 130
now: 70 130
"""

import anyio
from _bank import node_of, serving

from orbit_net import orbit_rs as orbit
from orbit_net.directory import StaticNodeResolver
from orbit_net.transactions import ParticipantConfig


async def main():
    resolver = StaticNodeResolver([])
    ann, bob = (orbit.AddressableReference("Account", orbit.StringKey(name)) for name in ("ann", "bob"))
    async with serving(node_of("a", resolver, participant_config=ParticipantConfig(ask_initial=0.3)), resolver) as node:
        operations = [
            orbit.TransactionOperation("1", ann, "debit", -30),
            orbit.TransactionOperation("2", bob, "credit", 30),
        ]
        prepare = orbit.Prepare(orbit.TransactionId.new(node.node_id), operations)
        await node.sender.send_message(ann, prepare)
        await anyio.sleep(2)
        await node.sender.send_message(bob, prepare)
        await node.sender.broadcast_message([ann, bob], orbit.Commit(prepare.transaction_id))
        print(node.state(ann), node.state(bob))


anyio.run(main)
