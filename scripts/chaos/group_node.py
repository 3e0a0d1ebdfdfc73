"""One ``EmbeddedNode`` of the scenario ``wallets-group``: ``group_node.py NAME PEERS LOOP``, with the peers as JSON."""

import json
import sys

import anyio
from wallet_app import Wallet

from orbit_net.node import EmbeddedNode


async def main(name: str, peers: dict[str, str]) -> None:
    """Serve the wallets with default settings. Only the scenario's namespaces can reach the node."""
    async with EmbeddedNode(name, peers, data=name, actors=[Wallet], insecure=True) as node:
        await node.run()


if __name__ == "__main__":
    anyio.run(main, sys.argv[1], json.loads(sys.argv[2]), backend=sys.argv[3])
