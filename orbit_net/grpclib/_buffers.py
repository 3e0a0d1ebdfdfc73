"""Lets a program's codec return any buffer, such as a ``bytearray``, as it may with grpclib."""

from __future__ import annotations

from typing import Any

__all__ = ["returning_bytes"]


class _CopyingCodec:
    """Copies what ``codec`` encodes to bytes at once, since it may reuse its buffer for the next message."""

    def __init__(self, codec: Any) -> None:
        self._codec = codec

    def encode(self, *arguments: Any) -> Any:
        data = self._codec.encode(*arguments)
        return bytes(data) if isinstance(data, bytearray | memoryview) else data

    def __getattr__(self, name: str) -> Any:
        return getattr(object.__getattribute__(self, "_codec"), name)


def returning_bytes(codec: Any) -> Any:
    """Return a message codec or a status details codec that encodes to bytes. Ours and invalid ones stay unwrapped."""
    is_ours = type(codec).__module__.partition(".")[0] == "orbit_net"
    # The server recognises the standard details by their class.
    is_standard = any(base.__name__ == "ProtoStatusDetailsCodec" for base in type(codec).__mro__)
    return _CopyingCodec(codec) if hasattr(codec, "encode") and not (is_ours or is_standard) else codec
