"""Re-exports grpclib's base classes for custom codecs."""

from grpclib.encoding.base import GRPC_CONTENT_TYPE, CodecBase, StatusDetailsCodecBase

__all__ = ["GRPC_CONTENT_TYPE", "CodecBase", "StatusDetailsCodecBase"]
