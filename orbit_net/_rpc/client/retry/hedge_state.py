"""Whether the next attempt of a hedged call is sent, and when: pure policy.

Source: gRFC A6, "Hedging Policy". The attempts themselves are in :mod:`orbit_net._rpc.client.retry.hedged_call`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from orbit_net._rpc.client.config.retry_policy import HedgingPolicy
    from orbit_net._rpc.client.retry.throttle import Throttle
    from orbit_net.status import Status


class HedgeState:
    """What the attempts of one call have used up.

    ``sent`` attempts were begun, the first included. ``frozen``: no more are, because a server or the throttle said
    so; that is final for the call.
    """

    __slots__ = ("_policy", "_throttle", "frozen", "sent")

    def __init__(self, policy: HedgingPolicy, throttle: Throttle | None) -> None:
        self.sent = 0
        self.frozen = False
        self._policy = policy
        self._throttle = throttle

    @property
    def delay(self) -> float:
        """Seconds between two attempts, when nothing fails."""
        return self._policy.hedging_delay

    @property
    def more(self) -> bool:
        """Whether the policy has another attempt; what the throttle says is asked when it is due."""
        return self.sent < self._policy.attempts and not self.frozen

    def take(self) -> int | None:
        """Return how many attempts came before the next one, which is sent now, or None when there is none.

        The first attempt is always sent.
        """
        # The first attempt is the call itself, and no extra load: only hedges are throttled (gRFC A6).
        if self.sent and self._throttle is not None and not self._throttle.open:
            self.frozen = True
        if not self.more:
            return None
        self.sent += 1
        return self.sent - 1

    def failed(self, status: Status, pushback: float | None) -> bool:
        """Count a failure, and return whether the call goes on without that attempt.

        ``pushback`` are the seconds that the server asked for, below 0 for "do not try again", which stops hedges but
        not the attempts that are under way.
        """
        refused = pushback is not None and pushback < 0
        non_fatal = status in self._policy.non_fatal_status_codes
        if self._throttle is not None and (non_fatal or refused):
            self._throttle.failed()
        if refused:
            self.frozen = True
        return non_fatal

    def __repr__(self) -> str:
        return f"<HedgeState {self.sent} of {self._policy.attempts} sent{', frozen' if self.frozen else ''}>"
