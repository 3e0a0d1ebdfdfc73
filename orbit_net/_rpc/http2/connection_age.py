"""Maximum connection age and idle time (gRFC A9). Sans-IO: the time is an argument."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, optional_seconds, settle

_NEVER: Final = float("inf")

AGE_JITTER: Final = 0.1
"""The relative jitter of the maximum age, so that clients do not all reconnect together (gRFC A9)."""


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True)
class ConnectionAgeSettings:
    """A server's maximum connection age and idle time (gRFC A9).

    A connection is drained with GOAWAY ``max_idle`` after its last call, or ``max_age`` (± 10 %) after it was opened;
    its calls continue, except in grpclib's own client. Calls that are still open ``age_grace`` after the maximum age
    fail with UNAVAILABLE. Values are seconds or timedeltas, and None (the default) disables them. A maximum age
    rebalances clients onto new servers.
    """

    max_idle: OptionalSeconds = optional_seconds(None)
    max_age: OptionalSeconds = optional_seconds(None)
    age_grace: OptionalSeconds = optional_seconds(None)

    def __post_init__(self) -> None:
        settle(self, *self.__slots__, optional=True, endless=True)


@dataclass(frozen=True, slots=True)
class Retirement:
    """A decision to end a connection. ``reason`` is the GOAWAY's debug data; ``abort`` does not wait for calls."""

    reason: bytes
    abort: bool = False


class ConnectionAge:
    """Decides when a connection has reached its maximum age or idle time.

    ``born`` is its creation time, and ``chance`` (from -1 to 1) its jitter.
    """

    __slots__ = ("_aborts_at", "_ages_at", "_draining", "_grace", "_max_idle")

    def __init__(self, settings: ConnectionAgeSettings, *, born: float, chance: float) -> None:
        age = _NEVER if settings.max_age is None else settings.max_age * (1 + AGE_JITTER * chance)
        self._max_idle = _NEVER if settings.max_idle is None else settings.max_idle
        self._grace = _NEVER if settings.age_grace is None else settings.age_grace
        self._ages_at = born + age
        self._aborts_at = _NEVER
        self._draining = False

    def due(self, idle_since: float | None) -> float:
        """Return when :meth:`act` is next due. ``idle_since`` is None while calls are open."""
        if self._draining:
            return self._aborts_at
        return self._ages_at if idle_since is None else min(self._ages_at, idle_since + self._max_idle)

    def act(self, now: float, idle_since: float | None) -> Retirement | None:
        """Return how to end the connection now, or None."""
        if now < self.due(idle_since):
            return None
        if self._draining:
            self._aborts_at = _NEVER
            return Retirement(b"max_age", abort=True)
        self._draining = True
        # gRFC A9: only the maximum age has a grace period, since an idle connection has no calls.
        if now < self._ages_at:
            return Retirement(b"max_idle")
        self._aborts_at = now + self._grace
        return Retirement(b"max_age")
