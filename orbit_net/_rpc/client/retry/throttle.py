"""The tokens that keep a channel's retries and hedges from making an overload worse (gRFC A6, "Throttling")."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from orbit_net._rpc.client.config.retry_policy import RetryThrottling


_PRECISION: Final = 1_000


class Throttle:
    """The retry tokens of one channel, counted in thousandths.

    Invariant: 0 <= tokens <= the maximum.
    """

    __slots__ = ("_max", "_ratio", "_tokens")

    def __init__(self, throttling: RetryThrottling) -> None:
        self._max = throttling.max_tokens * _PRECISION
        # Rounded first: 0.001 × 1000 may be a hair below 1 in binary.
        self._ratio = int(round(throttling.token_ratio * _PRECISION, 6))
        self._tokens = self._max

    @property
    def tokens(self) -> float:
        """How many tokens are left."""
        return self._tokens / _PRECISION

    @property
    def open(self) -> bool:
        """Whether calls may be tried again."""
        # More than half: at exactly half of the tokens it is closed already (gRFC A6, "Throttling").
        return 2 * self._tokens > self._max

    def failed(self) -> None:
        """Count a retryable failure, or a server that asked not to be tried again."""
        self._tokens = max(0, self._tokens - _PRECISION)

    def succeeded(self) -> None:
        """Count a call that ended with OK."""
        self._tokens = min(self._max, self._tokens + self._ratio)

    def __repr__(self) -> str:
        state = "open" if self.open else "throttled"
        return f"<Throttle {state}, {self.tokens:g} of {self._max // _PRECISION} tokens>"
