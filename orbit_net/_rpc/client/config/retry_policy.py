"""What the owner of a method says of its calls' further attempts: retries, hedges, and the tokens that both cost.

Source: gRFC A6, which excludes retries and hedges of one method.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast

from orbit_net._base.public import set_module
from orbit_net._base.validation import Seconds, invalid_argument, number, seconds, settle, whole
from orbit_net._rpc.client.settings import MAX_ATTEMPTS
from orbit_net.status import Status

if TYPE_CHECKING:
    from datetime import timedelta


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """When a call of a method is tried again, and how long after the failure. Backoffs in seconds or as
    :class:`~datetime.timedelta`.

    ``max_attempts`` counts the first attempt too: at least 2, and more than 5 are 5 unless the channel allows more
    (``RetrySettings.max_attempts``). The n-th retry waits for
    ``initial_backoff * backoff_multiplier ** (n - 1)``, at most ``max_backoff``, varied by ± 20 %. There are no
    defaults, as in gRFC A6: whether trying again is harmless is for the owner of the method to say.
    """

    max_attempts: int
    initial_backoff: float | timedelta
    max_backoff: float | timedelta
    backoff_multiplier: float
    retryable_status_codes: frozenset[Status]

    def __post_init__(self) -> None:
        whole("RetryPolicy.max_attempts", self.max_attempts, 2)
        settle(self, "initial_backoff", "max_backoff")
        number("RetryPolicy.backoff_multiplier", self.backoff_multiplier, 0, above=True)
        codes = _statuses("RetryPolicy.retryable_status_codes", self.retryable_status_codes, least=1)
        object.__setattr__(self, "retryable_status_codes", codes)

    @property
    def backoffs(self) -> tuple[float, float]:
        """``initial_backoff`` and ``max_backoff`` in seconds."""
        return cast("tuple[float, float]", (self.initial_backoff, self.max_backoff))

    @property
    def attempts(self) -> int:
        """How many attempts a call really has on a channel of the default settings: ``max_attempts``, at most 5."""
        return min(self.max_attempts, MAX_ATTEMPTS)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class HedgingPolicy:
    """When a call of a method is sent again although the attempts before it may still succeed.

    The next attempt is sent ``hedging_delay`` (seconds or a :class:`~datetime.timedelta`) after the one before it, or
    at once when one of them has failed with one of ``non_fatal_status_codes``; any other failure ends the call. The
    first answer wins and the other attempts are cancelled, which comes too late for some: only what may run more than
    once may be hedged. A delay of 0 sends all of ``max_attempts`` together: at least 2, and more than 5 are 5.
    """

    max_attempts: int
    hedging_delay: Seconds = seconds(0.0)
    non_fatal_status_codes: frozenset[Status] = frozenset()

    def __post_init__(self) -> None:
        whole("HedgingPolicy.max_attempts", self.max_attempts, 2)
        settle(self, "hedging_delay", zero=True)
        codes = _statuses("HedgingPolicy.non_fatal_status_codes", self.non_fatal_status_codes, least=0)
        object.__setattr__(self, "non_fatal_status_codes", codes)

    @property
    def attempts(self) -> int:
        """How many attempts a call really has at most: ``max_attempts``, at most 5."""
        return min(self.max_attempts, MAX_ATTEMPTS)


@set_module("orbit_net.client")
@dataclass(frozen=True, slots=True, kw_only=True)
class RetryThrottling:
    """The tokens of a channel: each retryable or non-fatal failure takes one, each success gives ``token_ratio`` back.

    Calls are tried again or hedged only while more than half of ``max_tokens`` (1 to 1,000) are left, so a server that
    is down is not asked many times over. Of ``token_ratio`` three decimals count.
    """

    max_tokens: int
    token_ratio: float

    def __post_init__(self) -> None:
        whole("RetryThrottling.max_tokens", self.max_tokens, 1, 1_000)
        number("RetryThrottling.token_ratio", self.token_ratio, 0, above=True)


def _statuses(name: str, given: Any, *, least: int) -> frozenset[Status]:
    codes: frozenset[Any] = frozenset(given) if isinstance(given, Iterable) else frozenset((None,))
    if len(codes) < least or not all(isinstance(code, Status) and code is not Status.OK for code in codes):
        raise invalid_argument(name, given, "statuses other than OK")
    return codes
