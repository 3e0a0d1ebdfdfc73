"""How long a connection lives, and how long it may take over its formalities. Pure; the time is an argument."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from orbit_net._base.public import set_module
from orbit_net._base.validation import OptionalSeconds, optional_seconds, settle

_NEVER: Final = float("inf")

AGE_JITTER: Final = 0.1
"""By this part, more or less, the ages of connections differ, lest all clients come back at once (gRFC A9)."""


@set_module("orbit_net.server")
@dataclass(frozen=True, slots=True)
class LifeSettings:
    """When a server ends a connection that does no harm (gRFC A9); seconds or a timedelta, None is never.

    ``max_idle`` after the last call has ended, or ``max_age`` (± 10 %) after the connection was made, the client is
    told to go: calls under way go on, new ones take a new connection, none is lost. ``age_grace`` after that the calls
    that are left fail with UNAVAILABLE. All three are off by default: a connection costs little, and making one with
    TLS does not. An age spreads the clients anew over servers that were added.
    """

    max_idle: OptionalSeconds = optional_seconds(None)
    max_age: OptionalSeconds = optional_seconds(None)
    age_grace: OptionalSeconds = optional_seconds(None)

    def __post_init__(self) -> None:
        settle(self, *self.__slots__, optional=True, endless=True)


@dataclass(frozen=True, slots=True)
class Retirement:
    """How to end the connection: ``reason`` is the debug data of the GOAWAY; ``abort`` waits for no call."""

    reason: bytes
    abort: bool = False


class ConnectionAge:
    """Decides when one connection of a server has lived long enough.

    ``born`` is when it was made; ``chance`` between -1 and 1 is how its age differs.
    """

    __slots__ = ("_aborts_at", "_ages_at", "_begun", "_grace", "_max_idle")

    def __init__(self, settings: LifeSettings, *, born: float, chance: float) -> None:
        # gRFC A9: ten percent either way, or the clients that a restart brought at once would all come back at once.
        age = _NEVER if settings.max_age is None else settings.max_age * (1 + AGE_JITTER * chance)
        self._max_idle = _NEVER if settings.max_idle is None else settings.max_idle
        self._grace = _NEVER if settings.age_grace is None else settings.age_grace
        self._ages_at = born + age
        self._aborts_at = _NEVER
        self._begun = False

    def due(self, idle_since: float | None) -> float:
        """Return when :meth:`act` has something to do; ``idle_since`` is None while there are calls."""
        if self._begun:
            return self._aborts_at
        return self._ages_at if idle_since is None else min(self._ages_at, idle_since + self._max_idle)

    def act(self, now: float, idle_since: float | None) -> Retirement | None:
        """Return how the connection has to end now, if it has to."""
        if now < self.due(idle_since):
            return None
        if self._begun:
            self._aborts_at = _NEVER
            return Retirement(b"max_age", abort=True)
        self._begun = True
        # gRFC A9: idleness ends in peace, for there is no call to wait for; age waits for the calls, within the grace.
        if now < self._ages_at:
            return Retirement(b"max_idle")
        self._aborts_at = now + self._grace
        return Retirement(b"max_age")
