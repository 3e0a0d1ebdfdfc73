"""Who may say what of a transaction."""

from __future__ import annotations

import time
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.lru import BoundedDict
from orbit_net._cluster.directory.lookup import Lookup
from orbit_net._cluster.model.convert import required
from orbit_net._cluster.transactions.convert import TargetConverter, TransactionMessageConverter, node_of
from orbit_net._cluster.transactions.core.messages import (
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
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net._cluster.transactions.transport import coordinator_of, is_by_hand
from orbit_net.errors import ClusterError, DecodeError, LocalProtocolError, OrbitError
from orbit_net.net import Peer
from orbit_net.security import MemberGate
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.transactions.behaviour import Participants
    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.port import CoordinatorPort
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net._cluster.transactions.transport import TransactionMessageSender
    from orbit_net.directory import NodeResolver
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.transactions import Target
    from orbit_net.security import ClusterSecurity

Value = TypeVar("Value")


_TIMEOUT: Final = 5.0
"""Seconds that a coordinator has to answer."""
_CONCURRENT_CHECKS: Final = 64
"""Questions that one coordinator is asked at a time: a stranger may name it as often as he likes."""
_REMEMBERED: Final = 4_096
"""Coordinators whose log is known; of one that is forgotten it is asked again."""


class _Verification:
    """One status query in progress. Without ``accepted`` or ``error``, its outcome applies to no other transaction."""

    def __init__(self) -> None:
        self.done = anyio.Event()
        self.accepted = False
        self.error: GRPCError | None = None


class CoordinatorVerifier:
    """Asks the coordinator whether a transaction is its own, once for each of its logs.

    A stranger may name any node of the cluster as the coordinator of his transaction. Its participants would change
    their states for him, or be locked until that node has ended what it has never heard of. The id of its log is a
    random number that only those hear who take part in its transactions; so who names it need not be asked about again.

    Nodes of Orbit-RS take the question without an answer, and who coordinates by hand may not be there to be asked.
    Both name no log, are asked once a minute and connection, and believed. Transactions that arrive on a connection
    while its query is in progress share that query.
    """

    def __init__(self, node_id: NodeId, sender: TransactionMessageSender | None) -> None:
        self._node_id = node_id
        self._sender = sender
        self._logs: BoundedDict[NodeId, int] = BoundedDict(_REMEMBERED)
        self._asking: Counter[NodeId] = Counter()
        self._pending: dict[tuple[int, NodeId, int], _Verification] = {}  # by connection, coordinator and log

    def is_certain(self, caller: Caller, identity: TransactionId) -> bool:
        """Whether nobody has to be asked."""
        log_id = identity.log_id
        if caller.log_id != log_id and log_id and self._logs.get(identity.coordinator) == log_id:
            caller.log_id = log_id
        return caller.log_id == log_id

    async def objection(
        self, caller: Caller, identity: TransactionId, coordinator: CoordinatorPort | None
    ) -> str | None:
        """Return why a transaction cannot be that of its coordinator, or None; ``coordinator`` is that of this node.

        Raises :class:`GRPCError` with UNAVAILABLE when a coordinator that has a log cannot be asked: neither could its
        participants, who would be locked.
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
            raise GRPCError(Status.RESOURCE_EXHAUSTED, f"{node} is being asked for too many transactions")
        self._asking[node] += 1
        try:
            state = await self._ask(identity, coordinator)
        except OrbitError as error:
            if log_id and error.retryable:
                text = f"{node} cannot be asked whether {identity} is its transaction"
                raise GRPCError(Status.UNAVAILABLE, text) from error
            # It is there, and takes no questions; or it never had a log, and nobody expects it to be there.
            state = None
        finally:
            self._asking[node] -= 1
            if not self._asking[node]:
                del self._asking[node]
        if state is not None and (state.kind is StateKind.UNKNOWN or (state.kind.aborts and not log_id)):
            return f"{node} does not know {identity}"
        caller.log_id = log_id
        if log_id and state is not None:
            self._logs[node] = log_id
        return None

    async def _ask(self, identity: TransactionId, coordinator: CoordinatorPort | None) -> TransactionState | None:
        node = identity.coordinator
        if node == self._node_id:
            by_hand = is_by_hand(self._sender, identity)
            return None if coordinator is None or by_hand else await coordinator.get_transaction_state(identity)
        if self._sender is None:
            return None
        question = QueryStatus(identity)
        reply = await self._sender.send_message(coordinator_of(node), question, node=node, timeout=_TIMEOUT)
        return reply.state if isinstance(reply, StatusResponse) else None

    def __repr__(self) -> str:
        return f"<Provenance for {self._node_id}, {self._asking.total()} questions>"


_BELIEVED: Final = 60.0
"""Seconds after which a node is looked at again on the same connection: it may belong to the cluster no more."""
"""Nodes times connections that are known; who is forgotten is looked at again."""
_AT_A_TIME: Final = 256
"""Nodes that are looked up in the directory at a time: strangers make up as many as they like."""

_NOBODY: Final = Peer(None)
"""The other end where the program calls the service itself."""


class Caller:
    """A node as it speaks over one connection.

    ``listed``: it belongs to the cluster. ``log_id`` is that of the last transaction of which the node itself has not
    denied that it is its own, None before it was asked.
    """

    __slots__ = ("listed", "log_id", "node_id", "peer", "until")

    def __init__(self, peer: Peer, node_id: NodeId, *, listed: bool, until: float) -> None:
        self.peer = peer
        self.node_id = node_id
        self.listed = listed
        self.log_id: int | None = None
        self.until = until


class Callers:
    """Finds out whether the other end may speak for the node that it names: once a minute and connection.

    ``gate`` says whether it is certain who that is, and ``resolver`` whether it belongs to the cluster, unless the
    user's ``security`` does; without either everybody does. ``own`` is this node, whose participants and coordinator
    speak to each other as to others. ``clock`` gives seconds.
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
        self._lookup = None if resolver is None or allowed else Lookup(resolver)
        self._clock = clock
        self._known: BoundedDict[tuple[int, str], Caller] = BoundedDict(_REMEMBERED)
        self._looking = 0

    async def find(self, name: str, parse: Callable[[str], NodeId]) -> Caller:
        """Return who speaks now, and says that it is the node ``name``.

        Raises :class:`GRPCError` with PERMISSION_DENIED where it is not certain, and UNAVAILABLE while the directory
        does not answer.
        """
        peer, now = _peer(), self._clock()
        key = (id(peer), name)  # nobody else's while the entry holds the peer
        known = self._known.get(key)
        if known is not None and now < known.until:
            return known
        node_id = parse(name)
        reason = self._gate.objection(peer, node_id, known=True)  # the directory is asked for that below
        if reason is not None:
            raise GRPCError(Status.PERMISSION_DENIED, reason)
        try:
            listed = await self._lists(node_id)
        except GRPCError:
            if known is None:
                raise
            listed = True  # it was a minute ago, and nobody says that it is not any more
        caller = Caller(peer, node_id, listed=listed, until=now + _BELIEVED)
        if listed:
            if known is not None:
                caller.log_id = known.log_id or None  # who names no log is asked again
            self._known[key] = caller
        return caller

    async def _lists(self, node_id: NodeId) -> bool:
        """Whether the directory has a node."""
        if self._lookup is None or node_id == self._own:
            return True
        if self._looking >= _AT_A_TIME:
            raise GRPCError(Status.RESOURCE_EXHAUSTED, "too many nodes are being looked up")
        self._looking += 1
        try:
            await self._lookup.resolve_node(node_id)
        except ClusterError:
            return False
        except OrbitError as error:
            # What is wrong with the directory is nothing for strangers.
            raise GRPCError(Status.UNAVAILABLE, f"it cannot be said now whether {node_id} is a node") from error
        finally:
            self._looking -= 1
        return True

    def known(self, name: str) -> Caller | None:
        """Return the same if nobody has to be asked for it."""
        known = self._known.get((id(_peer()), name))
        return known if known is not None and self._clock() < known.until else None

    def __repr__(self) -> str:
        return f"<Callers of {self._own}, {len(self._known)} known>"


def _peer() -> Peer:
    try:
        return current_call().peer
    except LocalProtocolError:
        return _NOBODY


_ORDERS: Final = frozenset({Prepare, Commit, Abort, StatusResponse, Read})
"""What the coordinator of a transaction alone says."""
_BEGINNINGS: Final = frozenset({Prepare, Read})
"""What needs no earlier message of the same transaction."""
_AHEAD: Final = 300.0
"""Seconds that the clock of a coordinator without a log may be ahead of ours."""


class TransactionGate:
    """Lets each message in only from whom it can come; others get PERMISSION_DENIED, and are counted and logged.

    The coordinator of a transaction alone prepares, decides and reads; votes and acknowledgements come from where the
    participant lives, as far as the directory says that at once; any node may ask. With ``security`` it is certain
    which node speaks. Without it whoever names a node is believed, and the coordinator is asked whether a transaction
    that begins here is its own (:class:`~orbit_net._cluster.transactions.authorization.CoordinatorVerifier`).

    A node that ``resolver`` does not have, or not any more, begins nothing here. It may end what was begun, for nobody
    else can.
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
        self._lookup = None if resolver is None else Lookup(resolver)
        # Who has proved to be a coordinator need not be asked, and without a directory nobody could be.
        self._provenance = None if security is not None or resolver is None else CoordinatorVerifier(node_id, sender)

    @property
    def refused(self) -> int:
        """How much was refused so far."""
        return self._members.refused

    def authorize(self) -> None:
        """Raise :class:`GRPCError` where the user does not let the present call read."""
        try:
            call = current_call()
        except LocalProtocolError:  # the program asks itself
            return
        reason = self._members.authorize(call, call.peer)
        if reason is not None:
            raise GRPCError(Status.PERMISSION_DENIED, reason)

    async def read(
        self, request: Any, participants: Participants, coordinator: CoordinatorPort | None
    ) -> tuple[NodeId, TransactionMessage]:
        """Return who sends, and what. Raises :class:`GRPCError` for what says nothing, and for what may not be said."""
        name = type(request).__name__
        caller = await self._callers.find(request.sender_node_id, partial(_sender, f"{name}.sender_node_id"))
        message = self._read(caller, f"{name}.message", request.message, participants, coordinator)
        if self._provenance is not None and type(message) in _BEGINNINGS:
            reason = await self._provenance.objection(caller, message.transaction_id, coordinator)
            if reason is not None:
                raise self._members.refusal(caller.peer, reason)
        return caller.node_id, message

    async def meet(self, name: str) -> Caller:
        """Return who speaks now, and says that it is the node ``name``; for a stream, which strangers have no need of.

        Raises :class:`GRPCError`, also for who is no node of the cluster.
        """
        caller = self._callers.known(name)
        if caller is None:
            caller = await self._callers.find(name, partial(_sender, "ExchangeRequestsProto.sender_node_id"))
            if not caller.listed:
                raise self._members.refusal(caller.peer, _no_member(caller.node_id))
        return caller

    def read_at_once(
        self, caller: Caller, part: Any, participants: Participants, coordinator: CoordinatorPort | None
    ) -> TransactionMessage | None:
        """Return what somebody says who was met, or None where others have to be asked whether he may.

        Raises as :meth:`read` does.
        """
        message = self._read(caller, "ExchangeRequestProto.message", part, participants, coordinator)
        if self._provenance is None or type(message) not in _BEGINNINGS:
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
        # Before it is read: how large it is was the stranger's choice.
        if not caller.listed and part is not None and (part.prepare is not None or part.read is not None):
            raise self._members.refusal(caller.peer, _no_member(caller.node_id))
        message = checked(lambda: required(field, TransactionMessageConverter.from_proto, part))
        reason = self._objection(caller, message, participants, coordinator)
        if reason is not None:
            raise self._members.refusal(caller.peer, reason)
        return message

    def _objection(
        self,
        caller: Caller,
        message: TransactionMessage,
        participants: Participants,
        coordinator: CoordinatorPort | None,
    ) -> str | None:
        """Return why this caller may not say that, or None."""
        identity, sender, known = message.transaction_id, caller.node_id, caller.listed
        if isinstance(message, (Vote, Acknowledge)):
            home = self._home(message, coordinator)
            if home is not None and home != sender:
                return f"{message.participant} lives on {home}, and not on {sender}"
        elif type(message) in _ORDERS and identity.coordinator != sender:
            return f"{sender} does not coordinate {identity}"
        elif isinstance(message, Prepare) and not identity.log_id and identity.created_at > _latest():
            return f"{sender} orders its transactions by a clock that is ahead"
        else:
            # A question changes nothing, and who gets no answer may stay locked.
            known = known or isinstance(message, QueryStatus) or self._is_known(identity, participants, coordinator)
        return None if known else _no_member(sender)

    def _home(self, message: Vote | Acknowledge, coordinator: CoordinatorPort | None) -> NodeId | None:
        """Return the node from which a participant has voted, or else where the directory has it; None if neither is
        known without asking anybody.
        """
        report = None if coordinator is None else coordinator.report(message.transaction_id)
        if report is None or self._lookup is None:
            return None
        name = as_text(message.participant)
        # The directory knows an actor by the name that its owner gave: with the kind of its key.
        reference = report.participants.get(name)
        return None if reference is None else report.homes.get(name) or self._lookup.cached_owner(reference)

    def _is_known(
        self, identity: TransactionId, participants: Participants, coordinator: CoordinatorPort | None
    ) -> bool:
        """Whether a transaction was begun here, by whom it could be."""
        if identity.coordinator == self._node_id:
            return coordinator is not None and coordinator.report(identity) is not None
        return next(iter(participants.knowing(identity)), None) is not None

    def __repr__(self) -> str:
        return f"<TransactionGate of {self._node_id}, {self.refused} refused>"


def checked(read: Callable[[], Value]) -> Value:
    """Return what ``read`` does, for a service: what it cannot read is the client's fault, INVALID_ARGUMENT."""
    try:
        return read()
    except DecodeError as error:
        raise GRPCError(Status.INVALID_ARGUMENT, str(error)) from error


def target_of(message: Target) -> AddressableReference:
    """Return the actor that a request names. Raises :class:`GRPCError`."""
    return checked(lambda: TargetConverter.from_proto(message))


def _sender(field: str, name: str) -> NodeId:
    return checked(lambda: node_of(field, name))


def _no_member(node_id: NodeId) -> str:
    return f"{node_id} is no node of this cluster"


def _latest() -> float:
    """Return the latest time, in ms, that a coordinator may name which orders its transactions by its clock.

    Of these the largest that was seen tells old from new: one that is a year ahead would make everything old that comes
    after it.
    """
    return (time.time() + _AHEAD) * 1_000
