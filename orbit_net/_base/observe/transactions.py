"""The event that :mod:`orbit_net.observe` delivers for each phase of a two-phase commit."""

from __future__ import annotations

from typing import Any, ClassVar

from orbit_net._base.observe.event import Event, event
from orbit_net._base.public import set_module


@set_module("orbit_net.observe")
@event
class TransactionPhase(Event):
    """A transaction reached a phase on one node. Emitted once per step, after the step is durable there.

    With the ``role`` ``coordinator``, ``phase`` is ``begin``, ``prepare``, ``decide``, ``end``, or ``recover`` after a
    restart. With ``participant``, it is ``vote``, ``commit`` or ``abort`` for each actor, or ``recover`` if in doubt
    after a restart. ``outcome`` is ``yes`` or ``no`` for a vote, else the state, such as ``committed``.
    A transaction can also end as ``unknown``, or as ``repeated`` if its idempotency key has answered it.
    ``participants`` are the actors concerned, and ``seconds`` is the transaction's age by its nodes' clocks.

    To propagate trace context, an observer appends ASCII key-value pairs such as ``("traceparent", "00-…")`` to the
    ``fields`` of the ``begin`` event. They appear in all later events of the transaction, on every node and across
    restarts: at most 16, of 4,096 characters in total.
    """

    topics: ClassVar = ("transactions",)
    transaction_id: Any
    role: str
    phase: str
    node: str
    outcome: str
    participants: tuple[Any, ...]
    seconds: float
    fields: list[tuple[str, str]]


class ShortCommit:
    """No event, but the kind under which metrics count all phases of a commit in one step. Its labels are the votes."""
