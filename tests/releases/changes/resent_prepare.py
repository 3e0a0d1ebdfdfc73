"""A program resends its Prepare while the vote is retryable. The account is locked only for the first copy.

Changed in 0.11.0: The repeated NO vote of a manual transaction
0.10.0: still retryable after 50 copies
now: final after 2 copies
"""

import anyio
from _bank import node_of, serving

from orbit_net import orbit_rs as orbit
from orbit_net.directory import StaticNodeResolver


async def main():
    resolver = StaticNodeResolver([])
    ann = orbit.AddressableReference("Account", orbit.StringKey("ann"))
    operations = [orbit.TransactionOperation("1", ann, "debit", -30)]
    async with serving(node_of("a", resolver), resolver) as node:
        holder, prepare = (orbit.Prepare(orbit.TransactionId.new(node.node_id), operations) for _ in range(2))
        await node.sender.send_message(ann, holder)
        reply, copies = await node.sender.send_message(ann, prepare), 1
        await node.sender.send_message(ann, orbit.Abort(holder.transaction_id))
        while reply.vote.retryable and copies < 50:
            reply, copies = await node.sender.send_message(ann, prepare), copies + 1
        print("still retryable" if reply.vote.retryable else "final", "after", copies, "copies")


anyio.run(main)
