"""The open transaction coordinators of this process, whose state the metrics read when they are collected.

Events cannot keep these gauges right: a commit also ends when its coordinator closes or an operator forgets it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from orbit_net._base.fork import reset_in_child

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class CoordinatorStatus(NamedTuple):
    """The work of a coordinator that may need an operator.

    Attributes:
        node: Its node ID.
        unfinished: For each commit that a participant has yet to acknowledge, the Unix time at which it began.
        refused: The number of commits that a participant has refused.
        is_log_unreachable: Whether its shared log is in an outage, or None without one.
    """

    node: str
    unfinished: list[float]
    refused: int
    is_log_unreachable: bool | None = None


class SlotFenced:
    """The kind under which a replica counts a fence, with its node as the label. Observers get no such event."""


class _OpenCoordinators:
    """Weak references to them. Any thread may read it."""

    def __init__(self) -> None:
        self._readers: WeakKeyDictionary[object, Callable[[Any], CoordinatorStatus]] = WeakKeyDictionary()
        reset_in_child(self, _OpenCoordinators.clear)

    def clear(self) -> None:
        """Forget all coordinators."""
        self._readers.clear()

    def add(self, coordinator: object, read: Callable[[Any], CoordinatorStatus]) -> None:
        """Add a coordinator, whose status ``read(coordinator)`` returns."""
        self._readers[coordinator] = read

    def discard(self, coordinator: object) -> None:
        """Remove a coordinator, if it is there."""
        self._readers.pop(coordinator, None)

    def statuses(self) -> Iterator[CoordinatorStatus]:
        """Yield the status of each."""
        for reference in self._readers.keyrefs():  # a copy
            coordinator = reference()
            if coordinator is not None and (read := self._readers.get(coordinator)) is not None:
                yield read(coordinator)


open_coordinators: Final = _OpenCoordinators()
