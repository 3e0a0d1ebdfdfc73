"""What the handles of ``Actor`` classes share in one node or client: its clock and its retry slots."""

from __future__ import annotations

import time
from itertools import count
from secrets import token_urlsafe
from typing import TYPE_CHECKING

from orbit_net._actors.classes.encoding.unknown_fields import DroppedFields
from orbit_net._actors.classes.header import LANES
from orbit_net._actors.client.durable_ref import DurableRef

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from random import Random

    from orbit_net._actors.client.reference import Sender
    from orbit_net._base.validation import Timeout
    from orbit_net._transports.streams.settings import LinkSettings
    from orbit_net.model import AddressableReference, NodeId


class TypedCaller:
    """Creates handles whose calls go to ``sender``. ``settings`` returns their current timeouts and backoff."""

    def __init__(self, sender: Sender, settings: Callable[[], LinkSettings], random: Random) -> None:
        self.sender = sender
        self.settings = settings
        self.random = random
        self.dropped_fields = DroppedFields()
        self.clock: Callable[[], float] = time.time
        """Returns seconds since the epoch."""
        self._name = ""
        self._numbers = count(1)
        self._lanes = count()
        self._free_lanes: list[int] = []
        self._slots: dict[AddressableReference, set[int]] = {}

    def ref(
        self,
        actor_class: type,
        reference: AddressableReference,
        timeout: Timeout,
        idempotent: frozenset[str],
        via: Sequence[NodeId],
    ) -> DurableRef:
        """Return a handle of an actor."""
        return DurableRef(self, actor_class, reference, timeout, idempotent, via)

    def now(self) -> int:
        """Return milliseconds since the epoch."""
        return int(self.clock() * 1_000)

    def take_slot(self, reference: AddressableReference) -> tuple[int, str, int]:
        """Return a free retry slot for calls of an actor: its index, its name and a new sequence number."""
        self._name = self._name or token_urlsafe(9)
        used = self._slots.setdefault(reference, set())
        index = len(used)
        while index in used:
            index -= 1
        used.add(index)
        lane = self._free_lanes.pop() if self._free_lanes else next(self._lanes)
        return index, f"{self._name}.{index}", next(self._numbers) * LANES + lane

    def free_slot(self, reference: AddressableReference, index: int, sequence: int) -> None:
        """Make a retry slot available to the next call."""
        used = self._slots[reference]
        used.remove(index)
        self._free_lanes.append(sequence % LANES)
        if not used:
            del self._slots[reference]
