"""Notifies the metrics that the subject of a gauge is gone, so that its last value keeps no alert firing.

Observers get no event for it. A breaker that is dropped has not closed, and a node that stops has not changed its role.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Literal, TypeAlias

if TYPE_CHECKING:
    from collections.abc import Callable

Subject: TypeAlias = Literal["breaker", "node", "closed_raft", "failed_raft"]

listeners: Final[set[Callable[[Subject, str], None]]] = set()
"""One for each open ``Metrics``."""


def subject_ended(subject: Subject, name: str) -> None:
    """Report that the breaker of the target ``name`` is gone, or that the node ``name`` has stopped."""
    for listener in listeners.copy():
        listener(subject, name)
