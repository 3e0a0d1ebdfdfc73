"""The interfaces between a channel's load balancer and its policy, such as round robin.

::

    resolver ──update_backends──▶ policy ──update_state──▶ picker ──pick──▶ backend

As in gRPC, a policy reacts to changes by building a picker, which then runs for each call and must be cheap. Neither
the policy nor the picker blocks or reads the clock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, TypeVar

from orbit_net._rpc.client.connectivity import Connectivity

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._rpc.client.balancer.reported_weight import ReportedWeight
    from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
    from orbit_net._rpc.http2.header_block import Field


class Candidate(Protocol):
    """A policy's view of a backend."""

    @property
    def name(self) -> str:
        """The backend's name, which is the same in every client."""

    @property
    def endpoint(self) -> ResolvedEndpoint:
        """The resolver's endpoint, with its weight and hash key."""

    @property
    def state(self) -> Connectivity:
        """The backend's state: READY if it is connected, healthy and not ejected."""

    @property
    def health_pending(self) -> bool:
        """Whether the backend is connected but still waiting for its first health response."""

    @property
    def active(self) -> int:
        """How many calls are open or wait for a stream."""

    @property
    def reported(self) -> ReportedWeight | None:
        """The weight from the server's load reports; None before the first report."""

    def connect(self) -> None:
        """Request a connection without waiting for it. Only a lazy policy has to."""


class PickInfo(Protocol):
    """A picker's view of a call."""

    @property
    def fields(self) -> Sequence[Field]:
        """The request metadata."""

    @property
    def hash_key(self) -> bytes | None:
        """The key for ring hash balancing."""


CandidateT = TypeVar("CandidateT", bound=Candidate)
_Picked = TypeVar("_Picked", covariant=True)


class Picker(Protocol[_Picked]):
    """Chooses a backend for each call."""

    def pick(self, call: PickInfo) -> _Picked | None:
        """Return the backend for a call, or None if it must wait for a state change."""


class Policy(Protocol[CandidateT]):
    """A load balancing policy, which builds pickers.

    ``name`` is its name in the service config. If ``lazy``, backends connect only when picked. If ``merged``, all
    endpoints form one backend.
    """

    name: str
    lazy: bool = False
    merged: bool = False

    def update_backends(self, backends: Sequence[CandidateT]) -> None:
        """Receive a new list of backends, in resolver order. Does nothing by default."""
        return

    def update_state(self, ready: Sequence[CandidateT], now: float) -> Picker[CandidateT] | None:
        """Return a new picker given the ``ready`` backends, or None if all calls must wait."""

    def tick(self, now: float) -> None:
        """Update time-dependent state, such as weights. Does nothing by default."""
        return

    def aggregate(self, counts: Mapping[Connectivity, int]) -> Connectivity:
        """Return the channel's state from the number of backends in each state."""
        return aggregate(counts)


def aggregate(counts: Mapping[Connectivity, int]) -> Connectivity:
    """Return the best state that any backend is in; TRANSIENT_FAILURE if there are none (gRPC *load-balancing*)."""
    for state in (Connectivity.READY, Connectivity.CONNECTING, Connectivity.IDLE):
        if counts.get(state):
            return state
    return Connectivity.TRANSIENT_FAILURE
