"""Header fields that observers add to an attempt: what cannot be sent is left out, for no observer ends a call."""

from __future__ import annotations

import logging
from functools import lru_cache
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.log.rate_limit import OUTAGE, LogGate
from orbit_net._base.validation import shown
from orbit_net._rpc.http2.metadata import encode_metadata
from orbit_net.errors import MetadataError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from orbit_net._rpc.http2.hpack import Field


_log: Final = logging.getLogger("orbit_net.observe")
_gate: Final = LogGate(OUTAGE)

_OF_TRACES: Final = frozenset({b"grpc-trace-bin", b"grpc-tags-bin"})
"""Names of the protocol's own that are for observers (gRFC A72)."""


def sendable(fields: Iterable[Any]) -> list[Field]:
    """Return those of ``fields`` that may stand in a request."""
    good = []
    for field in fields:
        try:
            name, value = field
            fine = _may_be_added(name) and value.isascii() and value.decode().isprintable() and value.strip() == value
        except (TypeError, ValueError, AttributeError):  # it is no pair of bytes
            name, fine = field[0] if isinstance(field, tuple) and field else type(field), False
        if fine:
            good.append(field)
        else:  # its value is not shown: it may be a password
            refused(f"{shown(name, 80)} is no name, or has no value, that may be sent")
    return good


@lru_cache(maxsize=64)
def _may_be_added(name: Any) -> bool:
    if type(name) is not bytes:
        return False
    if name in _OF_TRACES:
        return True
    key = name.decode("latin-1")
    try:
        encode_metadata([(key, b"" if key.endswith("-bin") else "")])
    except MetadataError:
        return False
    return True


def refused(reason: object) -> None:
    """Tell the log, now and then, that what an observer has added was not sent."""
    if _gate.count(monotonic()):
        _log.error("a header field of an observer was left out: %s", reason)
