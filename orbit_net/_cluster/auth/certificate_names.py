"""The mapping between node IDs and the names in TLS certificates."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from urllib.parse import quote

if TYPE_CHECKING:
    from orbit_net.model import NodeId
    from orbit_net.net import Certificate


_SCHEME: Final = "orbit://"


def node_uri(node_id: NodeId) -> str:
    """Return the URI that identifies a node in a certificate's subject alternative names: ``orbit://default/n1``."""
    return f"{_SCHEME}{quote(node_id.namespace, safe='')}/{quote(node_id.key, safe='')}"


def certifies(certificate: Certificate, node_id: NodeId) -> bool:
    """Return whether a certificate identifies a node, by an ``orbit://`` URI or, if it has none, by a DNS name.

    The DNS name must equal the node's key exactly. Wildcards, IP addresses and the common name do not count.
    """
    names = certificate.details.get("subjectAltName", ())
    uris = [value for kind, value in names if kind == "URI" and value.startswith(_SCHEME)]
    # If there are node URIs, they are the complete list; the DNS names then serve only for host name checks.
    return node_uri(node_id) in uris if uris else ("DNS", node_id.key) in names
