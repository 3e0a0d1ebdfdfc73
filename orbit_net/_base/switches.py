"""Environment variables for code that does no I/O. They lack the prefix ``ORBIT_NET_`` of a node's settings."""

from __future__ import annotations

import os

from orbit_net.errors import ConfigurationError


def pb2_codec_mode() -> str:
    """Return when the compiled codec serves pure-Python protobuf: ``auto``, ``always`` or ``off``."""
    mode = os.environ.get("ORBIT_PB2_CODEC") or "auto"
    if mode not in ("auto", "always", "off"):
        raise ConfigurationError(f"ORBIT_PB2_CODEC is {mode!r}; it must be auto, always or off")
    return mode
