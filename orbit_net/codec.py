"""Message codecs, which convert protobuf messages to bytes and back."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._rpc.codec.codec import AnyCodec, Codec, MessageCodec

if TYPE_CHECKING:
    from orbit_net._rpc.codec.json.codec import JsonCodec
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._rpc.codec.json.codec": ["JsonCodec"],
        },
    )

__all__ = ["AnyCodec", "Codec", "JsonCodec", "MessageCodec"]
