"""Aggregation of backend states into the channel's state (gRPC *load-balancing*; gRFC A42 for ring hash)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.client.connectivity import Connectivity

if TYPE_CHECKING:
    from collections.abc import Mapping


def aggregate(counts: Mapping[Connectivity, int]) -> Connectivity:
    """Return the best state that any backend is in; TRANSIENT_FAILURE if there are no backends."""
    for state in (Connectivity.READY, Connectivity.CONNECTING, Connectivity.IDLE):
        if counts.get(state):
            return state
    return Connectivity.TRANSIENT_FAILURE


def aggregate_ring(counts: Mapping[Connectivity, int]) -> Connectivity:
    """Return the state for ring hash, where two failing backends and none READY are a failure (gRFC A42)."""
    failing, connecting = counts.get(Connectivity.TRANSIENT_FAILURE, 0), counts.get(Connectivity.CONNECTING, 0)
    if counts.get(Connectivity.READY):
        return Connectivity.READY
    if failing >= 2:
        return Connectivity.TRANSIENT_FAILURE
    # One failure among several backends is not yet the channel's, since picks skip that backend.
    if connecting or (failing == 1 and sum(counts.values()) > 1):
        return Connectivity.CONNECTING
    return Connectivity.IDLE if counts.get(Connectivity.IDLE) else Connectivity.TRANSIENT_FAILURE
