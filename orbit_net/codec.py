"""Message codecs, which convert protobuf messages to bytes and back."""

from typing import TYPE_CHECKING

from orbit_net._base.lazy import lazy_exports
from orbit_net._rpc.codec.codec import AnyCodec, Codec, MessageCodec, content_type_of

if TYPE_CHECKING:
    from orbit_net._rpc.codec.generators.compilation import source_of
    from orbit_net._rpc.codec.json.codec import JsonCodec
else:
    __getattr__, __dir__ = lazy_exports(
        __name__,
        {
            "orbit_net._rpc.codec.generators.compilation": ["source_of"],
            "orbit_net._rpc.codec.json.codec": ["JsonCodec"],
        },
    )

__all__ = ["AnyCodec", "Codec", "JsonCodec", "MessageCodec", "content_type_of", "source_of"]

__path__: list[str] = []  # so that Python looks for moved submodules
