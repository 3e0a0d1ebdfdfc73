"""Sends the messages of transactions over gRPC."""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Self, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.lifecycle import opening
from orbit_net._base.aio.tasks import Openable, TaskOwner
from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, timeout_of
from orbit_net._cluster.directory.lookup import Lookup
from orbit_net._cluster.transactions.batch_client import ExchangePool
from orbit_net._cluster.transactions.convert import TargetConverter, TransactionMessageConverter
from orbit_net._cluster.transactions.core.messages import Prepare, QueryStatus
from orbit_net._cluster.transactions.response import deliveries_of, delivery_of
from orbit_net._cluster.transactions.transport import MOST_TARGETS, BroadcastResult, Delivery, for_each, retry_table
from orbit_net._rpc.client.interceptors import contained
from orbit_net.client import BreakerPolicy, ConnectionPool, TransportConfig
from orbit_net.errors import ConfigurationError, OrbitError
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageRequest,
    TransactionMessageRequest,
)
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.security import tls_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Sequence

    from orbit_net._cluster.transactions.batch_client import PostedBroadcast
    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net.client import OutgoingCall, PoolStats, RetryPolicy, TlsConfig
    from orbit_net.directory import NodeResolver
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.security import ClusterSecurity


Response = TypeVar("Response")

_BREAKER = BreakerPolicy(isolation=1.0)
"""No other node can take a participant's place, so a restarted node has to be noticed soon."""

_log = logging.getLogger("orbit_net.transactions")


@set_module("orbit_net.transactions")
class GrpcTransactionMessageSender(Openable):
    """Sends to actors wherever the ``resolver`` places them, over a pool of connections to their nodes.

    ``config`` makes a pool of the sender's own, which lives as long as the sender is entered: every five minutes it
    closes connections that were idle for ten, and it leaves nodes alone that fail again and again (its circuit
    breaker). ``balancing``, ``tls`` and ``interceptors`` are that pool's, as in
    :class:`~orbit_net.client.ConnectionPool`; ``security`` has its ``tls``, and proves on each connection which node
    this is. A ``pool`` that is given is used instead, with what it has, and left to its owner. Which kinds of message
    are tried again is in :func:`~orbit_net.transactions.retry_table`. All methods may be used by many tasks at once,
    and cancelled.

    Example::

        async with GrpcTransactionMessageSender(NodeId("n1"), resolver) as sender:
            reply = await sender.send_message(account, Prepare(transaction_id, [operation]))
    """

    def __init__(
        self,
        node_id: NodeId,
        resolver: NodeResolver,
        config: TransportConfig | None = None,
        *,
        pool: ConnectionPool | None = None,
        balancing: Balancing | None = None,
        tls: TlsConfig | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        security: ClusterSecurity | None = None,
    ) -> None:
        options = {"balancing": balancing, "tls": tls, "interceptors": interceptors or None, "security": security}
        for name, value in {"config": config, **options}.items():
            if pool is not None and value is not None:
                raise ConfigurationError(f"give {name} or a pool, not both: the pool has its own")
        self.node_id = node_id
        self.resolver = resolver
        self._lookup = Lookup(resolver)
        self._own_pool = pool is None
        self.pool = pool or ConnectionPool(
            config,
            breaker=_BREAKER,
            balancing=balancing,
            tls=tls_of(security, tls),
            interceptors=interceptors,
            authenticate=None if security is None else security.prover(node_id),
        )
        self._retries = retry_table(self.pool.config)
        self._tasks = TaskOwner("a sender")
        self._exchanges = ExchangePool(node_id, self._lookup, self.pool, self._tasks, self._call_node)
        self.by_hand: dict[TransactionId, int] = {}
        """How many messages are on their way of each transaction that no log knows; their participants may ask."""
        self._unreached = KeyedLogRateLimiter()

    async def open(self) -> Self:
        """Begin, with a pool of its own where none was given."""
        with opening("a sender"):
            if self._own_pool:
                await self.pool.open()
            await self._tasks.open()
        return self

    async def aclose(self) -> None:
        """End what is being sent, and the pool where it is its own."""
        try:
            await self._tasks.close()
        finally:
            if self._own_pool:
                await self.pool.aclose()

    async def start_background_tasks(self) -> None:
        """Return at once: the pool's cleanup runs from the beginning of the block to its end.

        Orbit-RS begins it by a call, which may stand here as well. Raises :class:`ConfigurationError` outside the
        block, where nobody would end such a task.
        """
        await anyio.lowlevel.checkpoint()
        if not self.pool.running:
            raise ConfigurationError("background tasks need 'async with GrpcTransactionMessageSender(...)' around them")

    async def send_message(
        self,
        target: AddressableReference,
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: Timeout = None,
    ) -> TransactionMessage | None:
        """Send to one actor, on ``node`` if given and else where the resolver says, and return what it says to that.

        ``timeout`` in seconds or as a timedelta, over all attempts. None is returned where the answer comes as a
        message of its own, as from nodes of Orbit-RS. Raises what the resolver raises; :class:`RpcError` and
        :class:`ConnectError` when the node was not reached, retries included (``retryable`` tells whether later may
        help); and :class:`TransactionRefused` when the actor refuses. Cancellation: the message may have arrived or
        not.
        """
        # A coordinator has a node, and no place in the directory of actors.
        where = await self._lookup.resolve_addressable(target) if node is None else node
        stub = await self._stub(where, self._retries[type(message)])
        name = TargetConverter.to_proto(target)
        request = TransactionMessageRequest(
            sender_node_id=str(self.node_id),
            target_actor_type=name.actor_type,
            target_actor_key=name.actor_key,
            message=TransactionMessageConverter.to_proto(message),
            timeout_ms=self._milliseconds(timeout),
            inline_reply=True,
        )
        call = stub.send_transaction_message(request, timeout=_seconds(timeout))
        # A query coordinates nothing. If it counted, this node's coordinator would answer its own participants that a
        # transaction of format 1, which has no log ID, is still being prepared.
        manual = not message.transaction_id.log_id and not isinstance(message, QueryStatus)
        response = await (self._by_hand(message.transaction_id, call) if manual else call)
        delivery = delivery_of(response, name, message)
        if _log.isEnabledFor(logging.DEBUG):
            kind, took = type(message).__name__, delivery.processing_time * 1_000
            extra = {"message_type": kind, "actor": str(target), "peer": str(where), "milliseconds": took}
            _log.debug("sent %s to %s (%.0f ms)", kind, target, took, extra=extra)
        # It has arrived, and the actor has said no: to try again would change nothing.
        if delivery.error is not None:
            raise delivery.error
        return delivery.reply

    async def broadcast_message(
        self,
        targets: Iterable[AddressableReference],
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: Timeout = None,
    ) -> BroadcastResult:
        """Send to all ``targets``: one request to each node for a thousand of them that it has, to all nodes at once.

        Each node gets the operations of its own actors only. Never raises for a target: the result says for each how it
        went, and its ``raise_for_failures()`` raises. Where not one was reached, the log has a WARNING, and one a
        minute while that is repeated. Cancellation: each message may have arrived or not.
        """
        wanted = tuple(dict.fromkeys(targets))
        found: dict[AddressableReference, Delivery] = {}
        by_node = {node: list(wanted)} if node is not None else await self._grouped(wanted, found)
        requests = [
            (where, group[first : first + MOST_TARGETS], message, timeout, found, self._retries[type(message)])
            for where, group in by_node.items()
            for first in range(0, len(group), MOST_TARGETS)
        ]
        if requests:
            await gather(self._to_node, requests)
        result = BroadcastResult({target: found[target] for target in wanted})
        self._note(type(message).__name__, frozenset(by_node), result)
        return result

    def begin_broadcast(
        self,
        targets: Sequence[AddressableReference],
        message: TransactionMessage,
        take: Callable[[BroadcastResult | None], None],
        *,
        node: NodeId | None = None,
        timeout: float,
    ) -> PostedBroadcast | None:
        """Begin a broadcast without a task for it; ``take`` is called with its result, or None if it is cancelled.

        None is returned, and nothing sent, where :meth:`broadcast_message` has to do it: for the first messages to a
        node, for nodes of Orbit-RS, and for large messages. ``targets`` are different ones.
        """
        if not message.transaction_id.log_id:
            return None

        def told(result: BroadcastResult | None) -> None:
            assert posted is not None
            if result is not None and (self._unreached or not posted.smooth or _log.isEnabledFor(logging.INFO)):
                self._note(type(message).__name__, posted.nodes, result)
            take(result)

        posted = self._exchanges.begin(targets, message, told, node=node, timeout=timeout)
        return posted

    def _note(self, kind: str, nodes: frozenset[NodeId], result: BroadcastResult) -> None:
        """Tell the log of a broadcast; a coordinator repeats those that reach nobody until they do."""
        level = logging.INFO
        if result.reached_nobody:
            level = self._unreached.level((kind, nodes), anyio.current_time())
        elif self._unreached:
            self._unreached.reset((kind, nodes))
        if _log.isEnabledFor(level):
            extra = {"message_type": kind, "nodes": len(nodes), **result.counts()}
            _log.log(level, "broadcast %s to %d nodes: %s", kind, len(nodes), result, extra=extra)

    async def get_stats(self) -> PoolStats:
        """Return the counts of the pool."""
        return await self.pool.get_stats()

    # --- nodes -----------------------------------------------------------------------------------

    async def _grouped(
        self, targets: Sequence[AddressableReference], found: dict[AddressableReference, Delivery]
    ) -> dict[NodeId, list[AddressableReference]]:
        """Ask the resolver for those it does not know already, at once; who is nowhere is ``found`` to have failed."""
        cached = self._lookup.cached_owner
        places: dict[AddressableReference, NodeId | None] = {target: cached(target) for target in targets}

        async def resolve(target: AddressableReference) -> None:
            try:
                places[target] = await self._lookup.resolve_addressable(target)
            except OrbitError as error:
                found[target] = Delivery(error)

        unknown = [target for target, place in places.items() if place is None]
        if unknown:
            await gather(resolve, [(target,) for target in unknown])
        groups: dict[NodeId, list[AddressableReference]] = {}
        for target, place in places.items():
            if place is not None:
                groups.setdefault(place, []).append(target)
        return groups

    async def _stub(self, node: NodeId, policy: RetryPolicy | None) -> TransactionServiceStub:
        connection = await self.pool.get_connection(await self._lookup.resolve_node(node))
        return TransactionServiceStub(connection, retry=policy or False)

    async def _by_hand(self, transaction_id: TransactionId, call: Awaitable[Response]) -> Response:
        """Await a call, and own up to its transaction meanwhile: the coordinator of this node does not know it."""
        self.by_hand[transaction_id] = self.by_hand.get(transaction_id, 0) + 1
        try:
            return await call
        finally:
            self.by_hand[transaction_id] -= 1
            if not self.by_hand[transaction_id]:
                del self.by_hand[transaction_id]

    async def _to_node(
        self,
        node: NodeId,
        targets: list[AddressableReference],
        message: TransactionMessage,
        timeout: Timeout,
        found: dict[AddressableReference, Delivery],
        policy: RetryPolicy | None,
    ) -> None:
        """Send one request, and enter into ``found`` how it went for each target."""
        if isinstance(message, Prepare):
            # A request does not grow with what other nodes are asked, nor do their operations concern this one.
            message = message.narrowed(targets)
        try:
            stub = await self._stub(node, policy)
            request = BroadcastMessageRequest(
                sender_node_id=str(self.node_id),
                targets=list(map(TargetConverter.to_proto, targets)),
                message=TransactionMessageConverter.to_proto(message),
                timeout_ms=self._milliseconds(timeout),
                inline_reply=True,
            )
            call = stub.broadcast_transaction_message(request, timeout=_seconds(timeout))
            response = await (call if message.transaction_id.log_id else self._by_hand(message.transaction_id, call))
            deliveries = deliveries_of(response, request.targets, message)
        except BaseException as raised:  # noqa: BLE001 - an interceptor may raise anything
            error = contained(raised, node, _log)
            _log.debug("%s did not reach %s: %s", type(message).__name__, node, error)
            # One request, and one fate for all that it was for.
            deliveries = [Delivery(error)] * len(targets)
        if deliveries is None:
            await self._one_by_one(node, targets, message, timeout, found)
        else:
            found.update(zip(targets, deliveries, strict=True))

    async def _call_node(
        self,
        node: NodeId,
        targets: list[AddressableReference],
        message: TransactionMessage,
        until: float,
        found: dict[AddressableReference, Delivery],
        *,
        failed: OrbitError | None,
    ) -> None:
        """Do what is left of a message that an exchange has not delivered; an attempt that has failed there counts."""
        policy = self._retries[type(message)]
        if failed is not None:
            pause = 0.0 if policy is None else policy.backoffs[0]
            if policy is None or not failed.retryable or until <= anyio.current_time() + pause:
                found.update(dict.fromkeys(targets, Delivery(failed)))
                return
            await anyio.sleep(pause)
            policy = _without_first(policy)
        await self._to_node(node, targets, message, max(0.0, until - anyio.current_time()), found, policy)

    async def _one_by_one(
        self,
        node: NodeId,
        targets: list[AddressableReference],
        message: TransactionMessage,
        timeout: Timeout,
        found: dict[AddressableReference, Delivery],
    ) -> None:
        """Find out which targets failed at a node that only counts them: to repeat a message is harmless."""

        async def send(target: AddressableReference, own: TransactionMessage) -> None:
            try:
                found[target] = Delivery(None, await self.send_message(target, own, node=node, timeout=timeout))
            except BaseException as error:  # noqa: BLE001 - likewise
                found[target] = Delivery(contained(error, node, _log))

        await gather(send, list(zip(targets, for_each(message, targets), strict=True)))

    def _milliseconds(self, timeout: Timeout) -> int:
        # Of one attempt, and not of all: after that time nobody listens to this answer any more.
        limit = self.pool.config.request_timeout
        return int(1_000 * (limit if timeout is None else max(0.0, min(timeout_of(timeout), limit))))

    def __repr__(self) -> str:
        return f"<GrpcTransactionMessageSender of {self.node_id} over {self.pool!r}>"


def _without_first(policy: RetryPolicy) -> RetryPolicy | None:
    """Return what a policy has left after its first retry has begun: that one is an attempt, and not a retry, now."""
    if policy.max_attempts <= 2:
        return None
    delay, longest = policy.backoffs
    delay = min(delay * policy.backoff_multiplier, longest)
    return replace(policy, max_attempts=policy.max_attempts - 1, initial_backoff=delay)


def _seconds(timeout: Timeout) -> float | None:
    return None if timeout is None else timeout_of(timeout)
