"""What a policy of load balancing is to its balancer: it makes pickers, and a picker picks.

    resolver ──update_backends──▶ policy ──update_state──▶ picker ──pick──▶ backend
                  states of backends ──▲                     ▲── call

As in gRPC, a policy is told what has changed, and decides then whatever can be decided before a call comes; a picker
is what is asked for each call, so all of its cost is paid once a call. Neither waits or asks for the time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, TypeVar

from orbit_net._rpc.client.balancer.aggregate import aggregate

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._rpc.client.balancer.reported_weight import ReportedWeight
    from orbit_net._rpc.client.connectivity import Connectivity
    from orbit_net._rpc.client.resolver.resolution import ResolvedEndpoint
    from orbit_net._rpc.http2.header_block import Field


class Candidate(Protocol):
    """What policies read of a backend. They never change its state themselves."""

    @property
    def name(self) -> str:
        """What it is called, the same in each client."""

    @property
    def endpoint(self) -> ResolvedEndpoint:
        """What the resolver says of it: its weight, its key on a ring."""

    @property
    def state(self) -> Connectivity:
        """Whether it may be picked; READY where its connection is and nothing speaks against it."""

    @property
    def health_pending(self) -> bool:
        """Whether it is connected, and is not READY because it has not said yet whether it is healthy."""

    @property
    def active(self) -> int:
        """How many calls are open or wait for a stream."""

    @property
    def reported(self) -> ReportedWeight | None:
        """What its server has reported of its load; None before the first report."""

    def connect(self) -> None:
        """Request a connection without waiting for it. Only a lazy policy has to."""


class PickInfo(Protocol):
    """What a pick may depend on in a call."""

    @property
    def fields(self) -> Sequence[Field]:
        """Its metadata."""

    @property
    def hash_key(self) -> bytes | None:
        """What it asks rings for."""


CandidateT = TypeVar("CandidateT", bound=Candidate)
_Picked = TypeVar("_Picked", covariant=True)


class Picker(Protocol[_Picked]):
    """Chooses the backend of each call, by what its policy knew when it made the picker."""

    def pick(self, call: PickInfo) -> _Picked | None:
        """Return the backend for a call, or None when it has to wait for news of backends."""


class Policy(Protocol[CandidateT]):
    """Makes pickers. What is not said here otherwise is what most policies do.

    ``name`` is that of the service config; ``lazy`` says that backends are connected when a call is for them, and not
    before; ``merged`` that all endpoints are one backend, with all their addresses.
    """

    name: str
    lazy: bool = False
    merged: bool = False

    def update_backends(self, backends: Sequence[CandidateT]) -> None:
        """Take other backends, in the order of the resolver; for most, which there are matters when they are READY."""
        return

    def update_state(self, ready: Sequence[CandidateT], now: float) -> Picker[CandidateT] | None:
        """Return what picks from now on, when ``ready`` are those that are READY; None where all calls have to wait."""

    def tick(self, now: float) -> None:
        """Look at what changes with time: the picker of the moment may pick otherwise after it."""
        return

    def aggregate(self, counts: Mapping[Connectivity, int]) -> Connectivity:
        """Return the state of all together: the best of all."""
        return aggregate(counts)
