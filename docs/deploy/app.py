"""One node of a Raft group that replicates wallets. The files beside it deploy three of them.

It reads these environment variables:

- ``NODE``: its name.
- ``PEERS``: the address of each node by name, in JSON.
- ``ORBIT_NET_SECURITY_SECRETS``: the cluster's secret. During a rotation, the old and the new one, with a comma.
- ``DATA``: its folder. The default is ``data/NAME``.
- ``LISTEN``: where it listens, if not on its address in ``PEERS``.
- ``METRICS``: where it serves Prometheus metrics, if at all.
"""

import json
import logging
import os
from contextlib import nullcontext
from dataclasses import dataclass

import anyio

from orbit_net.actors import Actor
from orbit_net.errors import InvocationFailed
from orbit_net.node import EmbeddedNode
from orbit_net.security import ClusterSecret, ClusterSecurity
from orbit_net.telemetry.prometheus import metrics_server


@dataclass
class Purse:
    """The state of a wallet."""

    balance: int = 0


class Wallet(Actor[Purse]):
    """An example. Each client that has the secret may call it."""

    async def deposit(self, amount: int) -> int:
        """Add an amount, and return the balance."""
        if amount < 0:
            raise InvocationFailed("the amount is negative")
        self.state.balance += amount
        return self.state.balance


ACTORS = [Wallet]


async def main() -> None:
    """Run the node until SIGTERM."""
    name = os.environ["NODE"]
    secrets = os.environ["ORBIT_NET_SECURITY_SECRETS"].split(",")
    data = os.environ.get("DATA", f"data/{name}")
    logging.getLogger("app").info("starting %s with the folder %s", name, data)
    node = EmbeddedNode(
        name,
        json.loads(os.environ["PEERS"]),
        data=data,
        listen=os.environ.get("LISTEN"),
        actors=ACTORS,
        security=ClusterSecurity(secret=ClusterSecret(*secrets)),
    )
    metrics = metrics_server(os.environ["METRICS"]) if "METRICS" in os.environ else nullcontext()
    async with metrics, node:
        await node.run()


if __name__ == "__main__":
    for variable in ("NODE", "PEERS", "ORBIT_NET_SECURITY_SECRETS"):
        if variable not in os.environ:
            raise SystemExit(f"set the environment variable {variable}")
    logging.basicConfig(level=logging.INFO)
    anyio.run(main)
