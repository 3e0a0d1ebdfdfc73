"""Descriptors, custom options, field masks, and conversion to and from google.protobuf (docs/grpc/messages.md).

These functions need the package ``protobuf``, compiled or pure. They take generated and google.protobuf messages alike.
"""

from orbit_net._rpc.codec.google.bridge import descriptor_of, from_google, options_of, to_google
from orbit_net._rpc.codec.google.field_masks import apply_mask

__all__ = ["apply_mask", "descriptor_of", "from_google", "options_of", "to_google"]
