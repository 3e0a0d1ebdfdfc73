"""Sends two-phase commit messages to other nodes over gRPC."""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Self, TypeAlias, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import current_backend
from orbit_net._base.aio.failing_loops import checkpoint_failures, failure_checkpoint, keeping_failures
from orbit_net._base.aio.gather import gather
from orbit_net._base.aio.lifecycle import Openable, opening
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.user_errors import reraise_for_caller
from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.lru import BoundedDict
from orbit_net._base.validation import Timeout, invalid_argument, timeout_of
from orbit_net._rpc.client.interceptors import contained
from orbit_net._rpc.codec.generators.lists import new_messages
from orbit_net._transports.common.directory.call_channels import CallChannels
from orbit_net._transports.transactions.convert import TransactionMessageConverter
from orbit_net._transports.transactions.core.messages import Acknowledge, Prepare, QueryStatus
from orbit_net._transports.transactions.sending.batch_client import ExchangePool
from orbit_net._transports.transactions.sending.lookups import TimedLookup
from orbit_net._transports.transactions.sending.manual import ManualTransactions
from orbit_net._transports.transactions.sending.outages import Outages
from orbit_net._transports.transactions.sending.own_node import OwnNode
from orbit_net._transports.transactions.sending.replica_calls import ReplicaCalls
from orbit_net._transports.transactions.sending.response import deliveries_of, delivery_of
from orbit_net._transports.transactions.transaction_id import is_shared, key_texts
from orbit_net._transports.transactions.transport import (
    MOST_TARGETS,
    BroadcastResult,
    Delivery,
    after_retries,
    coordinator_of,
    for_groups,
    retry_table,
)
from orbit_net.errors import OrbitError, RpcError, TransactionRefused
from orbit_net.model import NodeId
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageRequest,
    Target,
    TransactionMessageRequest,
)
from orbit_net.proto.orbit.transactions.services import TransactionServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit_net._rpc.client.channel_factory import ChannelFactory
    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.transactions.core.messages import Read, TransactionMessage
    from orbit_net._transports.transactions.sending.batch_client import Exchange, NodeMessage, PostedBroadcast
    from orbit_net._transports.transactions.sending.lookups import Owners
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net.client import ConnectionPool, RetryPolicy
    from orbit_net.model import AddressableReference
    from orbit_net.proto.orbit.transactions import BroadcastMessageResponse

    OwnService: TypeAlias = Callable[[BroadcastMessageRequest], Awaitable[BroadcastMessageResponse]]


Response = TypeVar("Response")

COORDINATOR_TIMEOUT: Final = 5.0
"""Seconds for a participant's message to a coordinator. It is repeated later."""
_LOOKUP_TIMEOUT: Final = 30.0
"""The least seconds that a message without a timeout waits for the resolver: the default ``request_timeout``."""
_RECENT_PREPARES: Final = 1_024
"""Undecided transactions whose nodes are retained, to name them in errors: about the default ``max_transactions``."""

_log = logging.getLogger("orbit_net.transactions")


class _TimeLimit:
    """The time for one message, with its lookups and all attempts. Lookups end at ``deadline`` even without a timeout.

    ``milliseconds`` is the timeout of one attempt, after which its response is no longer awaited.
    """

    __slots__ = ("_is_set", "deadline", "milliseconds")

    def __init__(self, timeout: Timeout, request_timeout: float, now: float) -> None:
        self._is_set = timeout is not None
        seconds = max(_LOOKUP_TIMEOUT, request_timeout) if timeout is None else timeout_of(timeout)
        self.deadline = now + seconds
        self.milliseconds = int(1_000 * max(0.0, min(seconds, request_timeout)))

    def remaining(self) -> float | None:
        """Return the timeout for a call that starts now."""
        return max(0.0, self.deadline - anyio.current_time()) if self._is_set else None


class Messenger(Openable):
    """Sends one node's transaction messages, by unary calls or on the batching streams.

    It implements :class:`~orbit_net.transactions.GrpcTransactionMessageSender`, and the node's other parts call it
    directly. With a program's own sender there is none, so each of them also works without it.
    """

    def __init__(self, node_id: NodeId, resolver: NodeResolver, pool: ConnectionPool, *, owns_pool: bool) -> None:
        self.node_id = node_id
        self.resolver = resolver
        self._lookup = TimedLookup(resolver)
        self._owns_pool = owns_pool
        self.pool = pool
        self._retries = retry_table(self.pool.config)
        self.tasks = TaskOwner("a sender")
        self.own_node = OwnNode(lambda: self.channel_factory, self.tasks)
        self._exchanges = ExchangePool(node_id, self._lookup, self.pool, self.tasks, self._fall_back, self._is_draining)
        self.by_hand: dict[TransactionId, int] = {}
        """The messages in flight of each manually coordinated transaction, which participants may try to verify."""
        self._destinations: BoundedDict[TransactionId, dict[AddressableReference, NodeId]] = BoundedDict(
            _RECENT_PREPARES
        )
        self.outages = Outages(self._lookup, self.tasks, self._probe, self._exchanges.has_stream)
        self.manual = ManualTransactions()
        self._responses: dict[str, Mapping[AddressableReference, Delivery | None]] = {}
        """By a transaction's UUID: the responses so far to its Prepare in flight."""
        self._unreached = KeyedLogRateLimiter()
        self._missed = KeyedLogRateLimiter()
        self._beside_pool: CallChannels | None = None
        self._replica_calls = ReplicaCalls(self._new_channels, self.tasks)
        self._own_service: OwnService | None = None
        self.voters: Sequence[NodeId] = ()
        """The nodes that know the outcomes of the transactions that a Raft group decides."""

    async def open(self) -> Self:
        """Start the tasks, and open the pool if it is the messenger's own."""
        self._bind_loop()
        with opening("a sender"):
            if self._owns_pool:
                await self.pool.open()
            await self.tasks.open()
        return self

    async def aclose(self) -> None:
        """Cancel the messages in flight, and close the pool if it is the messenger's own."""
        self._check_loop("a transaction sender")
        if self._beside_pool is not None:
            self._beside_pool.drop_all()
        self._replica_calls.close()
        self.own_node.close()
        try:
            await self.tasks.close()
        finally:
            if self._owns_pool:
                await self.pool.aclose()

    async def send(
        self,
        target: AddressableReference,
        message: TransactionMessage,
        node: NodeId | None,
        timeout: Timeout,
        *,
        excludes_lookup: bool = False,
    ) -> TransactionMessage | None:
        """Send a message to one actor by a unary call, and return its reply. Raises :class:`OrbitError`.

        With ``excludes_lookup``, the timeout starts once the address of ``node`` is known.
        """
        if not hasattr(target, "addressable_type"):
            raise invalid_argument("target", target, "an AddressableReference")
        policy = self._retry_policy(message)
        now = current_backend().clock()
        limit = _TimeLimit(timeout, self.pool.config.request_timeout, now)
        actor = target
        if not message.transaction_id.log_id:
            [actor] = self.manual.record(message, (target,), now)
        # Coordinators are addressed by node; they are not in the actor directory.
        if node is None:
            node, address = await self._lookup.locate(actor, limit.deadline)
        elif excludes_lookup:
            address = await self._lookup.address_of(node, now + _LOOKUP_TIMEOUT)
            limit.deadline += anyio.current_time() - now
        else:
            address = await self._lookup.address_of(node, limit.deadline)
        request = self._request(target, message, limit)
        call = self._call(
            node,
            address,
            lambda stub: stub.send_transaction_message(request, timeout=limit.remaining(), retry=policy or False),
        )
        # A query or an acknowledgement coordinates nothing. If it counted, this node's coordinator would answer its own
        # participants that a transaction without a log ID is still being prepared.
        manual = not message.transaction_id.log_id and not isinstance(message, (QueryStatus, Acknowledge))
        response = await self._response(call, request, message.transaction_id if manual else None)
        delivery = delivery_of(response, target, message)
        if _log.isEnabledFor(logging.DEBUG):
            kind, took = type(message).__name__, delivery.processing_time * 1_000
            extra = {"message_type": kind, "actor": str(target), "peer": str(node), "milliseconds": took}
            _log.debug("sent %s to %s (%.0f ms)", kind, target, took, extra=extra)
        # The actor rejected the message, so a retry would not help.
        if delivery.error is not None:
            raise delivery.error
        return delivery.reply

    async def _call(
        self, node: NodeId, address: str, send: Callable[[TransactionServiceStub], Awaitable[Response]]
    ) -> Response:
        """Make a unary call through the pool, or to this node's draining server, which has closed its port.

        On both routes, a checkpoint keeps a caller that is already cancelled from sending.
        """
        if not self._is_draining(node, address):
            try:
                return await send(TransactionServiceStub(await self.pool.get_connection(address)))
            except OrbitError as error:
                if not (error.retryable and self._is_draining(node, address)):  # the drain may have begun meanwhile
                    raise
        await anyio.lowlevel.checkpoint()
        return await send(TransactionServiceStub(self.own_node.channel(address)))

    def _is_draining(self, node: NodeId, address: str) -> bool:
        return node == self.node_id and self.own_node.is_draining(address)

    def _request(
        self, target: AddressableReference, message: TransactionMessage, limit: _TimeLimit
    ) -> TransactionMessageRequest:
        return TransactionMessageRequest(
            sender_node_id=str(self.node_id),
            target_actor_type=target.addressable_type,
            target_actor_key=str(target.key),
            message=TransactionMessageConverter.to_proto(message),
            timeout_ms=limit.milliseconds,
            inline_reply=True,
            accepts_agreed=True,
        )

    def _retry_policy(self, message: TransactionMessage) -> RetryPolicy | None:
        if isinstance(getattr(message, "transaction_id", None), str):
            raise invalid_argument("message.transaction_id", message.transaction_id, "a TransactionId")
        try:
            return self._retries[type(message)]
        except KeyError:
            allowed = "a message of orbit_net.transactions, such as Prepare or Commit, and not a protobuf message"
            raise invalid_argument("message", message, allowed, secret=True) from None

    async def broadcast(
        self,
        targets: Iterable[AddressableReference],
        message: TransactionMessage,
        node: NodeId | None,
        timeout: Timeout,
        *,
        may_batch: bool,
    ) -> BroadcastResult:
        """Resolve actors, send them a message, and return each one's outcome. ``may_batch`` allows the streams."""
        try:
            deliveries: dict[AddressableReference, Any] = dict.fromkeys(targets)  # each gets its Delivery below
        except TypeError:
            if isinstance(targets, Iterable):
                raise
            raise invalid_argument("targets", targets, "a list of AddressableReference") from None
        wanted = list(deliveries)
        nodes = set() if node is None else {node}

        async def send_resolved(owners: Owners) -> None:
            by_node, failures = _grouped(wanted, owners)
            deliveries.update(failures)
            if by_node:
                await send_groups(by_node)

        async def send_groups(by_node: dict[NodeId, list[AddressableReference]]) -> None:
            nodes.update(by_node)
            self._record_destinations(by_node, message)
            if may_batch and message.transaction_id.log_id:
                seconds = limit.remaining()
                if seconds and await self._exchanges.deliver(by_node, message, seconds, deliveries):
                    return
            await gather(send_part, _parts(by_node, message))

        async def send_part(owner: NodeId, group: list[AddressableReference], part: TransactionMessage) -> None:
            outcomes = await self._call_node(owner, group, part, limit, policy)
            deliveries.update(zip(group, outcomes, strict=True))

        if wanted:
            policy = self._retry_policy(message)
            now = current_backend().clock()
            limit = _TimeLimit(timeout, self.pool.config.request_timeout, now)
            actors = wanted if message.transaction_id.log_id else self.manual.record(message, wanted, now)
            if isinstance(message, Prepare):
                self._responses[message.transaction_id.id] = deliveries
            try:
                with keeping_failures():  # the exit of a task group may suspend without delivering a cancellation
                    if node is None:
                        await self._lookup.with_owners(actors, limit.deadline, send_resolved)
                    else:
                        await send_groups({node: wanted})
            finally:
                if isinstance(message, Prepare):
                    self._responses.pop(message.transaction_id.id, None)
        result = BroadcastResult(deliveries)
        self._log_broadcast(type(message).__name__, frozenset(nodes), result)
        if not any(delivery.error is None for delivery in deliveries.values()):
            await failure_checkpoint()
        return result

    async def query(
        self, node: NodeId, targets: list[AddressableReference], query: QueryStatus, timeout: float
    ) -> list[Delivery] | None:
        """Query a node once and beside the pool. Returns None if it reports no result for each target."""
        return deliveries_of(await self._call_beside_pool(node, targets, query, timeout), targets, query)

    async def _probe(self, node: NodeId, target: AddressableReference, query: QueryStatus) -> OrbitError | None:
        """Send a query with the retries of a Prepare, and return its error."""
        limit = _TimeLimit(None, self.pool.config.request_timeout, anyio.current_time())
        [delivery] = await self._call_node(node, [target], query, limit, self._retries[Prepare])
        return delivery.error

    async def introduce(self, node: NodeId, message: Read, timeout: float) -> None:
        """Send a message for no actor to a node, once and beside the pool. A failure is only logged."""
        try:
            await self._call_beside_pool(node, [], message, timeout)
        except BaseException as raised:  # noqa: BLE001 - an interceptor may raise anything
            _log.debug("failed to introduce %s to %s: %s", self.node_id, node, _contained(raised, node))

    async def _call_beside_pool(
        self, node: NodeId, targets: list[AddressableReference], message: QueryStatus | Read, timeout: float
    ) -> BroadcastMessageResponse:
        """Send a message once, to a node that the program may not use. Raises :class:`OrbitError`.

        In the pool, its failure would leave an open breaker or a backoff to the program's own messages.
        """
        if self._beside_pool is None:
            self._beside_pool = self._new_channels()
        limit = _TimeLimit(timeout, timeout, anyio.current_time())
        address = await self._lookup.address_of(node, limit.deadline)
        stub = TransactionServiceStub(self._beside_pool.get(address))
        request = self._broadcast_request(targets, message, limit)
        try:
            return await stub.broadcast_transaction_message(request, timeout=limit.remaining(), retry=False)
        except RpcError as error:
            if error.status is Status.UNAVAILABLE:
                self._beside_pool.drop(address)  # the next query connects without a backoff
            raise

    @property
    def channel_factory(self) -> ChannelFactory:
        """Creates channels with the settings of the pool, for calls beside it."""
        return self.pool._channels  # noqa: SLF001 - not public

    def _new_channels(self) -> CallChannels:
        return CallChannels(self.channel_factory, self.tasks)

    @checkpoint_failures
    async def ask_coordinator(self, node: NodeId, message: TransactionMessage) -> TransactionMessage | None:
        """Send a participant's message to the coordinator on ``node``, or to its replicas, and return the reply."""
        if is_shared(message.transaction_id):
            return await self._ask_replicas(node, message)
        # A program cannot fit this timeout to its resolver.
        return await self.send(coordinator_of(node), message, node, COORDINATOR_TIMEOUT, excludes_lookup=True)

    async def _ask_replicas(self, node: NodeId, message: TransactionMessage) -> TransactionMessage | None:
        target = coordinator_of(node)
        address = await self._lookup.address_of(node, anyio.current_time() + _LOOKUP_TIMEOUT)
        request = self._request(target, message, _TimeLimit(None, self.pool.config.request_timeout, 0.0))
        delivery = delivery_of(await self._replica_calls.send(address, request), target, message)
        if delivery.error is not None:
            raise delivery.error
        return delivery.reply

    def consult_voters(self, voters: Sequence[NodeId]) -> None:
        """Have the queries about a transaction that a Raft group decides also go to ``voters``, in this order."""
        self.voters = voters

    def deliver_in_process(self, service: OwnService) -> None:
        """Have the broadcasts to this node bypass its address, where a replica that is frozen might get them."""
        self._own_service = service
        self._exchanges.excluded = self.node_id

    def post(
        self,
        targets: Sequence[AddressableReference],
        message: TransactionMessage,
        take: Callable[[BroadcastResult | None], None],
        *,
        node: NodeId | None = None,
        timeout: float,
    ) -> PostedBroadcast | None:
        """Start sending a transaction message to several actors without waiting; a callback gets the result.

        This is a fast path. It returns None for the first messages to a node, for Orbit-RS nodes and for large
        messages; the caller must then use :meth:`broadcast`.

        Args:
            targets: The actors, without duplicates.
            message: The message.
            take: Called with the result, or with None if the broadcast is cancelled.
            node: The node of all the actors, if known.
            timeout: Limit over all attempts, in seconds.
        """
        if not message.transaction_id.log_id:
            return None

        def on_result(result: BroadcastResult | None) -> None:
            assert posted is not None
            if isinstance(message, Prepare):
                self._responses.pop(message.transaction_id.id, None)
            if result is not None and (self._unreached or not posted.smooth or _log.isEnabledFor(logging.INFO)):
                self._log_broadcast(type(message).__name__, posted.nodes, result)
            take(result)

        responses: dict[AddressableReference, Delivery] = {}
        owner_of = self._lookup.cached_owner if node is None else lambda _: node
        posted = self._exchanges.begin(
            targets, message, on_result, owner_of=owner_of, timeout=timeout, responses=responses
        )
        if posted is not None and isinstance(message, Prepare):
            self._responses[message.transaction_id.id] = responses
        return posted

    def sole_host(self, actors: Iterable[AddressableReference]) -> tuple[NodeId, Exchange] | None:
        """Return the node that is known to host all the actors, and the stream to it, if that allows one phase."""
        node, *others = set(map(self._lookup.cached_owner, actors))
        if node is None or others or (exchange := self._exchanges.find(node)) is None:
            return None
        return (node, exchange) if exchange.allows_one_phase else None

    def responses_so_far(self, transaction_id: TransactionId) -> BroadcastResult:
        """Return the responses that a Prepare in flight has already got."""
        responses = self._responses.get(transaction_id.id, {})
        return BroadcastResult({target: each for target, each in responses.items() if each is not None})

    def _log_broadcast(self, kind: str, nodes: frozenset[NodeId], result: BroadcastResult) -> None:
        """Log a broadcast. Failures are rate limited, because a coordinator keeps resending."""
        level = logging.INFO
        errors = result.failed.values()
        if errors and len(errors) == len(result.deliveries):
            level = self._unreached.level((kind, nodes), anyio.current_time())
        elif self._unreached:
            self._unreached.reset((kind, nodes))
        # A participant that rejects a Prepare has not missed it. Successes in between do not reset this limit.
        is_missed = any(kind != "Prepare" or not isinstance(error, TransactionRefused) for error in errors)
        if level == logging.INFO and is_missed and self._missed.count((kind, nodes), anyio.current_time()):
            level = logging.WARNING
        if _log.isEnabledFor(level):
            extra = {"message_type": kind, "nodes": len(nodes), **result.counts()}
            _log.log(level, "broadcast %s to %d nodes: %s", kind, len(nodes), _summary(result), extra=extra)

    # --- nodes -----------------------------------------------------------------------------------

    def node_of(self, transaction_id: TransactionId, actor: AddressableReference) -> NodeId | None:
        """Return the node to which a coordinator's recent Prepare for an actor went, or None."""
        return self._destinations.get(transaction_id, {}).get(actor) or self._lookup.cached_owner(actor)

    def _record_destinations(
        self, by_node: dict[NodeId, list[AddressableReference]], message: TransactionMessage
    ) -> None:
        identity = message.transaction_id
        if identity.log_id and isinstance(message, Prepare):
            self._destinations[identity] = {target: node for node, group in by_node.items() for target in group}
        elif self._destinations:
            self._destinations.pop(identity, None)

    async def _response(
        self,
        call: Awaitable[Response],
        request: TransactionMessageRequest | BroadcastMessageRequest,
        manual: TransactionId | None,
    ) -> Response:
        """Await a unary call with its retries, and raise its error as :func:`after_retries` returns it.

        ``manual`` is a manually coordinated transaction. It is registered meanwhile, so that it can be verified.
        """
        if manual is not None:
            self.by_hand[manual] = self.by_hand.get(manual, 0) + 1
        try:
            return await call
        except RpcError as error:
            # A request above our own limit is RESOURCE_EXHAUSTED too, but was never sent and never can be.
            if error.status is not Status.RESOURCE_EXHAUSTED or len(bytes(request)) > self.pool.config.max_message_size:
                raise
            raise after_retries(error) from error.__cause__
        finally:
            if manual is not None:
                others = self.by_hand.pop(manual) - 1
                if others:
                    self.by_hand[manual] = others

    async def _call_node(
        self,
        node: NodeId,
        targets: list[AddressableReference],
        message: TransactionMessage,
        limit: _TimeLimit,
        policy: RetryPolicy | None,
    ) -> list[Delivery]:
        """Send a node its part of a message by a unary call, and return each target's outcome."""
        try:
            call: Awaitable[BroadcastMessageResponse]
            if self._own_service is not None and node == self.node_id:
                request = self._broadcast_request(targets, message, limit)
                call = _call_in_process(self._own_service, request, limit.deadline)
            else:
                address = await self._lookup.address_of(node, limit.deadline)
                request = self._broadcast_request(targets, message, limit)
                call = self._call(node, address, partial(_broadcast, request, limit, policy))
            identity = message.transaction_id
            response = await self._response(call, request, None if identity.log_id else identity)
            deliveries = deliveries_of(response, targets, message)
        except BaseException as raised:  # noqa: BLE001 - an interceptor may raise anything
            error = _contained(raised, node)
            _log.debug("failed to send %s to %s: %s", type(message).__name__, node, error)
            # The failure of the request applies to all its targets.
            return [Delivery(error)] * len(targets)
        return deliveries or await self._call_each(node, targets, message, limit)

    def _broadcast_request(
        self, targets: list[AddressableReference], message: TransactionMessage, limit: _TimeLimit
    ) -> BroadcastMessageRequest:
        types = [target.addressable_type for target in targets]
        return BroadcastMessageRequest(
            sender_node_id=str(self.node_id),
            targets=new_messages(Target, actor_type=types, actor_key=key_texts(targets)),
            message=TransactionMessageConverter.to_proto(message),
            timeout_ms=limit.milliseconds,
            inline_reply=True,
            accepts_agreed=True,
        )

    async def _fall_back(self, part: NodeMessage, deadline: float, failed: OrbitError | None) -> list[Delivery]:
        """Deliver by a unary call what a stream did not. An attempt that ``failed`` there counts as the first."""
        policy = self._retries[type(part.message)]
        if failed is not None:
            pause = 0.0 if policy is None else policy.backoffs[0]
            if policy is None or not failed.retryable or deadline <= anyio.current_time() + pause:
                return [Delivery(failed)] * len(part.targets)
            await anyio.sleep(pause)
            policy = _without_first(policy)
        now = anyio.current_time()
        limit = _TimeLimit(max(0.0, deadline - now), self.pool.config.request_timeout, now)
        return await self._call_node(part.node, part.targets, part.message, limit, policy)

    async def _call_each(
        self, node: NodeId, targets: list[AddressableReference], message: TransactionMessage, limit: _TimeLimit
    ) -> list[Delivery]:
        """Resend to each target separately, for a node that reports only a failure count. Duplicates are harmless."""
        deliveries: dict[AddressableReference, Delivery] = {}

        async def send(target: AddressableReference, own: TransactionMessage) -> None:
            try:
                reply = await self.send(target, own, node, limit.remaining())
                deliveries[target] = Delivery(None, reply)
            except BaseException as error:  # noqa: BLE001 - an interceptor may raise anything
                deliveries[target] = Delivery(_contained(error, node))

        messages = for_groups(message, [[target] for target in targets])
        await gather(send, list(zip(targets, messages, strict=True)))
        return [deliveries[target] for target in targets]

    def __repr__(self) -> str:
        return f"<Messenger of {self.node_id} over {self.pool!r}>"


def _broadcast(
    request: BroadcastMessageRequest, limit: _TimeLimit, policy: RetryPolicy | None, stub: TransactionServiceStub
) -> Awaitable[BroadcastMessageResponse]:
    return stub.broadcast_transaction_message(request, timeout=limit.remaining(), retry=policy or False)


async def _call_in_process(
    service: OwnService, request: BroadcastMessageRequest, deadline: float
) -> BroadcastMessageResponse:
    with anyio.CancelScope(deadline=deadline):
        return await service(request)
    raise RpcError(Status.DEADLINE_EXCEEDED, "Deadline exceeded")


def _summary(result: BroadcastResult) -> str:
    """Return the text of a result with each cause once, since a node that is down fails all its actors."""
    by_cause: defaultdict[str, list[AddressableReference]] = defaultdict(list)
    for target, error in result.failed.items():
        by_cause[str(error)].append(target)
    parts = [f"{len(result.succeeded)} of {len(result.deliveries)} delivered"]
    for cause, (first, *others) in by_cause.items():
        parts.append(f"{first} and {len(others)} more: {cause}" if others else f"{first}: {cause}")
    return "; ".join(parts)


def _without_first(policy: RetryPolicy) -> RetryPolicy | None:
    """Return the policy that remains after the first attempt has been used up, or None if it allows no retry."""
    if policy.max_attempts <= 2:
        return None
    delay, longest = policy.backoffs
    delay = min(delay * policy.backoff_multiplier, longest)
    return replace(policy, max_attempts=policy.max_attempts - 1, initial_backoff=delay)


def _parts(
    by_node: dict[NodeId, list[AddressableReference]], message: TransactionMessage
) -> list[tuple[NodeId, list[AddressableReference], TransactionMessage]]:
    """Return the node, the targets and the message of each request of a broadcast."""
    nodes, groups = [], []
    for node, targets in by_node.items():
        for first in range(0, len(targets), MOST_TARGETS):
            nodes.append(node)
            groups.append(targets[first : first + MOST_TARGETS])
    return list(zip(nodes, groups, for_groups(message, groups), strict=True))


def _grouped(
    targets: Sequence[AddressableReference], owners: Owners
) -> tuple[dict[NodeId, list[AddressableReference]], dict[AddressableReference, Delivery]]:
    """Return the resolved targets by node, and the outcomes of those whose lookup has failed."""
    failures = {}
    groups: defaultdict[NodeId, list[AddressableReference]] = defaultdict(list)
    by_identity: dict[int, list[AddressableReference]] = {}  # hashing a NodeId takes a call
    for target, owner in zip(targets, owners, strict=True):
        if (group := by_identity.get(id(owner))) is not None:
            group.append(target)
        elif isinstance(owner, NodeId):
            group = by_identity[id(owner)] = groups[owner]
            group.append(target)
        elif owner is None:
            continue
        elif hasattr(target, "addressable_type"):
            failures[target] = Delivery(owner)
        else:
            failures[target] = Delivery(invalid_argument("target", target, "an AddressableReference"))
    return groups, failures


def _contained(error: BaseException, node: NodeId) -> OrbitError:
    """Convert the exception of a call to one node. A cancellation of the broadcast's caller propagates."""
    reraise_for_caller(error)
    return contained(error, node, _log)
