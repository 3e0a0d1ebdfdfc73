"""Those who want to know of nodes that come and go."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.observe.topics import observed

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.directory.resolver import NodeChange
    from orbit_net.model import NodeId, NodeStatus


_log: Final = logging.getLogger("orbit_net.directory")


class Subscribers:
    """Tells each of them everything, in the order of subscription; what one raises is logged and keeps no other out."""

    __slots__ = ("_changes",)

    def __init__(self) -> None:
        self._changes: dict[object, NodeChange] = {}

    def __len__(self) -> int:
        return len(self._changes)

    def add(self, change: NodeChange) -> Callable[[], None]:
        """Have ``change`` called from now on; return what ends that."""
        key = object()
        self._changes[key] = change
        return lambda: self._changes.pop(key, None) and None

    def notify(self, node_id: NodeId, status: NodeStatus) -> None:
        """Tell all of them that a node has a status."""
        if observed.directory is not None:
            from orbit_net._base.observe.directory import NodeChanged  # noqa: PLC0415 - few observe

            observed.directory.tell(NodeChanged(str(node_id), status.name))
        # A copy, since one that is told may end its subscription.
        for change in list(self._changes.values()):
            try:
                change(node_id, status)
            except BaseException as error:  # noqa: BLE001 - it is a user's
                reraise_fatal(error)
                _log.error("%r failed on hearing that %s is %s", change, node_id, status.name, exc_info=True)

    def __repr__(self) -> str:
        return f"<Subscribers, {len(self._changes)}>"
