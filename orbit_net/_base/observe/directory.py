"""The events of directories."""

from __future__ import annotations

from itertools import count
from typing import Any, ClassVar, Final

from orbit_net._base.observe.event import Occurrence, event
from orbit_net._base.public import set_module

search_numbers: Final = count(1)
"""The numbers of the searches of this process."""


@set_module("orbit_net.observe")
@event
class NodeChanged(Occurrence):
    """A directory has heard that a node has another status, such as ``ACTIVE`` or ``STOPPED``."""

    topics: ClassVar = ("directory",)
    node: str
    status: str


@set_module("orbit_net.observe")
@event
class OwnerChanged(Occurrence):
    """An actor was not where the directory had it; ``after`` is the node that has it, None where that is not known."""

    topics: ClassVar = ("directory",)
    reference: Any
    before: str
    after: str | None


@set_module("orbit_net.observe")
@event
class SearchStarted(Occurrence):
    """A node has an invocation for an actor that it does not know, and asks its directory, in a task of its own.

    ``search`` is the number of that in this process, which its end has too; ``fields`` are those of the
    :class:`InvocationStarted` at the client, of the first invocation that waits.
    """

    topics: ClassVar = ("directory",)
    search: int
    reference: Any
    fields: tuple[tuple[str, str], ...]


@set_module("orbit_net.observe")
@event
class SearchEnded(Occurrence):
    """The directory has answered: told once for each :class:`SearchStarted`, in the same task.

    ``outcome`` is the node that has the actor, or the name of the exception that was raised.
    """

    topics: ClassVar = ("directory",)
    search: int
    reference: Any
    seconds: float
    outcome: str
