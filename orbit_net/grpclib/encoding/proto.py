"""Re-exports grpclib's codecs for google.protobuf messages."""

from __future__ import annotations

from importlib.util import find_spec
from typing import Any

from grpclib.encoding.proto import ProtoCodec, ProtoStatusDetailsCodec

from orbit_net.grpclib._forwarding import other_names

__all__ = ["ProtoCodec", "ProtoStatusDetailsCodec", "status_details_codec"]
__getattr__ = other_names(__name__)


def status_details_codec(codec: Any, chosen: Any) -> Any:
    """Return the status details codec. As in grpclib, the default is its proto codec if googleapis is installed."""
    if chosen is None and codec is None and _has_googleapis():
        return ProtoStatusDetailsCodec()
    return chosen


def _has_googleapis() -> bool:
    try:
        return find_spec("google.rpc.status_pb2") is not None
    except ModuleNotFoundError:
        return False
