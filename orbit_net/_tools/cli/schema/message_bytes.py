"""Parses received bytes as a dynamic protobuf message, with a clear error if they do not match."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from orbit_net._tools.cli.failure import Failure


def parsed(kind: Any, data: bytes) -> Any:
    """Parse ``data`` as a message of the class ``kind``. Raises :class:`Failure`."""
    try:
        return kind.FromString(data)
    except DecodeError:
        text = f"the server sent {len(data)} bytes that are not a valid {kind.DESCRIPTOR.full_name}"
        raise Failure(f"{text}: check that the descriptors match the server's") from None
