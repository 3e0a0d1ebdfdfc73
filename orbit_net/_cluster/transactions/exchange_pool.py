"""The exchanges of one sender, a stream to each node that has them, and the broadcasts that go by them."""

from __future__ import annotations

import logging
from functools import partial
from typing import TYPE_CHECKING, Final

import anyio

from orbit_net._base.aio.backend import home
from orbit_net._base.lru import Recent
from orbit_net._cluster.transactions.core.messages import Commit, Prepare
from orbit_net._cluster.transactions.exchange import Exchange
from orbit_net._cluster.transactions.posted_broadcast import PostedBroadcast
from orbit_net._cluster.transactions.transport import MOST_TARGETS
from orbit_net._rpc.client.interception import contained
from orbit_net._rpc.deadline import detached
from orbit_net.errors import OrbitError
from orbit_net.proto.orbit.transactions.services import TransactionExchangeStub

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._cluster.directory.lookup import Lookup
    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.posted_broadcast import CallNode, Prepared
    from orbit_net._cluster.transactions.transport import BroadcastResult
    from orbit_net.client import ConnectionPool
    from orbit_net.model import AddressableReference, NodeId


_PAUSE: Final = 1.0
"""Seconds between two attempts to open a stream; meanwhile messages go by calls."""
_REFUSED: Final = 60.0
"""Seconds after which a node that has refused one is asked again: it may be a newer one by then."""
_REMEMBERED: Final = 4_096
"""Nodes that are not asked for a stream now, and transactions whose votes came by one."""

_log = logging.getLogger("orbit_net.transactions")


class ExchangePool:
    """Opens a stream to each node that there is something to say to, and sends by it once it is open.

    ``call`` is what sends a message otherwise: whatever has to be tried again, and whatever a stream does not take.
    """

    def __init__(self, sender: NodeId, lookup: Lookup, pool: ConnectionPool, tasks: TaskOwner, call: CallNode) -> None:
        self._sender = str(sender)
        self._lookup = lookup
        self._pool = pool
        self._tasks = tasks
        self._call = call
        self._open: dict[NodeId, Exchange] = {}
        self._again: Recent[NodeId, float] = Recent(_REMEMBERED)
        self._prepared: Recent[str, Prepared] = Recent(_REMEMBERED)

    def find(self, node: NodeId) -> Exchange | None:
        """Return the open stream to a node, or None; then one is opened, if that may succeed."""
        exchange = self._open.get(node)
        if exchange is not None:
            return exchange if exchange.has_room else None
        if self._tasks.running and anyio.current_time() >= self._again.get(node, 0.0):
            config = self._pool.config
            self._open[node] = exchange = Exchange(self._sender, config.request_timeout, config.max_message_size)
            self._tasks.start_soon(self._run, node, exchange)
        return None

    async def _run(self, node: NodeId, exchange: Exchange) -> None:
        pause = _PAUSE
        try:
            with detached():  # it outlives the call in which somebody had something to say
                target = await self._lookup.resolve_node(node)
                stub = TransactionExchangeStub(await self._pool.get_connection(target), retry=False)
                await exchange.run(stub, partial(self._is_at, node, target))
        except BaseException as raised:  # noqa: BLE001 - an interceptor may raise anything
            error = contained(raised, node, _log)
            if not error.retryable or error is not raised:
                pause = _REFUSED
            _log.debug("the exchange with %s has ended: %s", node, error)
        finally:
            del self._open[node]
            self._again[node] = anyio.current_time() + pause

    async def _is_at(self, node: NodeId, target: str) -> bool:
        try:
            return await self._lookup.resolve_node(node) == target
        except OrbitError:
            return False

    # --- broadcasts ------------------------------------------------------------------------------

    def begin(
        self,
        targets: Sequence[AddressableReference],
        message: TransactionMessage,
        take: Callable[[BroadcastResult | None], None],
        *,
        node: NodeId | None,
        timeout: float,
    ) -> PostedBroadcast | None:
        """Send to all targets, and have ``take`` called with the result; None where not all can be sent to so."""
        if len(targets) > MOST_TARGETS:
            return None  # which are more than one request to a node
        prepared = self._prepared.pop(message.transaction_id.id, None)
        posted = PostedBroadcast(
            targets,
            message,
            take,
            now=home().clock(),
            timeout=timeout,
            attempt_timeout=min(timeout, self._pool.config.request_timeout),
            call=self._call,
            tasks=self._tasks,
        )
        if prepared is None or type(message) is not Commit or not posted.commit(prepared):
            exchanges = self._grouped(targets, node)
            if exchanges is None or not posted.send(exchanges):
                return None
            if isinstance(message, Prepare):
                posted.prepared = self._prepared
        return posted

    def _grouped(
        self, targets: Sequence[AddressableReference], node: NodeId | None
    ) -> dict[NodeId, tuple[Exchange, list[AddressableReference]]] | None:
        """Return who is told by which exchange; None if somebody is told by none."""
        groups: dict[NodeId, tuple[Exchange, list[AddressableReference]]] = {}
        complete = True
        for target in targets:
            place = self._lookup.cached_owner(target) if node is None else node
            if place in groups:
                groups[place][1].append(target)
            elif place is not None and (exchange := self.find(place)) is not None:
                groups[place] = exchange, [target]
            else:
                complete = False  # the others are looked for all the same, so that their streams open together
        return groups if complete else None

    def __repr__(self) -> str:
        return f"<ExchangePool of {self._sender} with {len(self._open)} nodes>"
