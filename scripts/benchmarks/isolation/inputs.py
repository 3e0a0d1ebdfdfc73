"""The expensive and abusive requests to the service of store.proto. Each is within a server's default limits."""

from __future__ import annotations

import gzip
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

MIB = 2**20
SIZE = 4_190_000
"""Bytes of a large message: just below the default ``max_receive_message``."""

PUT, FIND, HOLD = (f"/store.Store/{name}" for name in ("Put", "Find", "Hold"))
HEALTH = "/grpc.health.v1.Health/Check"

_STREAMS, _CONNECTIONS = 100, 256
"""The default limits of streams per connection, and of connections per address."""


@dataclass(frozen=True, slots=True)
class Input:
    """A request, and the manner in which a client repeats it."""

    path: str
    message: Callable[[], bytes]
    compressed: bool = False
    json: bool = False
    """Use the Connect protocol with JSON, instead of gRPC."""
    connections: int = 1
    calls: int = 1
    """Concurrent calls per connection."""
    copies: int = 1
    """Messages per call."""
    frame_size: int = 16_384
    share: float = 1
    """The part of the request that is sent. Below 1, the call then stays open."""

    @property
    def stays_open(self) -> bool:
        """Whether the calls last until the server or the client resets them."""
        return self.path == HOLD or self.share < 1

    def body(self) -> bytes:
        """Return the content of a call's DATA frames."""
        data = gzip.compress(self.message()) if self.compressed else self.message()
        if not self.json:
            data = bytes([self.compressed]) + len(data).to_bytes(4) + data
        return data[: int(len(data) * self.share)] * self.copies


def field(number: int, content: bytes) -> bytes:
    """Encode a length-delimited field whose number is below 16."""
    head, length = bytearray([number << 3 | 2]), len(content)
    while length > 127:
        head.append(length & 127 | 128)
        length >>= 7
    return bytes([*head, length]) + content


def repeated(unit: bytes, size: int = SIZE) -> bytes:
    """Return as many copies of ``unit`` as fit into ``size`` bytes."""
    return unit * (size // len(unit))


UNKNOWN_FIELD = b"\x78\x01"
"""Field 15, with the number 1."""
_NESTED_GROUPS = b"\x7b" * 90 + b"\x7c" * 90
"""Field 15 as groups within groups: of the inputs in ``tests/rpc/codec``, the slowest that is accepted."""
_ROW = field(1, b"\x08\xf0\xa2\x04" + field(2, b"tea") + field(3, b"new") + field(3, b"hot") + b"\x20\x03")
_SMALL_ROW = field(1, field(3, b"a"))
"""Fills memory about three times as fast as ``_ROW``, which shortens a trial."""


def _blob(size: int = SIZE) -> bytes:
    return field(2, bytes(size))


def _json_rows() -> bytes:
    return b'{"rows":[' + repeated(b'{"id":1},') + b"{}]}"


def _escaped_name() -> bytes:
    return field(3, b"%" * SIZE)


def _wide_name() -> bytes:
    # One character beyond U+FFFF makes Python store four bytes for each of the others.
    return field(3, b"a" * SIZE + "\U0001f600".encode())


CONTROL = "small calls (control)"
ROWS = "4 MB of ordinary rows"
MANY_MESSAGES = "many messages on a unary call"

INPUTS = {
    CONTROL: Input(PUT, lambda: _ROW),
    ROWS: Input(PUT, partial(repeated, _ROW)),
    "gzip of unknown fields": Input(PUT, partial(repeated, UNKNOWN_FIELD), compressed=True),
    "gzip of nested groups": Input(PUT, partial(repeated, _NESTED_GROUPS), compressed=True),
    "gzip of JSON": Input(PUT, _json_rows, compressed=True, json=True),
    "name that the error repeats": Input(FIND, _escaped_name, compressed=True),
    MANY_MESSAGES: Input(PUT, partial(_blob, MIB), copies=256),
    "100 open calls": Input(HOLD, _wide_name, compressed=True, calls=_STREAMS),
    "one-byte DATA frames": Input(PUT, partial(_blob, MIB // 4), frame_size=1),
    "flood of health checks": Input(HEALTH, bytes, connections=8, calls=_STREAMS),
}
"""Inputs that aim at the event loop, or at the memory of one connection."""

_crowded = partial(replace, connections=_CONNECTIONS, calls=_STREAMS)
CROWDS = {
    "1 GiB, open calls with blobs": _crowded(Input(HOLD, _blob, compressed=True)),
    "1 GiB, open calls with rows": _crowded(Input(HOLD, partial(repeated, _SMALL_ROW), compressed=True)),
    "1 GiB, unfinished messages": _crowded(Input(PUT, _blob, share=0.75)),
}
"""Inputs with all the calls that one address may open, for a server whose address space is ``SMALL_LIMIT``."""
SMALL_LIMIT = 1_024 * MIB

ALL = INPUTS | CROWDS
