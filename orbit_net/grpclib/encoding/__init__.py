"""The API of ``grpclib.encoding``: message codecs."""

from orbit_net.grpclib.encoding.base import CodecBase, StatusDetailsCodecBase
from orbit_net.grpclib.encoding.proto import ProtoCodec, ProtoStatusDetailsCodec

__all__ = ["CodecBase", "ProtoCodec", "ProtoStatusDetailsCodec", "StatusDetailsCodecBase"]
