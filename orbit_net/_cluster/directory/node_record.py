"""A node as directories keep it, in etcd or in a log: whoever can write there is not believed to have written sense."""

from __future__ import annotations

from typing import Final

from orbit_net.codec import Codec
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import NodeInfo, NodeInfoConverter
from orbit_net.net import TcpAddress, parse_address
from orbit_net.proto.orbit.shared import NodeInfoProto

_CODEC: Final = Codec()

_LONGEST: Final = 65_536
"""Bytes of a node: room for a thousand actor types, and few enough to be read again and again."""


def encode_node(info: NodeInfo) -> bytes:
    """Return what is kept of a node."""
    return _CODEC.encode(NodeInfoConverter.to_proto(info), NodeInfoProto)


def decode_node(data: bytes) -> NodeInfo:
    """Return the node that was kept. Raises :class:`DecodeError` for what is none, or could not be connected to."""
    if len(data) > _LONGEST:
        raise DecodeError(f"NodeInfoProto: it has {len(data)} bytes; at most {_LONGEST} are allowed")
    info = NodeInfoConverter.from_proto(_CODEC.decode(data, NodeInfoProto))
    if not info.id.key.isprintable() or not info.id.namespace.isprintable():
        raise DecodeError("NodeInfoProto.id: it holds characters that cannot be printed")
    try:
        address = parse_address(info.target)
    except ConfigurationError as error:
        raise DecodeError(f"NodeInfoProto.url: {error}") from None
    # unix:/run/docker.sock is a target too, and nothing of another machine's.
    if not isinstance(address, TcpAddress):
        raise DecodeError(f"NodeInfoProto.url: {info.url!r} is no host")
    return info
