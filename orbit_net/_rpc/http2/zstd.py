"""Zstandard (RFC 8878), from Python 3.14's ``compression.zstd`` or the package ``backports.zstd``.

Neither is a dependency, and neither is imported until a program configures zstd.
"""

from __future__ import annotations

import sys
from functools import cache
from typing import Any, Final

MISSING: Final = (
    "zstd needs the module compression.zstd of Python 3.14; before that version, pip install backports.zstd"
)

BEST_RATIO: Final = 32_768
"""The highest compression that zstd can reach: a block of 4 bytes repeats one byte for 128 KiB."""

_LEVEL: Final = 3
"""zstd's own default, and tonic's. Its window is at most 2 MiB."""

_WINDOW_LOGS: Final = (23, 27)
"""The largest window that is decoded follows the size limit, from 8 MiB (RFC 9659) to zstd's own bound of 128 MiB."""

_BLOCK: Final = 131_072
"""The largest block."""
_FRAME_HEADER: Final = b"\x28\xb5\x2f\xfd\x00\x38"
"""The magic number, no optional field, and a window of one block."""


@cache
def library() -> Any:
    """Return the module, or None if this Python has none."""
    # Import statements, so that tools such as PyInstaller find the modules.
    try:
        if sys.version_info >= (3, 14):
            from compression import zstd  # noqa: PLC0415 - optional
        else:
            from backports import zstd  # noqa: PLC0415 - optional
    except ImportError:
        return None
    return zstd


def errors() -> tuple[type[Exception], ...]:
    """Return the exceptions that a decompressor raises for invalid data."""
    zstd = library()
    return () if zstd is None else (zstd.ZstdError,)


def compress(message: bytes) -> bytes:
    """Return one frame, which declares its decompressed size."""
    return bytes(library().compress(message, _LEVEL))


def stored(message: bytes) -> bytes:
    """Return one frame of raw blocks. No level of the library turns compression off."""
    parts = [_FRAME_HEADER]
    for start in range(0, len(message) or 1, _BLOCK):
        block = message[start : start + _BLOCK]
        is_last = start + _BLOCK >= len(message)
        parts += [(len(block) << 3 | is_last).to_bytes(3, "little"), block]
    return b"".join(parts)


def declared_size(frame: bytes) -> int | None:
    """Return the decompressed size in the header of a frame. A streaming encoder, such as tonic's, writes none."""
    zstd = library()
    try:
        size: int | None = zstd.get_frame_info(frame).decompressed_size
    except zstd.ZstdError:  # the decompressor reports it
        return None
    return size


def decompressor(limit: int) -> Any:
    """Return a decompressor for one frame of up to ``limit`` bytes. It rejects a frame with a far larger window."""
    zstd = library()
    least, most = _WINDOW_LOGS
    window_log = min(most, max(least, limit.bit_length()))
    return zstd.ZstdDecompressor(options={zstd.DecompressionParameter.window_log_max: window_log})
