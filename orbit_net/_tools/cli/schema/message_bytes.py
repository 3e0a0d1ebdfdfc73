"""Messages out of bytes of others."""

from __future__ import annotations

from typing import Any

from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from orbit_net._tools.cli.failure import Failure


def parsed(kind: Any, data: bytes) -> Any:
    """Return the message of a class in ``data``; raises :class:`Failure` if there is none."""
    try:
        return kind.FromString(data)
    except DecodeError:
        text = f"the server sent {len(data)} bytes that are no {kind.DESCRIPTOR.full_name}"
        raise Failure(f"{text}: are its descriptors those of the server?") from None
