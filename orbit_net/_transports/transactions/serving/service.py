"""The gRPC service ``orbit.transactions.TransactionService``, which receives other nodes' transaction messages."""

from __future__ import annotations

import logging
import time
from collections import deque
from functools import partial
from itertools import repeat
from math import inf
from operator import call
from typing import TYPE_CHECKING, Any, Final, TypeVar

import anyio
import anyio.lowlevel
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net import __version__
from orbit_net._base.aio.failing_loops import checkpoint_failures
from orbit_net._base.aio.gather import drain, gather
from orbit_net._base.aio.user_errors import reraise_for_caller
from orbit_net._base.contracts import Method, implements
from orbit_net._base.log.rate_limit import KeyedLogRateLimiter
from orbit_net._base.lru import BoundedDict
from orbit_net._base.public import set_module
from orbit_net._rpc.codec.generators.lists import new_messages
from orbit_net._rpc.server.own_server import on_own_server
from orbit_net._transports.common.model.convert import required
from orbit_net._transports.transactions.behaviour import ParticipantRegistry, ReadableParticipant, registered_by_name
from orbit_net._transports.transactions.convert import (
    TransactionIdConverter,
    TransactionMessageConverter,
)
from orbit_net._transports.transactions.coordinating.coordinator import TransactionCoordinator, engine_of
from orbit_net._transports.transactions.core.messages import (
    PLAIN_YES,
    Abort,
    Acknowledge,
    ActorState,
    Commit,
    Prepare,
    QueryStatus,
    Read,
    StatusResponse,
    TransactionState,
    TransactionVote,
    Vote,
)
from orbit_net._transports.transactions.core.read import InitialText
from orbit_net._transports.transactions.core.refusals import DatabaseDown, OwnRefusal
from orbit_net._transports.transactions.participating.participants import DurableParticipants
from orbit_net._transports.transactions.sending.causes import NoParticipant
from orbit_net._transports.transactions.sending.grpc_transport import messenger_of
from orbit_net._transports.transactions.sending.response import (
    error_result,
    exception_result,
    refusal_result,
    result_of,
)
from orbit_net._transports.transactions.serving.authorization import (
    TransactionGate,
    checked,
    state_for_participant,
    targets_of,
)
from orbit_net._transports.transactions.serving.batch_service import ExchangeService
from orbit_net._transports.transactions.serving.introduction import Introduction, hosts_in
from orbit_net._transports.transactions.serving.recovery import Origin, Recovery
from orbit_net._transports.transactions.serving.status import status_of
from orbit_net._transports.transactions.serving.wiring import ServiceWiring
from orbit_net._transports.transactions.transaction_id import find_id, is_manual, name_of, reference_of
from orbit_net._transports.transactions.transport import (
    COORDINATOR_TYPE,
    MOST_TARGETS,
    coordinator_of,
)
from orbit_net.errors import InvocationFailed, OrbitError, TransactionRefused
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageResponse,
    HealthCheckResponse,
    HealthCheckResponseStatus,
    TransactionMessageResponse,
    TransactionStatusResponse,
)
from orbit_net.proto.orbit.transactions.services import TransactionServiceBase

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable
    from contextlib import AbstractAsyncContextManager

    from grpclib.const import Handler

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._rpc.server.own_connections import OwnConnections
    from orbit_net._transports.common.directory.resolver import NodeResolver
    from orbit_net._transports.transactions.behaviour import Participants, TransactionParticipant
    from orbit_net._transports.transactions.core.messages import TransactionMessage, TransactionOperation
    from orbit_net._transports.transactions.serving.authorization import CoordinatorPort
    from orbit_net._transports.transactions.serving.branches import Name
    from orbit_net._transports.transactions.transaction_id import TransactionId
    from orbit_net._transports.transactions.transport import TransactionMessageSender
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.transactions import (
        BroadcastMessageRequest,
        HealthCheckRequest,
        TransactionMessageRequest,
        TransactionStatusRequest,
    )
    from orbit_net.security import ClusterSecurity


T = TypeVar("T")

_TIMEOUT: Final = 5.0
"""Timeout, in seconds, for a reply that is sent to the coordinator as a separate message."""
_CONCURRENT_TARGETS: Final = 64
"""Maximum targets of one broadcast that are served concurrently. The peer controls their total number."""
_INTERRUPTED_TARGETS: Final = 10 * MOST_TARGETS
"""Maximum targets that are remembered as interrupted: those of ten full requests, in about 1 MB."""

_DECISIONS: Final = (Commit, Abort)
_ORDERS: Final = (Prepare, *_DECISIONS)
"""The messages for which a result may just say ``agreed``."""
_PARTICIPANTS = (
    Method("find", ("reference",), is_required=False),
    Method("knowing", ("transaction_id",), is_plain=False, is_required=False),
)
_EXPOSED: Final = "they may read the states of actors, and change them in transactions"
"""The warning that a server logs if unauthenticated peers can reach this service."""

_log = logging.getLogger("orbit_net.transactions")


@set_module("orbit_net.transactions")
class TransactionService(TransactionServiceBase):
    """The gRPC service that delivers transaction messages to this node's participants and coordinator.

    A reply, such as a vote, is returned in the RPC's response if the caller supports that, and otherwise sent in a
    separate RPC, as Orbit-RS expects. A duplicate gets the same reply as the original. A request that contradicts the
    transaction's state is rejected.

    Args:
        node_id: This node's ID.
        participants: The local participants. The default is an empty :class:`ParticipantRegistry`.
        coordinator: The local coordinator, if there is one.
        sender: Sends separate replies, verifies transactions with their coordinators, and queries those for the
            outcomes that participants have missed.
        resolver: Determines which nodes are cluster members. Without it, all are.
        security: Authenticates the calling nodes.
        version: The version that health checks report.
        clock: Returns monotonic seconds.
    """

    _needs_security = True

    def __init__(
        self,
        node_id: NodeId,
        participants: Participants | None = None,
        *,
        coordinator: CoordinatorPort | None = None,
        sender: TransactionMessageSender | None = None,
        resolver: NodeResolver | None = None,
        security: ClusterSecurity | None = None,
        version: str = __version__,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.node_id = node_id
        if participants is not None:
            implements("participants", participants, "a ParticipantRegistry or DurableParticipants", _PARTICIPANTS)
        self.participants: Participants = ParticipantRegistry() if participants is None else participants
        self.coordinator = coordinator
        self._cluster_tls = security and security.tls
        self._has_authorize_hook = security is not None and security.authorize is not None
        self.exposed = None if security is not None else _EXPOSED
        self.gate = TransactionGate(node_id, resolver, security, sender)
        self._sender = sender
        self._is_secured = security is not None
        self._version = version
        self._clock = clock
        self._started = clock()

        self._exchange = ExchangeService(self)
        self._branch_recovery = Recovery(self, sender)
        self._wiring = ServiceWiring(self._branch_recovery, self._broadcast_in_process)
        self._unreached = KeyedLogRateLimiter()
        self._failed_decisions = KeyedLogRateLimiter()
        self._interrupted: BoundedDict[int, float] = BoundedDict(_INTERRUPTED_TARGETS)
        """By the hash of a target's name: when a delivery began that its request did not outlast."""

    def __mapping__(self) -> dict[str, Handler]:
        """Return the handlers of this service, of the batching exchange stream, and of the node's claims."""
        handlers = super().__mapping__() | self._exchange.__mapping__() | self._wiring.further_handlers
        if self._has_authorize_hook:  # the gate would take a call on grpclib's server for a direct one, and allow it
            return {path: on_own_server(handler) for path, handler in handlers.items()}
        return handlers

    def _accept_server_tasks(self, tasks: TaskOwner) -> None:
        self._branch_recovery.add_owner(tasks)

    def _accept_own_connections(self, server: OwnConnections) -> None:
        """Let the calls that are open during the server's drain finish their transactions."""
        messenger = messenger_of(self._sender)
        if messenger is None or messenger.node_id != self.node_id:
            return
        messenger.own_node.add_server(server)
        if not self._is_secured:
            hosts = self._wiring.hosts or partial(hosts_in, messenger.resolver)
            Introduction(server, messenger, hosts, self._new_id).register()

    def _new_id(self) -> TransactionId | None:
        """Return an unused ID of the local coordinator's log, unless that needs no verification."""
        if not isinstance(self.coordinator, TransactionCoordinator) or not self.coordinator.serving:
            return None
        identity = engine_of(self.coordinator).new_id()
        return identity if identity.log_id else None

    # --- recovery --------------------------------------------------------------------------------

    def recovering(
        self, prepared: Callable[[], Awaitable[Iterable[str]] | Iterable[str]]
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager that finishes the transactions which the participants' database holds as prepared.

        The service queries the coordinator of each, and calls the participant's ``commit`` or ``abort``.

        Args:
            prepared: Returns the :meth:`TransactionId.to_name` of all prepared transactions. Other names, and those of
                participants that this service lacks, are ignored. It is called on entry and then every 5 s. If it
                fails or takes over 30 s, that is logged. A plain ``def`` runs on the event loop, so it must not block.

        Raises:
            ConfigurationError: The service has neither a sender nor a coordinator, or is already recovering.

        Example::

            async with sender, service.recovering(accounts.prepared), Server([service]) as server:
                await server.serve("127.0.0.1:50052")
        """
        return self._branch_recovery.scanning(prepared)

    @property
    def in_doubt_transactions(self) -> list[TransactionId]:
        """The IDs of the transactions that this service's participants may have prepared, and have not finished."""
        if isinstance(self.participants, DurableParticipants):
            return list(dict.fromkeys(self.participants.in_doubt_transactions + self._branch_recovery.in_doubt()))
        return self._branch_recovery.in_doubt()

    @checkpoint_failures
    async def resolve(
        self, transaction_id: TransactionId | str, *, commit: bool, reason: str = "operator decision"
    ) -> None:
        """Force the outcome of an in-doubt transaction whose coordinator is lost (a heuristic decision).

        The coordinator is queried once more first. Check the other nodes' participants beforehand, so that the outcomes
        agree. A participant's exception propagates; call this method again with the same outcome then.

        Raises:
            TransactionRefused: The transaction is not in doubt, or the coordinator is still deciding or has decided.
                Its decision has been applied.
        """
        transaction_id = find_id(transaction_id, self.in_doubt_transactions)
        participants = self.participants
        if isinstance(participants, DurableParticipants) and transaction_id in participants.in_doubt_transactions:
            await participants.resolve(transaction_id, commit=commit, reason=reason)
            if transaction_id not in self._branch_recovery.in_doubt():
                return
        await self._branch_recovery.resolve(transaction_id, commit=commit, reason=reason)

    # --- rpcs ------------------------------------------------------------------------------------

    async def send_transaction_message(self, request: TransactionMessageRequest) -> TransactionMessageResponse:
        """Deliver one two-phase commit message.

        Fails with INVALID_ARGUMENT if it is malformed, or NOT_FOUND for an unknown target.
        """
        sender, message = await self.gate.read(request, self._branch_recovery.hosted, self.coordinator)
        name = request.target_actor_type, request.target_actor_key
        [reference] = targets_of([name])
        if self._elsewhere(reference, message):
            raise GRPCError(Status.NOT_FOUND, str(NoParticipant.of(reference, self.node_id)))
        results = {name: TransactionMessageResponse(success=True, agreed=True)}
        await self._deliver(deque(results), message, _operations_by_target(message), results, sender, request)
        return results[name]

    async def broadcast_transaction_message(self, request: BroadcastMessageRequest) -> BroadcastMessageResponse:
        """Deliver one two-phase commit message to several actors concurrently, and return each one's result.

        Fails with INVALID_ARGUMENT if it is malformed or has more than 1,000 targets.
        """
        if len(request.targets) > MOST_TARGETS:
            text = f"{len(request.targets)} exceed the limit of {MOST_TARGETS} per request"
            raise GRPCError(Status.INVALID_ARGUMENT, f"BroadcastMessageRequest.targets: {text}")
        sender, message = await self.gate.read(request, self._branch_recovery.hosted, self.coordinator)
        return await self._deliver_broadcast(request, sender, message)

    async def _broadcast_in_process(self, request: BroadcastMessageRequest) -> BroadcastMessageResponse:
        """Deliver a broadcast of this node's own sender, which needs no authorization."""
        message = required("BroadcastMessageRequest.message", TransactionMessageConverter.from_proto, request.message)
        return await self._deliver_broadcast(request, self.node_id, message)

    async def _deliver_broadcast(
        self, request: BroadcastMessageRequest, sender: NodeId, message: TransactionMessage
    ) -> BroadcastMessageResponse:
        names = [(each.actor_type, each.actor_key) for each in request.targets]
        results = await self._deliver_all(names, message, sender, request)
        rows = zip(names, results, strict=True)
        failed = [f"{'/'.join(name)}: {result.error_message}" for name, result in rows if not result.success]
        return BroadcastMessageResponse(
            successful_sends=len(results) - len(failed), failed_sends=len(failed), errors=failed, results=results
        )

    async def transaction_health_check(self, request: HealthCheckRequest) -> HealthCheckResponse:
        """Report whether this node accepts transaction messages, with its version and uptime."""
        self.gate.authorize()
        return HealthCheckResponse(
            status=HealthCheckResponseStatus.SERVING if self._serving else HealthCheckResponseStatus.NOT_SERVING,
            version=self._version,
            uptime_ms=int((self._clock() - self._started) * 1_000),
        )

    @property
    def _serving(self) -> bool:
        return self.participants.serving and (self.coordinator is None or self.coordinator.serving)

    async def get_transaction_status(self, request: TransactionStatusRequest) -> TransactionStatusResponse:
        """Report the state of a transaction, from the local coordinator or else from a local participant."""
        self.gate.authorize()
        field = "TransactionStatusRequest.transaction_id"
        identity = checked(lambda: required(field, TransactionIdConverter.from_proto, request.transaction_id))
        return await status_of(identity, self, self._branch_recovery.databases)

    # --- delivery --------------------------------------------------------------------------------

    def _elsewhere(self, target: AddressableReference, message: TransactionMessage) -> bool:
        if isinstance(message, (Vote, Acknowledge)) or self._is_for_coordinator(target, message):
            return self.coordinator is None
        return self._branch_recovery.hosted.find(target) is None

    def _is_for_coordinator(self, target: AddressableReference, message: TransactionMessage) -> bool:
        """Return whether a message is for the local coordinator: addressed to it, or a query that no local
        actor takes.
        """
        if target.addressable_type == COORDINATOR_TYPE:
            return True
        ours = isinstance(message, QueryStatus) and message.transaction_id.coordinator == self.node_id
        return ours and self._branch_recovery.hosted.find(target) is None

    async def _deliver_all(
        self, names: list[Name], message: TransactionMessage, sender: NodeId, request: BroadcastMessageRequest
    ) -> list[TransactionMessageResponse]:
        """Deliver a message to the targets of a broadcast, and return each one's result."""
        if "" in dict(names):  # only an empty type makes a name invalid
            targets_of(names)
        agreed = new_messages(TransactionMessageResponse, success=repeat(True, len(names)), agreed=repeat(True))
        results = dict(zip(names, agreed, strict=True))  # deliver once to a target that is listed twice
        queue = deque(results)
        if self._interrupted and len(queue) > _CONCURRENT_TARGETS:
            # Hung participants go last. Otherwise they would fill all places in every retry, and starve the others.
            queue = deque(sorted(queue, key=lambda name: self._interrupted.get(hash(name), -inf)))
        deliver = partial(self._deliver, queue, message, _operations_by_target(message), results, sender, request)
        if len(queue) > 1 and isinstance(message, Prepare) and self._branch_recovery.databases is not None:
            # All start in one iteration of the event loop, so none runs in this task. A request that joined its actors'
            # queues between them could deadlock with this one. trio may reverse the tasks, but does not mix them.
            workers = [(deliver,)] * min(len(queue), _CONCURRENT_TARGETS)
            await gather(call, [(anyio.lowlevel.checkpoint,), *workers])
        else:
            await drain(deliver, queue, _CONCURRENT_TARGETS)
        if len(results) == len(names):
            return list(results.values())
        return [results[name] for name in names]

    async def _deliver(
        self,
        queue: deque[Name],
        message: TransactionMessage,
        operations: dict[Name, list[TransactionOperation]],
        results: dict[Name, TransactionMessageResponse],
        sender: NodeId,
        request: TransactionMessageRequest | BroadcastMessageRequest,
    ) -> None:
        """Deliver a request's message to each target in ``queue``. Their errors are reported, not raised.

        Of a Prepare, each target gets only its own ``operations``.

        Hot path: each of the ``results`` starts as ``agreed``, so the usual target needs no reply and no reference.
        """
        registered = registered_by_name(self.participants)
        is_brief = request.inline_reply and request.accepts_agreed and isinstance(message, _ORDERS)
        if type(message) is StatusResponse:
            message = _decision_in(message) or message
        decision = message if isinstance(message, _DECISIONS) else None
        origin = Origin(is_orbit_rs=not request.inline_reply)
        recovery, clock = self._branch_recovery, self._clock
        while queue:
            name = queue.popleft()
            began = clock()
            reply: TransactionMessage | None = None
            try:
                if decision is not None:
                    participant = registered.get(name) or self._participant(reference_of(*name))
                    try:
                        await recovery.decide(participant, name, decision, origin.is_orbit_rs)
                        reply = None if is_brief else Acknowledge(message.transaction_id, reference_of(*name))
                    # Other exceptions get no acknowledgement, so the coordinator resends the decision.
                    except TransactionRefused as error:
                        reply = Acknowledge(message.transaction_id, reference_of(*name), False, str(error))
                elif isinstance(message, Prepare):
                    participant = registered.get(name) or self._participant(reference_of(*name))
                    own = tuple(operations.get(name, ()))
                    vote = await recovery.prepare(participant, name, message, own, origin)
                    if not (is_brief and isinstance(vote, TransactionVote) and vote == PLAIN_YES):
                        reply = Vote(message.transaction_id, reference_of(*name), _checked_type(vote, TransactionVote))
                else:
                    assert not isinstance(message, _DECISIONS)
                    reply = await self._dispatch(reference_of(*name), message, sender)
                if reply is not None and origin.is_orbit_rs:
                    await self._answer(reply, coordinated=self._is_for_coordinator(reference_of(*name), message))
                if reply is not None or not is_brief:
                    results[name] = result_of(reply, is_inline=request.inline_reply)
            except BaseException as raised:  # noqa: BLE001 - a participant may raise anything
                self._interrupted[hash(name)] = began  # it stays only if the exception propagates
                results[name] = self._failure_result(raised, name, message, origin)
                if origin.is_orbit_rs:
                    await self._answer_failure(name, message, results[name].error_message)
            milliseconds = (clock() - began) * 1_000
            if milliseconds >= 1.0:  # the usual result keeps its 0
                results[name].processing_time_ms = int(milliseconds)
            if self._interrupted:
                self._interrupted.pop(hash(name), None)

    def _failure_result(
        self, raised: BaseException, name: Name, message: TransactionMessage, origin: Origin
    ) -> TransactionMessageResponse:
        """Return the result for a target's exception. The details stay in the log. A fatal exception propagates."""
        # Only a coordinator reports refusals. A program that coordinates manually would see the result's reply.
        if isinstance(raised, OwnRefusal) and not origin.is_orbit_rs and not is_manual(message.transaction_id):
            return refusal_result(message.transaction_id, raised)
        is_retryable = isinstance(message, _DECISIONS) and self._branch_recovery.is_retryable(name, message, raised)
        if isinstance(message, QueryStatus):
            is_retryable = isinstance(raised, DatabaseDown)
        if isinstance(raised, (TransactionRefused, InvocationFailed)):  # only these messages are safe to send
            return error_result(raised, retryable=is_retryable)
        target = reference_of(*name)
        try:
            reraise_for_caller(raised)
            if self._serving:  # otherwise the cause was already logged once
                kind, level = type(message).__name__, logging.ERROR
                if isinstance(message, _DECISIONS):  # it is resent until it succeeds
                    cause = target.addressable_type, kind, type(raised).__name__
                    level = self._failed_decisions.level(cause, anyio.current_time(), level)
                _log.log(level, "participant %s failed to process %s", target, kind, exc_info=raised)
        finally:
            del raised  # avoids a reference cycle with this frame
        return exception_result(target, retryable=is_retryable)

    async def _dispatch(
        self,
        target: AddressableReference,
        message: Vote | Acknowledge | QueryStatus | StatusResponse | Read | ActorState,
        sender: NodeId,
    ) -> TransactionMessage | None:
        """Pass a message to its participant or the coordinator, and return the reply."""
        identity = message.transaction_id
        match message:
            case Vote() | Acknowledge():
                await self._coordinator().receive(message, sender)
                return None
            case QueryStatus() if self._is_for_coordinator(target, message):
                reported = await state_for_participant(self._coordinator(), self._sender, identity)
                return StatusResponse(identity, reported)
            case QueryStatus():
                state = await self._participant(target).get_transaction_state(identity)
                if state is None:
                    raise TransactionRefused(f"{target} does not know the transaction {identity}")
                return StatusResponse(identity, _checked_type(state, TransactionState))
            case Read():
                participant = self._participant(target)
                if not isinstance(participant, ReadableParticipant):
                    raise TransactionRefused(
                        f"{target} cannot be read in a transaction: it is not a ReadableParticipant"
                    )
                text = _checked_type(await participant.read(), str)
                return ActorState(identity, str(text), isinstance(text, InitialText))
            case ActorState():
                raise TransactionRefused(
                    f"{target} rejected a transaction message: it is the response to a transactional read, not a "
                    "request"
                )
            case StatusResponse():  # it has no decision, and changes nothing
                self._participant(target)
                return None

    async def _answer(self, reply: TransactionMessage, *, coordinated: bool) -> None:
        """Send a reply as a separate message. ``coordinated`` is whether it comes from the local coordinator."""
        if self._sender is None:
            raise TransactionRefused(
                f"{self.node_id} cannot send a two-phase commit reply: its TransactionService has no message sender"
            )
        node = reply.transaction_id.coordinator
        if not isinstance(reply, StatusResponse) or not coordinated:
            # Votes, acknowledgements and participants' status responses go to the coordinator.
            await self._send_to_coordinator(self._sender, node, reply)
            return
        # A query does not identify its actor, so respond to all participants, which is harmless.
        report = None if self.coordinator is None else self.coordinator.report(reply.transaction_id)
        if report is None:
            raise TransactionRefused(
                f"cannot send the status of transaction {reply.transaction_id} ({reply.state}): its participants "
                "are unknown"
            )
        await self._sender.broadcast_message(report.participants.values(), reply)

    async def _answer_failure(self, name: Name, message: TransactionMessage, reason: str) -> None:
        """Send the reply that Orbit-RS waits for. It only logs the failures in a response."""
        identity, target = message.transaction_id, reference_of(*name)
        if self._sender is None or self._branch_recovery.hosted.find(target) is None:
            return  # another node may host the actor, and reply for it
        if isinstance(message, Prepare):
            await self._answer(Vote(identity, target, TransactionVote.no(reason)), coordinated=False)
        elif (
            isinstance(message, Abort) and is_manual(identity) and not self._branch_recovery.will_retry(name, identity)
        ):
            # It probably had nothing to undo. A failed Commit gets no such reply, which would mean "never".
            await self._answer(Acknowledge(identity, target, False, reason), coordinated=False)

    async def _send_to_coordinator(
        self, sender: TransactionMessageSender, node: NodeId, reply: TransactionMessage
    ) -> None:
        """Send a reply to the coordinator. The request has been executed, so a failure here is only logged."""
        try:
            with anyio.fail_after(_TIMEOUT):
                await sender.send_message(coordinator_of(node), reply, node=node)
        except (OrbitError, TimeoutError) as error:
            # The coordinator resends, or the participant queries.
            level = self._unreached.level(node, anyio.current_time())
            _log.log(level, "failed to send %s to %s: %r", type(reply).__name__, node, error)
        except BaseException as error:  # noqa: BLE001 - a user's sender may raise anything
            reraise_for_caller(error)
            _log.error("transaction sender %r failed", sender, exc_info=True)

    def _participant(self, target: AddressableReference) -> TransactionParticipant:
        participant = self._branch_recovery.hosted.find(target)
        if participant is None:
            raise NoParticipant.of(target, self.node_id)
        return participant

    def _coordinator(self) -> CoordinatorPort:
        if self.coordinator is None:
            raise TransactionRefused(f"{self.node_id} has no transaction coordinator")
        return self.coordinator

    def __repr__(self) -> str:
        return f"<TransactionService of {self.node_id}, {self.participants!r}>"


def wiring_of(service: TransactionService) -> ServiceWiring:
    """Return what connects a service to the other parts of its node."""
    return service._wiring  # noqa: SLF001 - of this module


def _operations_by_target(message: TransactionMessage) -> dict[Name, list[TransactionOperation]]:
    """Return each actor's operations in a Prepare, in order. Other messages have none.

    Hot path: :meth:`Prepare.for_each` selects the same, but builds a Prepare for each target.
    """
    operations: dict[Name, list[TransactionOperation]] = {}
    if isinstance(message, Prepare):
        for operation in message.operations:
            operations.setdefault(name_of(operation.target_actor), []).append(operation)
    return operations


def _decision_in(response: StatusResponse) -> Commit | Abort | None:
    """Return the decision that a coordinator's response to a participant's query reports, if any."""
    if response.state.kind.commits:
        return Commit(response.transaction_id)
    if response.state.kind.aborts:
        return Abort(response.transaction_id, response.state.details or "aborted")
    return None


def _checked_type(given: Any, kind: type[T]) -> T:
    """Return a participant's result. Raises :class:`TypeError` if it has the wrong type."""
    if not isinstance(given, kind):
        raise TypeError(f"the transaction participant must return {kind.__name__}, not {type(given).__name__}")
    return given
