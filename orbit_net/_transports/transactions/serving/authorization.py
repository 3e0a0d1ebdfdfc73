"""Authorization of transaction messages: which node may send which message for a transaction."""

from __future__ import annotations

import logging
import time
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeVar

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.lru import BoundedDict
from orbit_net._transports.common.auth.member_gate import RECHECK_AFTER, check_authorized, not_a_member
from orbit_net._transports.common.model.convert import required
from orbit_net._transports.transactions.convert import TransactionMessageConverter, node_of
from orbit_net._transports.transactions.coordinating.coordinator import CoordinatorView, engine_of
from orbit_net._transports.transactions.core.coordinator import FORGOTTEN, PRESUMED_ABORTED, LogUnreachable
from orbit_net._transports.transactions.core.messages import (
    Abort,
    Acknowledge,
    Commit,
    Prepare,
    QueryStatus,
    Read,
    StateKind,
    StatusResponse,
    TransactionState,
    Vote,
)
from orbit_net._transports.transactions.sending.grpc_transport import ask_coordinator, manual_state, messenger_of
from orbit_net._transports.transactions.sending.lookups import TimedLookup
from orbit_net._transports.transactions.sending.manual import NOT_COORDINATED
from orbit_net._transports.transactions.transaction_id import (
    as_text,
    family_of,
    is_decided_by_group,
    is_shared,
    references_of,
)
from orbit_net.errors import ClusterError, ConfigurationError, DecodeError, LocalProtocolError, OrbitError
from orbit_net.net import Peer
from orbit_net.security import MemberGate
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.transactions.behaviour import Participants
    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.report import Report
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import TransactionMessageSender
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.security import ClusterSecurity

Value = TypeVar("Value")

_log = logging.getLogger("orbit_net.transactions")

_CONCURRENT_CHECKS: Final = 64
"""Maximum concurrent queries to one coordinator. An unauthenticated peer can name it in any number of messages."""
_CACHE_SIZE: Final = 4_096
"""Maximum entries in the caches of verified coordinator logs and of callers. An evicted one is verified again."""


class CoordinatorPort(Protocol):
    """The coordinator methods that the transaction service calls."""

    @property
    def serving(self) -> bool:
        """Whether the log has been recovered and has not failed."""

    async def receive(self, message: Vote | Acknowledge, sender: NodeId) -> None:
        """Process a vote or acknowledgement from the node ``sender``. Raises :class:`OrbitError`."""

    async def get_transaction_state(self, transaction_id: TransactionId) -> TransactionState:
        """Return the durable state of a transaction. Raises :class:`OrbitError`."""

    def report(self, transaction_id: TransactionId) -> Report | None:
        """Return the state and participants of a transaction, or None."""


async def state_for_participant(
    coordinator: CoordinatorPort, sender: TransactionMessageSender | None, identity: TransactionId
) -> TransactionState:
    """Return this node's response to a participant's status query. Raises :class:`OrbitError`."""
    messenger = messenger_of(sender)
    if messenger is not None and identity in messenger.by_hand:
        return TransactionState(StateKind.PREPARING)
    group = engine_of(coordinator).group if isinstance(coordinator, CoordinatorView) else None
    if group is not None and is_decided_by_group(identity) and (decided := await group.state_for_participant(identity)):
        return decided
    try:
        state = await coordinator.get_transaction_state(identity)
    except LogUnreachable as error:  # the participant keeps its vote, and queries again
        return TransactionState(StateKind.PREPARING, str(error))
    if state.kind is StateKind.PREPARING and is_shared(identity) and not coordinator.serving:
        # Another replica may have fenced this one, and know the outcome. The details send the participant there.
        return TransactionState(StateKind.PREPARING, "this replica cannot reach its shared log")
    if state is NOT_COORDINATED:
        return manual_state(sender, identity) or state
    if state.kind is StateKind.FAILED and identity.log_id:  # without a log, a program's coordinator may mean anything
        return TransactionState(StateKind.COMMITTING, state.details)  # a refusal does not change the decision
    # A commit is only discarded once all participants have acknowledged it, and then none of them queries.
    return PRESUMED_ABORTED if state is FORGOTTEN else state


class _Verification:
    """One status query in progress. Without ``accepted`` or ``error``, its outcome applies to no other transaction."""

    def __init__(self) -> None:
        self.done = anyio.Event()
        self.accepted = False
        self.error: GRPCError | None = None


class CoordinatorVerifier:
    """Verifies with the named coordinator that a transaction is its own, once per decision log.

    An unauthenticated peer could name any node as the coordinator of a forged transaction, and so change or lock
    participants. A decision log's ID is a random number known only to participants of its transactions, so a message
    that carries a verified log ID needs no further check.

    Orbit-RS nodes accept the query but do not answer it, and an application that coordinates manually may not be
    reachable. Neither has a log ID; they are queried once per minute and connection, and then trusted. Transactions
    that arrive on a connection while its query is in progress share that query.
    """

    def __init__(self, node_id: NodeId, sender: TransactionMessageSender | None) -> None:
        self._node_id = node_id
        self._sender = sender
        self._logs: BoundedDict[NodeId, int] = BoundedDict(_CACHE_SIZE)
        self._asking: Counter[NodeId] = Counter()
        self._pending: dict[tuple[int, NodeId, int], _Verification] = {}  # by connection, coordinator and log

    def is_certain(self, caller: Caller, identity: TransactionId) -> bool:
        """Return whether the transaction's log is already verified for this caller."""
        log_id = identity.log_id
        if caller.log_id != log_id and log_id and self._logs.get(identity.coordinator) == log_id:
            caller.log_id = log_id
        return caller.log_id == log_id

    async def objection(
        self, caller: Caller, identity: TransactionId, coordinator: CoordinatorPort | None
    ) -> str | None:
        """Return why the transaction fails verification, or None. ``coordinator`` is the local coordinator.

        Raises :class:`GRPCError` with UNAVAILABLE if a coordinator with a log is unreachable, because its participants
        would otherwise stay locked.
        """
        key = id(caller.peer), identity.coordinator, identity.log_id
        while not self.is_certain(caller, identity):
            shared = self._pending.get(key)
            if shared is None:
                shared = self._pending[key] = _Verification()
                try:
                    reason = await self._verify(caller, identity, coordinator)
                    shared.accepted = reason is None
                except GRPCError as error:
                    shared.error = error
                    raise
                finally:
                    del self._pending[key]
                    shared.done.set()
                return reason
            await shared.done.wait()
            if shared.error is not None:
                raise GRPCError(shared.error.status, shared.error.message)
            if shared.accepted:
                caller.log_id = identity.log_id
        return None

    async def _verify(self, caller: Caller, identity: TransactionId, coordinator: CoordinatorPort | None) -> str | None:
        log_id, node = identity.log_id, identity.coordinator
        if self._asking[node] >= _CONCURRENT_CHECKS:
            raise GRPCError(
                Status.RESOURCE_EXHAUSTED, f"too many transactions are being verified with their coordinator {node}"
            )
        self._asking[node] += 1
        try:
            state = await self._ask(identity, coordinator)
        except OrbitError as error:
            if log_id and error.retryable:
                text = f"cannot verify {identity}: its coordinator {node} is unreachable, or runs no server"
                raise GRPCError(Status.UNAVAILABLE, text) from error
            # The node does not support queries, or has no log and need not be reachable.
            state = None
        finally:
            self._asking[node] -= 1
            if not self._asking[node]:
                del self._asking[node]
        if state is not None and (state.kind is StateKind.UNKNOWN or (state.kind.aborts and not log_id)):
            return f"{node} does not know {identity}; does a process with another log serve at its address?"
        caller.log_id = log_id
        if log_id and state is not None:
            self._logs[node] = log_id
        return None

    async def _ask(self, identity: TransactionId, coordinator: CoordinatorPort | None) -> TransactionState | None:
        node = identity.coordinator
        if node == self._node_id:
            return None if coordinator is None else await state_for_participant(coordinator, self._sender, identity)
        if self._sender is None:
            return None
        reply = await ask_coordinator(self._sender, node, QueryStatus(identity))
        return reply.state if isinstance(reply, StatusResponse) else None

    def __repr__(self) -> str:
        return f"<CoordinatorVerifier of {self._node_id}, {self._asking.total()} queries>"


class SharedIdDetector:
    """Warns if several processes coordinate under one node ID, where no :class:`CoordinatorVerifier` rejects that.

    Each has its own decision log. A restart may bring a new log too, but then the former one does not return.
    """

    def __init__(self) -> None:
        self._latest: BoundedDict[NodeId, int] = BoundedDict(_CACHE_SIZE)
        self._former: BoundedDict[int, NodeId] = BoundedDict(_CACHE_SIZE)
        self._warnings = KeyedLogRateLimiter()

    def observe(self, identity: TransactionId) -> None:
        """Record the log of a transaction that is being prepared."""
        node, log_id = identity.coordinator, identity.log_id
        if is_shared(identity):
            log_id = family_of(log_id)
        latest = self._latest.get(node)
        if latest == log_id or not log_id:
            return
        self._latest[node] = log_id
        if latest is not None:
            self._former[latest] = node
        if self._former.get(log_id) == node and self._warnings.count(node, anyio.current_time()):
            _log.warning(
                "the transactions of %s alternate between decision logs. If several processes coordinate under this "
                "ID, a crash of one leaves its participants locked: give each its own node ID, address and directory, "
                "or all one shared_log",
                node,
            )

    def __repr__(self) -> str:
        return f"<SharedIdDetector of {len(self._latest)} coordinators>"


_CONCURRENT_LOOKUPS: Final = 256
"""Maximum concurrent directory lookups. An unauthenticated peer can invent any number of node names."""

_LOCAL_PEER: Final = Peer(None)
"""The peer of a direct, in-process call of the service."""


class Caller:
    """An authenticated node on one connection.

    ``listed`` is whether it is a cluster member, or None if the directory has failed. ``log_id`` is its last verified
    decision log, or None before the first verification.
    """

    __slots__ = ("expires", "listed", "log_id", "node_id", "peer")

    def __init__(self, peer: Peer, node_id: NodeId, *, listed: bool | None, expires: float) -> None:
        self.peer = peer
        self.node_id = node_id
        self.listed = listed
        self.log_id: int | None = None
        self.expires = expires


class Callers:
    """Authenticates the node that a peer claims to be, once per minute and connection.

    ``gate`` verifies the identity. ``resolver`` decides membership, unless ``security`` has its own ``allow`` rule;
    without either, every node is a member. ``own`` is this node, which is always a member. ``clock`` returns seconds.
    """

    def __init__(
        self,
        own: NodeId,
        gate: MemberGate,
        resolver: NodeResolver | None,
        security: ClusterSecurity | None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._own = own
        self._gate = gate
        allowed = security is not None and security.allow is not None
        self._lookup = None if resolver is None or allowed else TimedLookup(resolver)
        self._clock = clock
        self._known: BoundedDict[tuple[int, str], Caller] = BoundedDict(_CACHE_SIZE)
        self._looking = 0
        self.knows: Callable[[NodeId], bool] = lambda node_id: True
        """Returns False for a node that ``resolver`` still has an address for, but that is no longer a member."""

    async def find(self, name: str, parse: Callable[[str], NodeId]) -> Caller:
        """Authenticate the current call's peer as the node ``name``.

        Raises :class:`GRPCError` with PERMISSION_DENIED if that fails.
        """
        peer, now = _peer(), self._clock()
        key = (id(peer), name)  # id(peer) stays unique because the entry keeps the peer alive
        known = self._known.get(key)
        if known is not None and now < known.expires:
            return known
        node_id = parse(name)
        reason = self._gate.objection(peer, node_id, known=True)  # membership is checked below
        if reason is not None:
            raise GRPCError(Status.PERMISSION_DENIED, reason)
        try:
            listed = await self._lists(node_id)
        except GRPCError:
            if known is None:
                raise
            listed = None
        if listed is None and known is not None:
            listed = True  # keep the previous result while the directory is down
        caller = Caller(peer, node_id, listed=listed, expires=now + RECHECK_AFTER)
        if listed:
            if known is not None:
                caller.log_id = known.log_id or None  # a coordinator without a log ID is verified again
            self._known[key] = caller
        return caller

    async def _lists(self, node_id: NodeId) -> bool | None:
        """Return whether the directory lists a node, or None if it is down."""
        if self._lookup is None or node_id == self._own:
            return True
        if self._looking >= _CONCURRENT_LOOKUPS:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, "too many concurrent actor directory lookups")
        self._looking += 1
        try:
            await self._lookup.resolve_node(node_id)
        except OrbitError as error:
            return False if isinstance(error, ClusterError) and not error.retryable else None
        finally:
            self._looking -= 1
        return self.knows(node_id)

    def known(self, name: str) -> Caller | None:
        """Return the cached result of :meth:`find`, or None."""
        known = self._known.get((id(_peer()), name))
        return known if known is not None and self._clock() < known.expires else None

    def __repr__(self) -> str:
        return f"<Callers of {self._own}, {len(self._known)} known>"


def _peer() -> Peer:
    try:
        return current_call().peer
    except LocalProtocolError:
        return _LOCAL_PEER


_ORDERS: Final = frozenset({Prepare, Commit, Abort, StatusResponse, Read})
"""Messages that only a transaction's coordinator may send."""
_FIRST_MESSAGES: Final = frozenset({Prepare, Read})
"""Messages that can be the first of a transaction on this node."""
_MAX_CLOCK_SKEW: Final = 300.0
"""Maximum clock skew, in seconds, of a coordinator without a log ID."""


class TransactionGate:
    """Authorizes incoming transaction messages. Rejections get PERMISSION_DENIED, and are counted and logged.

    Only a transaction's coordinator may prepare, decide and read. Votes and acknowledgements must come from the
    participant's node, if that is cached. Members may query, and others if ``authorize`` allows it. With ``security``
    the sender is authenticated. Without it the claimed name is accepted, and a new transaction is verified with its
    coordinator (:class:`CoordinatorVerifier`).

    A node that ``resolver`` does not list cannot start a transaction here. It may finish one that has started, because
    no other node can.
    """

    def __init__(
        self,
        node_id: NodeId,
        resolver: NodeResolver | None = None,
        security: ClusterSecurity | None = None,
        sender: TransactionMessageSender | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._node_id = node_id
        self._members = MemberGate(None, security=security)
        self._callers = Callers(node_id, self._members, resolver, security, clock)
        self._lookup = None if resolver is None else TimedLookup(resolver)
        # Authenticated coordinators need no verification, and without a directory none is possible.
        self._provenance = None if security is not None or resolver is None else CoordinatorVerifier(node_id, sender)
        self._shared_ids = SharedIdDetector()

    @property
    def refused(self) -> int:
        """The number of rejected messages."""
        return self._members.refused

    def authorize(self) -> None:
        """Raise :class:`GRPCError` if the application's authorization rule denies the current read-only call."""
        try:
            call = current_call()
        except LocalProtocolError:  # a direct, in-process call
            return
        check_authorized(self._members, call)

    def restrict(self, knows: Callable[[NodeId], bool]) -> None:
        """Count only those of the resolver's nodes as members that ``knows`` accepts."""
        self._callers.knows = knows

    async def read(
        self, request: Any, participants: Participants, coordinator: CoordinatorPort | None
    ) -> tuple[NodeId, TransactionMessage]:
        """Decode and authorize a request, and return its sender and message. Raises :class:`GRPCError`."""
        name = type(request).__name__
        caller = self._callers.known(request.sender_node_id)
        if caller is None:
            caller = await self._callers.find(request.sender_node_id, partial(_sender, f"{name}.sender_node_id"))
        message = self._read(caller, f"{name}.message", request.message, participants, coordinator)
        if self._provenance is not None and type(message) in _FIRST_MESSAGES:
            reason = await self._provenance.objection(caller, message.transaction_id, coordinator)
            if reason is not None:
                raise self._members.refusal(caller.peer, reason)
        return caller.node_id, message

    async def meet(self, name: str) -> Caller:
        """Authenticate the peer of an exchange stream as the cluster member ``name``.

        Raises :class:`GRPCError`, also for a node that is not a member.
        """
        caller = self._callers.known(name)
        if caller is None:
            caller = await self._callers.find(name, partial(_sender, "ExchangeRequestsProto.sender_node_id"))
            if not caller.listed:
                raise self._unlisted(caller)
        return caller

    def read_at_once(
        self, caller: Caller, part: Any, participants: Participants, coordinator: CoordinatorPort | None
    ) -> TransactionMessage | None:
        """Decode and authorize a message of an authenticated caller, or return None if that needs a remote check.

        Raises like :meth:`read`.
        """
        message = self._read(caller, "ExchangeRequestProto.message", part, participants, coordinator)
        if self._provenance is None or type(message) not in _FIRST_MESSAGES:
            return message
        return message if self._provenance.is_certain(caller, message.transaction_id) else None

    def _read(
        self,
        caller: Caller,
        field: str,
        part: Any,
        participants: Participants,
        coordinator: CoordinatorPort | None,
    ) -> TransactionMessage:
        # Reject before decoding, which could be expensive.
        if not caller.listed and part is not None and (part.prepare is not None or part.read is not None):
            raise self._unlisted(caller)
        try:
            message = required(field, TransactionMessageConverter.from_proto, part)
        except DecodeError as error:
            raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error
        reason = self._objection(caller.node_id, message, coordinator)
        if reason is not None:
            raise self._members.refusal(caller.peer, reason)
        if caller.listed:
            if self._provenance is None and type(message) is Prepare:
                self._shared_ids.observe(message.transaction_id)
            return message
        if isinstance(message, QueryStatus):
            # A query changes nothing, and denying it could leave an actor locked.
            self.authorize()  # it reads the same as GetTransactionStatus
            return message
        is_reply = isinstance(message, (Vote, Acknowledge))
        if is_reply or not self._is_known(message.transaction_id, participants, coordinator):
            raise self._unlisted(caller)
        return message

    def _unlisted(self, caller: Caller) -> GRPCError:
        """Return the error for a caller that is not known to be a member."""
        if caller.listed is None:
            # Do not reveal the directory's error to an unauthenticated peer.
            text = f"cannot check whether {caller.node_id} is a cluster member; retry later"
            return GRPCError(Status.UNAVAILABLE, text)
        return self._members.refusal(caller.peer, not_a_member(caller.node_id))

    def _objection(
        self, sender: NodeId, message: TransactionMessage, coordinator: CoordinatorPort | None
    ) -> str | None:
        """Return why a node may not send this message even as a member, or None."""
        identity = message.transaction_id
        if isinstance(message, (Vote, Acknowledge)):
            home = self._home(message, coordinator)
            if home is not None and home != sender:
                return f"{message.participant} is hosted on {home}, not on {sender}"
        elif type(message) in _ORDERS and identity.coordinator is not sender and identity.coordinator != sender:
            return f"{sender} does not coordinate {identity}"
        elif isinstance(message, Prepare) and not identity.log_id and identity.created_at > _latest():
            return f"the transaction of {sender} has a creation time in the future"
        return None

    def _home(self, message: Vote | Acknowledge, coordinator: CoordinatorPort | None) -> NodeId | None:
        """Return the node from which a participant voted, or else its cached owner, or None."""
        report = None if coordinator is None else coordinator.report(message.transaction_id)
        if report is None or self._lookup is None:
            return None
        name = as_text(message.participant)
        # The directory needs the original reference, with the type of its key.
        reference = report.participants.get(name)
        return None if reference is None else report.homes.get(name) or self._lookup.cached_owner(reference)

    def _is_known(
        self, identity: TransactionId, participants: Participants, coordinator: CoordinatorPort | None
    ) -> bool:
        """Return whether a transaction has already started on this node."""
        if identity.coordinator == self._node_id:
            return coordinator is not None and coordinator.report(identity) is not None
        return next(iter(participants.knowing(identity)), None) is not None

    def __repr__(self) -> str:
        return f"<TransactionGate of {self._node_id}, {self.refused} refused>"


def checked(read: Callable[[], Value]) -> Value:
    """Return ``read()``, converting a :class:`DecodeError` to INVALID_ARGUMENT."""
    try:
        return read()
    except DecodeError as error:
        raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error


def targets_of(names: Collection[tuple[str, str]]) -> list[AddressableReference]:
    """Return the actors that a request names by type and key. Raises :class:`GRPCError`."""
    try:
        return references_of(names)
    except ConfigurationError as error:
        raise GRPCError(Status.INVALID_ARGUMENT, f"Target.actor_type: {error}") from error


def _sender(field: str, name: str) -> NodeId:
    return checked(lambda: node_of(field, name))


def _latest() -> float:
    """Return the latest acceptable creation time, in milliseconds, for a transaction without a log ID.

    Such transactions are ordered by that time, so one from the far future would make all later ones look stale.
    """
    return (time.time() + _MAX_CLOCK_SKEW) * 1_000
