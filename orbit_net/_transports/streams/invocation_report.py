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
    from orbit_net.model import Invocation


class InvocationReport:
    """Emits ``InvocationStarted`` when it is created, and ``InvocationEnded`` from :meth:`end`."""

    __slots__ = ("_audience", "_began", "_now", "_number", "_side", "_what")

    def __init__(
        self, audience: Audience, side: Side, invocation: Invocation, fields: list[tuple[str, str]] | None = None
    ) -> None:
        self._audience = audience
        self._side: Side = side
        self._what = invocation.reference, invocation.method
        self._number = next(invocation_numbers)
        self._now = current_backend().clock
        self._began = self._now()
        fields = list(invocation.context) if fields is None else fields
        audience.tell(InvocationStarted(self._number, side, *self._what, fields))

    def end(self, outcome: str) -> None:
        """Emit the invocation's outcome."""
        seconds = self._now() - self._began
        self._audience.tell(InvocationEnded(self._number, self._side, *self._what, seconds, outcome))
