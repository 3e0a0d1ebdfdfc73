"""A gRPC codec that leaves messages as bytes, for commands that get the message types by server reflection."""

from functools import cached_property
from typing import Any

from orbit_net.codec import Codec


class WireCodec:
    """Passes ``bytes`` through unchanged, and delegates generated message classes to :class:`Codec`."""

    def encode(self, message: Any, kind: Any) -> bytes:
        """Return the bytes of a message."""
        return message if isinstance(message, bytes) else self._classes.encode(message, kind)

    def decode(self, data: bytes, kind: Any) -> Any:
        """Return the message in ``data``."""
        return data if kind is bytes else self._classes.decode(data, kind)

    @cached_property
    def _classes(self) -> Codec:
        return Codec()
