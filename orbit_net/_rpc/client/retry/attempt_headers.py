"""The header fields that differ from one attempt of a call to the next."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.http2.grpc_timeout import encode_timeout

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.hpack import Field
    from orbit_net._rpc.transport.timers import Timers


def attempt_headers(timers: Timers, until: float | None, previous: int) -> Sequence[Field]:
    """Return the fields of an attempt that has to be over at ``until`` and that ``previous`` ones came before."""
    before = ((b"grpc-previous-rpc-attempts", b"%d" % previous),) if previous else ()
    if until is None:
        return before
    # One whose time has just passed is sent all the same: its timer ends it.
    return (b"grpc-timeout", encode_timeout(max(until - timers.now(), 1e-9))), *before
