"""Encodes and validates the node descriptions that the actor directory stores."""

from __future__ import annotations

from typing import Final

from orbit_net._base.log.escape import quoted
from orbit_net._rpc.transport.sockets.address import parse_address
from orbit_net.codec import Codec
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import NodeInfo, NodeInfoConverter
from orbit_net.net import TcpAddress
from orbit_net.proto.orbit.shared import NodeInfoProto

_CODEC: Final = Codec()

_MAX_BYTES: Final = 65_536
"""Maximum size of a node record in bytes: enough for a thousand actor types."""


def encode_node(info: NodeInfo) -> bytes:
    """Encode a node record."""
    return _CODEC.encode(NodeInfoConverter.to_proto(info), NodeInfoProto)


def decode_node(data: bytes) -> NodeInfo:
    """Decode a node record. Raises :class:`DecodeError` if it is malformed or has no valid TCP address."""
    if len(data) > _MAX_BYTES:
        raise DecodeError(f"NodeInfoProto: it has {len(data)} bytes; at most {_MAX_BYTES} are allowed")
    info = NodeInfoConverter.from_proto(_CODEC.decode(data, NodeInfoProto))
    if not info.id.key.isprintable() or not info.id.namespace.isprintable():
        raise DecodeError("NodeInfoProto.id: it holds characters that cannot be printed")
    try:
        address = parse_address(info.target)
    except ConfigurationError as error:
        raise DecodeError(f"NodeInfoProto.url: {error}") from None
    # Reject targets such as unix:/run/docker.sock, which would point at the reader's own machine.
    if not isinstance(address, TcpAddress):
        raise DecodeError(f"NodeInfoProto.url: {quoted(info.url, 200)} is not a TCP host")
    return info
