"""Pick first: one backend that has all addresses, and its connection goes to the first that answers."""

from __future__ import annotations

from typing import TYPE_CHECKING, Generic

from orbit_net._rpc.client.balancer.policies.policy import CandidateT, Policy

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.balancer.policies.policy import PickInfo


class FirstPicker(Generic[CandidateT]):
    """Picks the one there is.

    In whatever state that is: its subchannel connects when a call comes, and keeps or refuses calls until it has.
    """

    __slots__ = ("_backend",)

    def __init__(self, backend: CandidateT) -> None:
        self._backend = backend

    def pick(self, call: PickInfo) -> CandidateT | None:
        """Return the backend."""
        return self._backend


class PickFirstPolicy(Policy[CandidateT]):
    """``pick_first``. Which address is used is decided where they are dialled, not here."""

    name = "pick_first"
    lazy = True
    merged = True

    def __init__(self) -> None:
        self._backends: Sequence[CandidateT] = ()

    def update_backends(self, backends: Sequence[CandidateT]) -> None:
        """Take the one backend."""
        self._backends = backends

    def update_state(self, ready: Sequence[CandidateT], now: float) -> FirstPicker[CandidateT] | None:
        """Return what picks it, READY or not; None where the resolver has given none."""
        # The calls that wait for it wait in its own queue, in their order, and not with the balancer.
        return FirstPicker(self._backends[0]) if self._backends else None
