"""Configuration of a node's actors."""

from __future__ import annotations

from dataclasses import dataclass

from orbit_net._base.public import set_module
from orbit_net._base.validation import (
    OptionalSeconds,
    Seconds,
    optional_seconds,
    seconds,
    settle,
    wholes,
)


@set_module("orbit_net.actors")
@dataclass(frozen=True, slots=True, kw_only=True)
class ActorSettings:
    """Limits and timeouts of a node's actors. Times are seconds or :class:`~datetime.timedelta`.

    Args:
        idle: Time without an invocation after which an actor is deactivated.
        max_actors: Maximum active actors. Further activations are rejected with a retryable error.
        max_mailbox: Maximum queued invocations per actor. Further ones are rejected with a retryable error.
        deactivation: Timeout of ``on_deactivate``.
        cancel_lost: Cancel running methods when the node loses its membership lease, since another node may activate
            the same actor a tenth of the lease's TTL later. If false, both may run, and only fencing tokens protect the
            actor's data.
        slow_turn: An actor method or hook that runs longer than this is logged, and shown by ``orbit-net status``.
        max_turn: A method or ``on_activate`` that runs longer than this is cancelled, and its caller gets
            ``InvocationFailed``. None sets no limit.
    """

    idle: Seconds = seconds(300.0)
    max_actors: int = 100_000
    max_mailbox: int = 1_024
    deactivation: Seconds = seconds(10.0)
    cancel_lost: bool = True
    slow_turn: Seconds = seconds(10.0)
    max_turn: OptionalSeconds = optional_seconds(None)

    def __post_init__(self) -> None:
        settle(self, "idle", "deactivation", "slow_turn", endless=True)
        settle(self, "max_turn", optional=True, endless=True)
        wholes(self, "max_actors", "max_mailbox")
