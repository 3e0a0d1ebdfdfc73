"""Observer events of the actor directory, which tracks the cluster's nodes and the node that owns each actor."""

from __future__ import annotations

from itertools import count
from typing import Any, ClassVar, Final

from orbit_net._base.observe.event import Event, event
from orbit_net._base.public import set_module

search_numbers: Final = count(1)
"""The source of process-wide lookup IDs."""


@set_module("orbit_net.observe")
@event
class NodeChanged(Event):
    """The actor directory saw a node's status change, for example to ``ACTIVE`` or ``STOPPED``."""

    topics: ClassVar = ("directory",)
    node: str
    status: str


@set_module("orbit_net.observe")
@event
class OwnerChanged(Event):
    """An actor was not on the node cached as its owner. ``after`` is the actual owner, or None if unknown."""

    topics: ClassVar = ("directory",)
    reference: Any
    before: str
    after: str | None


@set_module("orbit_net.observe")
@event
class LookupStarted(Event):
    """A node started to look up which node owns an actor, in a new task.

    ``search`` is a process-wide ID that the matching :class:`LookupEnded` repeats. ``fields`` is the trace context
    (key-value pairs) from the :class:`InvocationStarted` of the first invocation that waits for this lookup.
    """

    topics: ClassVar = ("directory",)
    search: int
    reference: Any
    fields: tuple[tuple[str, str], ...]


@set_module("orbit_net.observe")
@event
class LookupEnded(Event):
    """A lookup of the node that owns an actor finished.

    Emitted in the task of its :class:`LookupStarted`.

    ``outcome`` is the owning node, or the name of the exception that was raised.
    """

    topics: ClassVar = ("directory",)
    search: int
    reference: Any
    seconds: float
    outcome: str
