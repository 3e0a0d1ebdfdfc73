"""Has the other nodes verify a coordinator before a drain closes its port.

Without ``security``, a node accepts the first transaction of a decision log only after it has called the coordinator
back (:class:`~.authorization.CoordinatorVerifier`). A draining coordinator could not be called, so its open calls could
use no node that has just started, or that they have not used before.

So when the drain starts, each listed node gets a Read for no actor. That causes the verification, and nothing else.
The drain waits for it as for any other callback, and no longer.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.tasks import start_shared
from orbit_net._transports.transactions.core.messages import Read

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._rpc.server.own_connections import OwnConnections
    from orbit_net._transports.transactions.sending.messenger import Messenger
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.model import NodeId

_TIMEOUT: Final = 5.0
"""Seconds for one node. Its call back may have connected in time, and then finishes during the drain."""


def hosts_in(resolver: object) -> list[NodeId]:
    """Return the nodes that host any actor type, if the resolver lists its nodes as the built-in ones do."""
    try:
        return [info.id for info in getattr(resolver, "nodes", ()) if info.capabilities.addressable_types]
    except (AttributeError, TypeError):  # a program's resolver may use that name for something else
        return []


class Introduction:
    """A drain callback of one server. ``new_id`` returns an unused ID of the coordinator's log, or None."""

    def __init__(
        self,
        server: OwnConnections,
        sender: Messenger,
        hosts: Callable[[], Iterable[NodeId]],
        new_id: Callable[[], TransactionId | None],
    ) -> None:
        self._server = server
        self._sender = sender
        self._hosts = hosts
        self._new_id = new_id

    def register(self) -> None:
        """Run when the server starts to drain."""
        self._server.notifier.add(self, self._start)

    def _start(self) -> None:
        tasks = self._sender.tasks
        is_needed = tasks.running and self._server.has_clients()
        others = [node for node in self._hosts() if node != self._sender.node_id] if is_needed else []
        identity = self._new_id() if others else None
        if identity is None:
            self._server.notifier.remove(self)
        else:
            start_shared(tasks, self._run, others, Read(identity))

    async def _run(self, nodes: list[NodeId], message: Read) -> None:
        try:
            await gather(self._sender.introduce, [(node, message, _TIMEOUT) for node in nodes])
        finally:
            self._server.notifier.remove(self)

    def __repr__(self) -> str:
        return f"<Introduction of {self._sender.node_id}>"
