"""One process of the example in docs/examples/orders, which a test can hold at each step.

While the file ``hold NODE STEP`` exists, the node waits at that step, and creates ``held NODE STEP``. The shop places
an order for each line of its input, which is an item, and prints the outcome.
"""

import json
import sys
from pathlib import Path

import anyio

from orbit_net._transports.transactions.postgres.database import DatabaseActor
from orbit_net.directory import StaticNodeResolver
from orbit_net.errors import TransactionAborted
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.net import TlsConfig
from orbit_net.security import ClusterSecurity
from orbit_net.server import Server
from orbit_net.transactions import PostgresParticipant, TransactionConfig, TransactionNode

EXAMPLE = Path(__file__).parents[2] / "docs" / "examples" / "orders"


async def reach(step):
    if Path(f"hold {step}").exists():
        Path(f"held {step}").touch()
    while Path(f"hold {step}").exists():
        await anyio.sleep(0.02)


def with_steps(node, method):
    async def call(*arguments):
        with anyio.CancelScope(shield=True):  # like a statement that is on its way
            await reach(f"{node} before {method.__name__}")
            result = await method(*arguments)
            await reach(f"{node} after {method.__name__}")
            Path(f"ended {node} {method.__name__}").touch()
        return result

    return call


def add_steps(node, kind):
    for method in (kind.prepare, kind.commit, kind.abort):
        setattr(kind, method.__name__, with_steps(node, method))


async def main(name, settings):
    import shop
    from accounts import change
    from quantities import Quantities

    ports = settings["ports"]
    nodes = StaticNodeResolver(
        [NodeInfo(NodeId(each), "127.0.0.1", ports[each], NodeCapabilities(shop.ACTOR_TYPES[each])) for each in ports]
    )
    tls = security = None
    if settings["tls"]:
        tls = TlsConfig(ca="ca.crt", client_verification="required", **settings["tls"][name])
        security = ClusterSecurity(tls=tls)
    if name == "shop":
        config = TransactionConfig(timeout=settings["timeout"], resend_max=2.0)
        opened = TransactionNode(NodeId(name), nodes, directory="shop", config=config, security=security)
    elif name == "bank":
        add_steps(name, DatabaseActor)
        opened = TransactionNode(NodeId(name), nodes, directory="bank", security=security)
        opened.register("Account", PostgresParticipant(settings["url"], change, lock_timeout=5))
    else:
        add_steps(name, Quantities)
        participant = Quantities(shop.STOCK, "stock.db")
        opened = shop.participant_service(NodeId(name), nodes, participant, security)

    async with opened as node, Server([getattr(node, "service", node)], tls=tls) as server:
        await server.listen(f"127.0.0.1:{ports[name]}")
        print("ready", flush=True)
        while item := await anyio.to_thread.run_sync(sys.stdin.readline):
            try:
                await shop.order(node, "ann", item.strip(), 1)
                print("committed", flush=True)
            except TransactionAborted:
                print("aborted", flush=True)


if __name__ == "__main__":
    sys.path.insert(0, str(EXAMPLE))
    given = json.loads(Path("settings.json").read_text("utf-8"))
    anyio.run(main, sys.argv[1], given, backend=given["loop"])
