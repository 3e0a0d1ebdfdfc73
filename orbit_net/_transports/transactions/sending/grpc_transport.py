"""The public sender of two-phase commit messages over gRPC."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Self

import anyio
import anyio.lowlevel

from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.lifecycle import Openable
from orbit_net._base.public import set_module
from orbit_net._rpc.client.pool.connection_pool import ConnectionPool
from orbit_net._transports.common.auth.cluster_security import tls_of
from orbit_net._transports.common.directory.lookup import check_resolver
from orbit_net._transports.common.silence import PeerKind, noticing_silence
from orbit_net._transports.transactions.core.messages import QueryStatus, StateKind, StatusResponse
from orbit_net._transports.transactions.sending.messenger import COORDINATOR_TIMEOUT, Messenger
from orbit_net._transports.transactions.transaction_id import is_decided_by_group
from orbit_net._transports.transactions.transport import coordinator_of
from orbit_net.client import BreakerPolicy, TransportConfig
from orbit_net.errors import ConfigurationError, OrbitError

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from orbit_net._base.validation import Timeout
    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.transactions.core.messages import TransactionMessage, TransactionState
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import BroadcastResult, TransactionMessageSender
    from orbit_net.client import ChannelSettings, OutgoingCall, PoolStats, TlsConfig
    from orbit_net.interceptor import Interceptor
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.security import ClusterSecurity


_BREAKER = BreakerPolicy(isolation=1.0)
"""No other node can take a participant's place, so a restarted node has to be noticed soon."""


class _NodePool(ConnectionPool):
    """A pool whose peers are nodes."""

    def _channel_settings(self) -> ChannelSettings:
        return noticing_silence(super()._channel_settings(), PeerKind.NODE)


@set_module("orbit_net.transactions")
class GrpcTransactionMessageSender(Openable):
    """Sends transaction messages to actors over gRPC, through a connection pool.

    Use it with ``async with``. Its methods may be called concurrently and cancelled. Its own pool has a circuit
    breaker, and every five minutes closes connections that have been idle for ten.
    :func:`~orbit_net.transactions.retry_table` shows which messages are retried.

    A coordinator batches its messages without calling :meth:`broadcast_message`, also that of a subclass. To see or
    change them, give it a :class:`TransactionMessageSender` of your own that wraps this one.

    Args:
        node_id: This node's ID.
        resolver: Finds each actor's node and that node's address.
        config: Connection, timeout and retry settings of the sender's own pool.
        pool: An existing pool to use instead. The sender does not close it. It cannot be combined with the options of
            the sender's own pool.
        balancing: Load balancing policy of the own pool.
        tls: TLS settings of the own pool.
        interceptors: Client interceptors of the own pool.
        security: Authenticates this node on each connection, and has its own TLS settings.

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
                raise ConfigurationError(
                    f"GrpcTransactionMessageSender takes {name} or a pool, not both: configure the pool instead"
                )
        if resolver is not None:  # a node that only receives resolves nothing
            check_resolver("resolver", resolver)
        self.node_id = node_id
        self.resolver = resolver
        self.pool = pool or _NodePool(
            config,
            breaker=_BREAKER,
            balancing=balancing,
            tls=tls_of(security, tls),
            interceptors=interceptors,
            authenticate=None if security is None else security.prover(node_id),
        )
        self._messenger = Messenger(node_id, resolver, self.pool, owns_pool=pool is None)

    async def open(self) -> Self:
        """Open the sender of transaction messages, and its connection pool unless the caller supplied one."""
        self._bind_loop()
        await self._messenger.open()
        return self

    async def aclose(self) -> None:
        """Cancel the transaction messages in flight, and close the connection pool unless the caller supplied it."""
        await self._messenger.aclose()

    async def start_background_tasks(self) -> None:
        """Do nothing. In Orbit-RS this starts the cleanup of idle connections; here that starts with the sender.

        Raises :class:`ConfigurationError` if the sender is not open.
        """
        await anyio.lowlevel.checkpoint()
        if not self.pool.running:
            raise ConfigurationError("background tasks need 'async with GrpcTransactionMessageSender(...)' around them")

    @checkpoint_failures
    async def send_message(
        self,
        target: AddressableReference,
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: Timeout = None,
    ) -> TransactionMessage | None:
        """Send a message to one actor and return its reply.

        The result is None if the reply comes as a separate message, as it does from Orbit-RS. If the caller is
        cancelled, the message may or may not have arrived. Errors of the resolver propagate.

        Args:
            target: The actor.
            message: The message.
            node: The actor's node, if known. Otherwise the resolver finds it.
            timeout: Limit over the lookups and all attempts, in seconds or as a timedelta.

        Raises:
            RpcError: The call failed. With a status that is retried, it is also a :class:`NetworkError` or an
                :class:`OrbitTimeout`, unless the message is above this sender's ``max_message_size``.
            ConnectError: The node is unreachable.
            TransactionRefused: The actor rejected the message.
        """
        return await self._messenger.send(target, message, node, timeout)

    @checkpoint_failures
    async def broadcast_message(
        self,
        targets: Iterable[AddressableReference],
        message: TransactionMessage,
        *,
        node: NodeId | None = None,
        timeout: Timeout = None,
    ) -> BroadcastResult:
        """Send a message to many actors, to all their nodes concurrently, with up to 1,000 actors per request.

        Each node receives only its own actors' operations. Failures are reported per target in the result, whose
        ``raise_for_failures()`` raises them. A failure is logged as a warning, at most once a minute. If
        the caller is cancelled, each message may or may not have arrived. The same holds if a request times out: one
        slow actor then fails all targets of its request, although the others may have received the message.

        A no vote is a reply and not a failure. Read each target's vote in ``deliveries`` before you send a Commit.

        Args:
            targets: The actors.
            message: The message.
            node: The node of all the actors, if known.
            timeout: Limit over the lookups and all attempts, in seconds or as a timedelta.
        """
        return await self._messenger.broadcast(targets, message, node, timeout, may_batch=False)

    async def get_stats(self) -> PoolStats:
        """Return the statistics of the connection pool."""
        return await self.pool.get_stats()

    def __repr__(self) -> str:
        return f"<GrpcTransactionMessageSender of {self.node_id} over {self.pool!r}>"


def messenger_of(sender: TransactionMessageSender | None) -> Messenger | None:
    """Return the messenger of a :class:`GrpcTransactionMessageSender`, or None for a program's own sender."""
    if isinstance(sender, GrpcTransactionMessageSender):
        return sender._messenger  # noqa: SLF001 - of this module
    return None


def manual_state(sender: TransactionMessageSender | None, transaction_id: TransactionId) -> TransactionState | None:
    """Return the state of a manually coordinated transaction, or None if ``sender`` has no record of it."""
    messenger = messenger_of(sender)
    return None if messenger is None else messenger.manual.state(transaction_id, anyio.current_time())


async def ask_coordinator(
    sender: TransactionMessageSender, node: NodeId, message: TransactionMessage
) -> TransactionMessage | None:
    """Send a participant's message to the coordinator on ``node``, and return its reply."""
    messenger = messenger_of(sender)
    if messenger is not None:
        return await messenger.ask_coordinator(node, message)
    return await sender.send_message(coordinator_of(node), message, node=node, timeout=COORDINATOR_TIMEOUT)


async def ask_for_outcome(
    sender: TransactionMessageSender, node: NodeId, message: TransactionMessage
) -> TransactionMessage | None:
    """Do what :func:`ask_coordinator` does for a participant in doubt, whose query may go on to the Raft group."""
    messenger = messenger_of(sender)
    if messenger is None or not isinstance(message, QueryStatus) or not is_decided_by_group(message.transaction_id):
        return await ask_coordinator(sender, node, message)
    *first, last = dict.fromkeys((node, *messenger.voters))
    unknown = None
    for member in first:
        with suppress(OrbitError):
            reply = await messenger.ask_coordinator(member, message)
            if isinstance(reply, StatusResponse) and reply.state.kind is not StateKind.UNKNOWN:
                return reply
            if member in messenger.voters:
                unknown = reply
    try:
        return await messenger.ask_coordinator(last, message)
    except OrbitError:
        if unknown is None:
            raise
        return unknown  # the other voters of a forced group may be gone for good
