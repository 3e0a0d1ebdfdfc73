"""What one node knows of a transaction's outcome, as ``GetTransactionStatus`` reports it.

Transactions whose coordinator is lost are resolved on these reports; see :mod:`..resolving`. So a node never hides a
commit, and says so if it cannot rule one out.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._transports.transactions.behaviour import ParticipantRegistry, registered_by_name
from orbit_net._transports.transactions.convert import TransactionStateConverter
from orbit_net._transports.transactions.core.messages import StateKind, TransactionState
from orbit_net._transports.transactions.participating.participants import DurableParticipants, host_of
from orbit_net._transports.transactions.transaction_id import is_shared
from orbit_net.errors import InvocationFailed, OrbitError
from orbit_net.proto.orbit.transactions import TransactionStatusResponse

if TYPE_CHECKING:
    from orbit_net._transports.transactions.behaviour import Participants
    from orbit_net._transports.transactions.serving.authorization import CoordinatorPort
    from orbit_net._transports.transactions.serving.databases import Databases
    from orbit_net._transports.transactions.serving.service import TransactionService
    from orbit_net._transports.transactions.transaction_id import TransactionId

_PAST: Final = TransactionState(StateKind.UNKNOWN, "the transaction is older than this node's history")


async def status_of(
    identity: TransactionId, service: TransactionService, databases: Databases | None
) -> TransactionStatusResponse:
    """Return the report of the node's coordinator, or else of its participants. Raises :class:`GRPCError`."""
    # The coordinator is authoritative; a participant knows only what has reached it, but outlives a lost decision log.
    if identity.coordinator == service.node_id and service.coordinator is not None:
        response = await _coordinated(service.coordinator, identity)
        if response.found:
            return response
    participants = service.participants
    state = await _participants_state(identity, participants, databases)
    is_decided = state is not None and (state.kind.commits or state.kind.aborts)
    if not is_decided and _is_past(identity, participants):
        return _response(identity, _PAST, knows_commits=False)
    return _response(identity, state, knows_commits=_report_commits(participants))


def _is_past(identity: TransactionId, participants: Participants) -> bool:
    return isinstance(participants, DurableParticipants) and host_of(participants).core.history.is_past(identity)


def _report_commits(participants: Participants) -> bool:
    """Return whether all participants report their commits. Those that a program has written need not."""
    if type(participants) is ParticipantRegistry:
        return not registered_by_name(participants)
    return isinstance(participants, DurableParticipants)


async def _participants_state(
    identity: TransactionId, participants: Participants, databases: Databases | None
) -> TransactionState | None:
    try:
        stored = None if databases is None else await databases.state(identity)
    except InvocationFailed as error:  # an outage must not read as an unknown ID
        raise GRPCError(Status.UNAVAILABLE, str(error)) from None
    if stored is not None and stored.kind.commits:
        return stored
    for participant in participants.knowing(identity):
        state = await participant.get_transaction_state(identity)
        if state is not None:
            return state
    return stored


async def _coordinated(coordinator: CoordinatorPort, identity: TransactionId) -> TransactionStatusResponse:
    try:
        state = await coordinator.get_transaction_state(identity)
    except OrbitError as error:
        raise GRPCError(Status.UNAVAILABLE, "the transaction coordinator is unavailable") from error
    report = coordinator.report(identity)
    if report is None and is_shared(identity) and state.kind is not StateKind.UNKNOWN:  # of another replica
        return _response(identity, state, knows_commits=True)
    if report is None:
        return TransactionStatusResponse()
    response = _response(identity, state, knows_commits=True)
    response.participants = list(map(str, report.participants))
    response.updated_at = report.updated_at
    return response


def _response(
    identity: TransactionId, state: TransactionState | None, *, knows_commits: bool
) -> TransactionStatusResponse:
    if state is None:
        return TransactionStatusResponse(knows_commits=knows_commits)
    return TransactionStatusResponse(
        found=True,
        state=TransactionStateConverter.to_proto(state),
        created_at=identity.created_at,
        knows_commits=knows_commits,
    )
