"""The private connections between a transaction service and the node that it is a part of."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from grpclib.const import Handler

    from orbit_net._transports.transactions.sending.messenger import OwnService
    from orbit_net._transports.transactions.serving.recovery import Recovery
    from orbit_net.model import NodeId


@dataclass(slots=True)
class ServiceWiring:
    """What a node takes from its service, and what it adds.

    Args:
        recovery: Finishes the transactions of participants that have a database.
        broadcast_in_process: Delivers a broadcast of the node's own sender.
        hosts: Returns the nodes that may have participants, if the sender's resolver does not list them.
        further_handlers: The handlers of other services, which are served with this one.
    """

    recovery: Recovery
    broadcast_in_process: OwnService
    hosts: Callable[[], Iterable[NodeId]] | None = None
    further_handlers: dict[str, Handler] = field(default_factory=dict)

    def find_hosts_with(self, hosts: Callable[[], Iterable[NodeId]]) -> None:
        """Take the nodes that may have participants from ``hosts``, instead of the sender's resolver."""
        self.hosts = hosts

    def add_handlers(self, handlers: dict[str, Handler]) -> None:
        """Serve the handlers of another service with this one."""
        self.further_handlers.update(handlers)
