"""Leases: time-limited rights to host an actor or to be a cluster member."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit_net._base.public import set_module
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from datetime import datetime

    from orbit_net._base.node_id import NodeId
    from orbit_net._transports.common.model.reference import AddressableReference


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class AddressableLease:
    """A node's right to host one actor until ``expires_at``. It should be renewed from ``renew_at`` on.

    Raises :class:`ConfigurationError` unless both are aware datetimes and ``renew_at`` is not after ``expires_at``.
    """

    reference: AddressableReference
    node_id: NodeId
    expires_at: datetime
    renew_at: datetime

    def __post_init__(self) -> None:
        _check("AddressableLease", self.expires_at, self.renew_at)

    def is_expired(self, now: datetime) -> bool:
        """Return whether the lease has expired at the aware datetime ``now``."""
        return now >= self.expires_at

    def should_renew(self, now: datetime) -> bool:
        """Return whether the lease is due for renewal at the aware datetime ``now``."""
        return now >= self.renew_at


@set_module("orbit_net.model")
@dataclass(frozen=True, slots=True)
class NodeLease:
    """A node's cluster membership until ``expires_at``. It should be renewed from ``renew_at`` on.

    ``challenge_token`` is an optional secret for renewal, which ``repr`` hides. Both times must be aware datetimes, and
    ``renew_at`` must not be after ``expires_at``.
    """

    node_id: NodeId
    expires_at: datetime
    renew_at: datetime
    challenge_token: str | None = None

    def __post_init__(self) -> None:
        _check("NodeLease", self.expires_at, self.renew_at)

    def is_expired(self, now: datetime) -> bool:
        """Return whether the membership has expired at the aware datetime ``now``."""
        return now >= self.expires_at

    def should_renew(self, now: datetime) -> bool:
        """Return whether the membership is due for renewal at the aware datetime ``now``."""
        return now >= self.renew_at

    def __repr__(self) -> str:
        token = "None" if self.challenge_token is None else "…"
        times = f"expires_at={self.expires_at!r}, renew_at={self.renew_at!r}"
        return f"NodeLease(node_id={self.node_id!r}, {times}, challenge_token={token})"


def _check(name: str, expires_at: datetime, renew_at: datetime) -> None:
    for field, moment in (("expires_at", expires_at), ("renew_at", renew_at)):
        # A naive datetime would mean a different instant on each machine.
        if moment.utcoffset() is None:
            raise ConfigurationError(f"{name}.{field} is {moment!r}; it must have a time zone")
    if renew_at > expires_at:
        raise ConfigurationError(f"{name}.renew_at is {renew_at}; it must not be after expires_at, {expires_at}")
