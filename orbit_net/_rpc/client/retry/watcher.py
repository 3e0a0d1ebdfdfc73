"""Who wants to know of calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from orbit_net._rpc.transport.stream import Failure
    from orbit_net.status import Status


class Watcher(Protocol):
    """Who wants to know of a call's beginning and end: a pool."""

    def begun(self) -> Failure | None:
        """The call begins, unless this returns why it must not."""

    def ended(self, status: Status | None) -> None:
        """The call is over, begun or not, with ``status``, or None when its caller left before there was one."""
