"""Who may say what of a transaction."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._cluster.directory.lookup import Lookup
from orbit_net._cluster.model.convert import required
from orbit_net._cluster.transactions.callers import Callers
from orbit_net._cluster.transactions.convert import TargetConverter, TransactionMessageConverter, node_of
from orbit_net._cluster.transactions.core.messages import (
    Abort,
    Acknowledge,
    Commit,
    Prepare,
    QueryStatus,
    Read,
    StatusResponse,
    Vote,
)
from orbit_net._cluster.transactions.provenance import Provenance
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net.errors import DecodeError, LocalProtocolError
from orbit_net.security import MemberGate
from orbit_net.server import current_call

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.transactions.behaviour import Participants
    from orbit_net._cluster.transactions.callers import Caller
    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.port import CoordinatorPort
    from orbit_net._cluster.transactions.transaction_id import TransactionId
    from orbit_net._cluster.transactions.transport import TransactionMessageSender
    from orbit_net.directory import NodeResolver
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.transactions import Target
    from orbit_net.security import ClusterSecurity


Value = TypeVar("Value")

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
    that begins here is its own (:class:`~orbit_net._cluster.transactions.provenance.Provenance`).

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
        self._provenance = None if security is not None or resolver is None else Provenance(node_id, sender)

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
