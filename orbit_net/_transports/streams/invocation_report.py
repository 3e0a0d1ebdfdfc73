"""Emits the observer events of one invocation."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.observe.actors import (
    InvocationEnded,
    InvocationStarted,
    invocation_numbers,
)

if TYPE_CHECKING:
    from orbit_net._base.observe.calls import Side
    from orbit_net._base.observe.topics import Audience
    from orbit_net.model import AddressableReference


class InvocationReport:
    """Emits ``InvocationStarted`` when it is created, and ``InvocationEnded`` from :meth:`end`.

    ``fields`` is the trace context, to which observers may add. Metrics alone are updated without events.
    """

    __slots__ = ("_audience", "_began", "_method", "_now", "_number", "_reference", "_side")

    def __init__(
        self,
        audience: Audience,
        side: Side,
        reference: AddressableReference,
        method: str,
        fields: list[tuple[str, str]],
    ) -> None:
        self._audience = audience
        self._side: Side = side
        self._reference = reference
        self._method = method
        self._now = current_backend().clock
        self._began = self._now()
        if not audience.only_counts:
            self._number = next(invocation_numbers)
            audience.tell(InvocationStarted(self._number, side, reference, method, fields))

    def end(self, outcome: str) -> None:
        """Emit the invocation's outcome."""
        audience = self._audience
        seconds = self._now() - self._began
        if audience.only_counts:
            labels = self._side, self._reference.addressable_type, self._method, outcome
            audience.count(InvocationEnded, labels, seconds)
        else:
            audience.tell(InvocationEnded(self._number, self._side, self._reference, self._method, seconds, outcome))
