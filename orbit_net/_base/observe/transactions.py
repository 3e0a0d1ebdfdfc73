"""The events of transactions."""

from __future__ import annotations

from typing import Any, ClassVar

from orbit_net._base.observe.event import Occurrence, event
from orbit_net._base.public import set_module


@set_module("orbit_net.observe")
@event
class TransactionPhase(Occurrence):
    """A transaction has come further on one node; what is told is durable there.

    ``role`` and ``phase``: a ``coordinator`` tells of ``begin``, ``prepare``, ``decide`` and ``end``, and of
    ``recover`` when it goes on after a restart; a ``participant`` of ``vote``, ``commit`` and ``abort`` for each of its
    actors, and of ``recover`` when it is in doubt after a restart. ``outcome`` says how: ``yes`` or ``no`` of a vote,
    the state otherwise, as ``committed``. ``participants`` are the actors that it is about. ``seconds`` are those since
    the transaction has begun, by the clocks of its nodes. Each step is told once, however often it is ordered.

    What is appended to the ``fields`` of ``begin``, pairs of ASCII text such as ``("traceparent", "00-…")``, all later
    events of the transaction have, on whatever node, also after a restart: at most 16, of 4,096 characters together.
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
