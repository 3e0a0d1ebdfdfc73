"""The pick first load balancing policy: all calls use the first address that connects."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.balancer.policies.policy import PickInfo


class FirstPicker(Generic[CandidateT]):
    """Picks the only backend, in any state. Its subchannel connects on demand, and queues or refuses calls."""

    __slots__ = ("_backend",)

    def __init__(self, backend: CandidateT) -> None:
        self._backend = backend

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the backend."""
        return self._backend


class PickFirstPolicy(Policy[CandidateT]):
    """The ``pick_first`` policy. The dialer chooses the address."""

    name = "pick_first"
    lazy = True
    merged = True

    def __init__(self) -> None:
        self._backends: Sequence[CandidateT] = ()

    def update_backends(self, backends: Sequence[CandidateT]) -> None:
        """Store the only backend."""
        self._backends = backends

    def update_state(self, ready: Sequence[CandidateT], now: float) -> FirstPicker[CandidateT] | None:
        """Return a picker for the backend, READY or not; None if there is none."""
        return FirstPicker(self._backends[0]) if self._backends else None
