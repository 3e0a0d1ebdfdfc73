"""What the shop and the bank must agree on: their IDs, their addresses, and how they authenticate each other.

SHOP_ADDRESS and BANK_ADDRESS are the host:port at which each reaches the other. CERTIFICATES is a folder with ca.crt,
and the certificate and key of this node, such as shop.crt and shop.key.
"""

import os
from pathlib import Path

from orbit_net.directory import StaticNodeResolver
from orbit_net.model import NodeCapabilities, NodeId, NodeInfo
from orbit_net.net import TlsConfig
from orbit_net.security import ClusterSecurity

SHOP, BANK = NodeId("shop"), NodeId("bank")
ADDRESSES = {
    SHOP: os.environ.get("SHOP_ADDRESS", "127.0.0.1:50051"),
    BANK: os.environ.get("BANK_ADDRESS", "127.0.0.1:50052"),
}
ACTOR_TYPES = {SHOP: "Item", BANK: "Account"}


def resolver() -> StaticNodeResolver:
    """Return the resolver that finds each actor's node, and that node's address."""
    nodes: list[NodeInfo] = []
    for node, address in ADDRESSES.items():
        host, _, port = address.rpartition(":")
        nodes.append(NodeInfo(node, host, int(port), NodeCapabilities((ACTOR_TYPES[node],))))
    return StaticNodeResolver(nodes)


def listen_address(node: NodeId) -> str:
    """Return where a node listens: LISTEN_ADDRESS if it is behind a load balancer, and otherwise its own address."""
    return os.environ.get("LISTEN_ADDRESS", ADDRESSES[node])


def security_of(node: NodeId) -> ClusterSecurity | None:
    """Return the settings for mutual TLS. Only a node on loopback may run without."""
    if "CERTIFICATES" not in os.environ:
        if not listen_address(node).startswith("127.0.0.1:"):
            raise SystemExit("set CERTIFICATES: without them, any host that reaches this port could move money")
        return None
    folder = Path(os.environ["CERTIFICATES"])
    tls = TlsConfig(
        certificate=folder / f"{node.key}.crt",
        private_key=folder / f"{node.key}.key",
        ca=folder / "ca.crt",
        client_verification="required",
    )
    return ClusterSecurity(tls=tls)
