"""What the shop and the bank must agree on: their names, their addresses, and how they authenticate each other.

SHOP_ADDRESS and BANK_ADDRESS are the host:port at which each reaches the other. CERTIFICATES is a folder with ca.crt,
and the certificate and key of this node, such as shop.crt and shop.key. LISTEN_ADDRESS is for a node behind a balancer.
"""

import os
from pathlib import Path

from orbit_net.net import TlsConfig
from orbit_net.node import EmbeddedNode
from orbit_net.security import ClusterSecurity
from orbit_net.transactions import PostgresParticipant

PEERS = {
    "shop": os.environ.get("SHOP_ADDRESS", "127.0.0.1:50051"),
    "bank": os.environ.get("BANK_ADDRESS", "127.0.0.1:50052"),
}
HOSTS = {"Item": "shop", "Account": "bank"}


def new_node(name: str, database: str, participants: dict[str, PostgresParticipant]) -> EmbeddedNode:
    """Return the node of one worker. Its log is in ``database``, so it needs no disk."""
    listen = os.environ.get("LISTEN_ADDRESS", PEERS[name])
    security = security_of(name, listen)
    return EmbeddedNode(
        name, PEERS, shared_log=database, participants=participants, hosts=HOSTS, security=security, listen=listen
    )


def security_of(name: str, listen: str) -> ClusterSecurity | None:
    """Return the settings for mutual TLS. Only a node on loopback may run without."""
    if "CERTIFICATES" not in os.environ:
        if not listen.startswith("127.0.0.1:"):
            raise SystemExit("set CERTIFICATES: without them, any host that reaches this port could move money")
        return None
    folder = Path(os.environ["CERTIFICATES"])
    tls = TlsConfig(
        certificate=folder / f"{name}.crt",
        private_key=folder / f"{name}.key",
        ca=folder / "ca.crt",
        client_verification="required",
    )
    return ClusterSecurity(tls=tls)
