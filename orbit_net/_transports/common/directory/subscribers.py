"""Notifies the subscribers of the actor directory when a node's status changes."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.observe.topics import observed

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._transports.common.directory.resolver import NodeChange
    from orbit_net.model import NodeId, NodeStatus


_log: Final = logging.getLogger("orbit_net.directory")


class Subscribers:
    """Notifies callbacks in subscription order. An exception in one is logged and does not affect the others."""

    __slots__ = ("_changes",)

    def __init__(self) -> None:
        self._changes: dict[object, NodeChange] = {}

    def __len__(self) -> int:
        return len(self._changes)

    def add(self, change: NodeChange) -> Callable[[], None]:
        """Subscribe ``change``, and return a function that unsubscribes it."""
        key = object()
        self._changes[key] = change
        return lambda: self._changes.pop(key, None) and None

    def notify(self, node_id: NodeId, status: NodeStatus) -> None:
        """Notify all subscribers of a node's status."""
        if observed.directory is not None:
            from orbit_net._base.observe.directory import NodeChanged  # noqa: PLC0415 - loaded only when observed

            observed.directory.tell(NodeChanged(str(node_id), status.name))
        # Copy, since a callback may unsubscribe.
        for change in list(self._changes.values()):
            try:
                change(node_id, status)
            except BaseException as error:  # noqa: BLE001 - a user's callback may raise anything
                reraise_fatal(error)
                _log.error(
                    "actor directory subscriber %r failed for node %s with status %s",
                    change,
                    node_id,
                    status.name,
                    exc_info=True,
                )

    def __repr__(self) -> str:
        return f"<Subscribers, {len(self._changes)}>"
