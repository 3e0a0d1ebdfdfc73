"""Which nodes a certificate stands for."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final
from urllib.parse import quote

if TYPE_CHECKING:
    from orbit_net.model import NodeId
    from orbit_net.net import Certificate


_SCHEME: Final = "orbit://"


def node_uri(node_id: NodeId) -> str:
    """Return the URI that stands for a node among the alternative names of its certificate: ``orbit://default/n1``."""
    return f"{_SCHEME}{quote(node_id.namespace, safe='')}/{quote(node_id.key, safe='')}"


def certifies(certificate: Certificate, node_id: NodeId) -> bool:
    """Whether a certificate is that of a node: by its ``orbit://`` URIs, or, where it has none, by a host name.

    The host name has to be the node's key, letter by letter; wildcards, addresses and the common name are no nodes.
    """
    names = certificate.details.get("subjectAltName", ())
    uris = [value for kind, value in names if kind == "URI" and value.startswith(_SCHEME)]
    # One that names nodes names all that it is good for: its host names are for those who connect to it.
    return node_uri(node_id) in uris if uris else ("DNS", node_id.key) in names
