"""XXH64, the non-cryptographic hash that gRPC's ring hash uses in every language.

Source: *xxhash_spec.md*, "XXH64 algorithm description".
"""

from __future__ import annotations

import struct
from typing import Final

_MASK: Final = 0xFFFF_FFFF_FFFF_FFFF
_P1: Final = 0x9E37_79B1_85EB_CA87
_P2: Final = 0xC2B2_AE3D_27D4_EB4F
_P3: Final = 0x1656_67B1_9E37_79F9
_P4: Final = 0x85EB_CA77_C2B2_AE63
_P5: Final = 0x27D4_EB2F_1656_67C5

_lanes = struct.Struct("<4Q").unpack_from


def _left(value: int, bits: int) -> int:
    return (value << bits | value >> (64 - bits)) & _MASK


def _round(accumulator: int, lane: int) -> int:
    return _left((accumulator + lane * _P2) & _MASK, 31) * _P1 & _MASK


def _merge(accumulator: int, value: int) -> int:
    return ((accumulator ^ _round(0, value)) * _P1 + _P4) & _MASK


def xxh64(data: bytes, seed: int = 0) -> int:
    """Return the 64-bit hash of ``data``."""
    size, at = len(data), 0
    # Four accumulators, for 32 bytes at a time (specification, steps 1 to 3).
    # Most keys are shorter, and begin at step 4.
    if size >= 32:
        one, two, three, four = (seed + _P1 + _P2) & _MASK, (seed + _P2) & _MASK, seed, (seed - _P1) & _MASK
        while at + 32 <= size:
            a, b, c, d = _lanes(data, at)
            one, two, three, four = _round(one, a), _round(two, b), _round(three, c), _round(four, d)
            at += 32
        value = (_left(one, 1) + _left(two, 7) + _left(three, 12) + _left(four, 18)) & _MASK
        for lane in (one, two, three, four):
            value = _merge(value, lane)
    else:
        value = (seed + _P5) & _MASK
    return _avalanche(_tail(value + size & _MASK, data[at:]))


def _tail(value: int, rest: bytes) -> int:
    at = 0
    while at + 8 <= len(rest):
        lane = int.from_bytes(rest[at : at + 8], "little")
        value = (_left(value ^ _round(0, lane), 27) * _P1 + _P4) & _MASK
        at += 8
    if at + 4 <= len(rest):
        lane = int.from_bytes(rest[at : at + 4], "little")
        value = (_left(value ^ lane * _P1 & _MASK, 23) * _P2 + _P3) & _MASK
        at += 4
    for byte in rest[at:]:
        value = _left(value ^ byte * _P5 & _MASK, 11) * _P1 & _MASK
    return value


def _avalanche(value: int) -> int:
    value = (value ^ value >> 33) * _P2 & _MASK
    value = (value ^ value >> 29) * _P3 & _MASK
    return value ^ value >> 32
