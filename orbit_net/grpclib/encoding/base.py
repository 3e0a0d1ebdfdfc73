"""Re-exports grpclib's base classes for custom codecs."""

from grpclib.encoding.base import GRPC_CONTENT_TYPE, CodecBase, StatusDetailsCodecBase

from orbit_net.grpclib._forwarding import other_names

__all__ = ["GRPC_CONTENT_TYPE", "CodecBase", "StatusDetailsCodecBase"]
__getattr__ = other_names(__name__)
