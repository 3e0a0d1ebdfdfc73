"""The server of the gRPC stream that batches the two-phase commit messages of many transactions."""

from __future__ import annotations

import logging
from collections import deque
from functools import partial
from itertools import repeat
from typing import TYPE_CHECKING, Final, TypeAlias

import anyio
import anyio.lowlevel
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import LoneSignal
from orbit_net._base.aio.tasks import TaskOwner
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.lru import BoundedDict
from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.burst import Burst
from orbit_net._rpc.deadline import inherited_deadline
from orbit_net._rpc.server.own_server import require_own_server
from orbit_net._transports.transactions.core.messages import Abort, Acknowledge, Commit, Prepare, Read, Vote, VoteKind
from orbit_net._transports.transactions.core.texts import encodable
from orbit_net._transports.transactions.participating.participants import DurableParticipants, host_of
from orbit_net._transports.transactions.sending.batch_client import next_frame
from orbit_net._transports.transactions.sending.response import exception_result, result_of
from orbit_net._transports.transactions.serving.authorization import targets_of
from orbit_net._transports.transactions.transport import MOST_TARGETS
from orbit_net.errors import OrbitError
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageRequest,
    ExchangeAnswerProto,
    ExchangeAnswersProto,
    Target,
    TransactionMessageResponse,
)
from orbit_net.proto.orbit.transactions.services import TransactionExchangeBase

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.participating.host import ParticipantHost
    from orbit_net._transports.transactions.serving.authorization import Caller
    from orbit_net._transports.transactions.serving.service import TransactionService
    from orbit_net.model import AddressableReference
    from orbit_net.proto.orbit.transactions import (
        ExchangeRequestProto,
        ExchangeRequestsProto,
    )
    from orbit_net.server import ServerStream

    Order: TypeAlias = Prepare | Commit | Abort


_MAX_FRAME_BYTES: Final = 1_048_576
"""Maximum frame size in bytes. Clients stay well below it and send larger messages by unary calls."""
_MAX_PER_FRAME: Final = 1_024
"""Maximum requests per frame."""
_MAX_PENDING: Final = 2_048
"""Maximum unanswered requests per stream before reading pauses. Clients allow half as many."""
_CALLS: Final = 64
"""Maximum requests per stream that need their own task. The client resends further ones as unary calls."""
_MAX_TIMEOUT: Final = 3_600.0
"""Maximum request timeout in seconds."""
_PREPARED: Final = 4_096
"""Prepared requests per stream that can be committed by number. Older ones need a full Commit message."""
_MAX_RESPONSE: Final = 4_096
"""Maximum characters in one response, which can contain an actor's state. A longer one needs a unary call."""
_FRAME: Final = 65_536
"""Maximum characters of responses per frame."""

_log = logging.getLogger("orbit_net.transactions")


class ExchangeService(TransactionExchangeBase):
    """Serves exchange streams with the same results as the unary methods of ``calls``.

    Most requests are passed to the participants directly, without a task. The rest go through the unary method.
    """

    def __init__(self, calls: TransactionService) -> None:
        self._calls = calls

    async def exchange(self, stream: ServerStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        """Process one node's requests until it ends the stream or the server drains, then send the last responses."""
        require_own_server(stream)
        stream.limit_messages(_MAX_FRAME_BYTES)
        stream.batch_writes = True
        failure: BaseException | None = None
        # Hot path: a request's task costs half as much with the owner as in the group.
        async with TaskOwner("a stream") as requests, anyio.create_task_group() as tasks:
            session = _Session(self._calls, requests)
            tasks.start_soon(session.send_all, stream)
            try:
                with anyio.CancelScope() as reading:
                    stream.on_drain(reading.cancel)
                    async for frame in stream:
                        await session.take(frame)
                await session.finish()
            except (GRPCError, OrbitError) as error:
                failure = error
            tasks.cancel_scope.cancel()
        if failure is not None:
            raise failure


class _Request:
    """One request to several actors, and the responses collected so far."""

    __slots__ = ("_missing", "_session", "actors", "answers", "identity", "number", "plain", "prepares")

    def __init__(self, session: _Session, number: int, message: TransactionMessage) -> None:
        self._session = session
        self._missing = 0
        self.number = number
        self.identity = message.transaction_id
        self.actors: Sequence[AddressableReference] = ()
        self.answers: list[TransactionMessage | None] = []
        self.plain = True
        self.prepares = isinstance(message, Prepare)

    def ask(self, host: ParticipantHost, orders: Mapping[AddressableReference, Order], now: float) -> None:
        """Pass each actor its message."""
        self.actors = tuple(orders)
        self._missing = len(orders)
        self.answers = [None] * len(orders)
        for place, (actor, order) in enumerate(orders.items()):
            host.submit(actor, order, partial(self._take, place), now)

    def _take(self, place: int, answer: TransactionMessage | None) -> None:
        self.answers[place] = answer
        self.plain = self.plain and _is_plain(answer)
        self._missing -= 1
        if not self._missing:
            self._session.answered(self)


class _Session:
    """The state of one exchange stream: requests in progress and responses to send."""

    def __init__(self, calls: TransactionService, tasks: TaskOwner) -> None:
        self._calls = calls
        self._tasks = tasks
        self._sender = ""
        self._pending = 0
        self._calling = 0
        self._prepared: BoundedDict[int, _Request] = BoundedDict(_PREPARED)
        self._done: list[int] = []
        self._answers: deque[tuple[int, ExchangeAnswerProto]] = deque()
        self._more = LoneSignal()
        self._fewer = LoneSignal()
        self._handshake_due = False
        self._now = 0.0  # when the current frame was received

    async def take(self, frame: ExchangeRequestsProto) -> None:
        """Start the requests of one frame. Raises :class:`GRPCError` for a protocol or authorization failure."""
        self._sender = self._sender or frame.sender_node_id
        if frame.sender_node_id != self._sender:
            text = f"changed from {self._sender} to {frame.sender_node_id} within a stream"
            raise GRPCError(Status.INVALID_ARGUMENT, f"ExchangeRequestsProto.sender_node_id: {text}")
        caller = await self._calls.gate.meet(self._sender)
        count = len(frame.requests) + len(frame.commits)
        if count > _MAX_PER_FRAME:
            text = f"ExchangeRequestsProto: {count} requests exceed the limit of {_MAX_PER_FRAME} per frame"
            raise GRPCError(Status.INVALID_ARGUMENT, text)
        self._now = anyio.current_time()
        if not count:
            self._handshake_due = True
            self._more.set()
        for number in frame.commits:
            self._pending += 1
            self._commit(number)
        burst = Burst()
        for request in frame.requests:
            self._pending += 1
            if not self._handle_inline(caller, request):
                self._begin_call(request)
            if burst.is_over(stopwatch.now()):
                await anyio.lowlevel.checkpoint()
                self._now = anyio.current_time()
        while self._pending >= _MAX_PENDING:
            await self._fewer.wait()

    async def finish(self) -> None:
        """Wait until all responses have been sent."""
        while self._pending:
            await self._fewer.wait()

    # --- requests --------------------------------------------------------------------------------

    def _commit(self, number: int) -> None:
        request, participants = self._prepared.pop(number, None), self._calls.participants
        if request is None or not participants.serving:
            self._answer(ExchangeAnswerProto(number=number))
        else:
            assert isinstance(participants, DurableParticipants)
            commit = Commit(request.identity)
            _Request(self, number, commit).ask(host_of(participants), dict.fromkeys(request.actors, commit), self._now)

    def _handle_inline(self, caller: Caller, request: ExchangeRequestProto) -> bool:
        """Handle a request without a task. Returns False if it needs a remote check or its actors are not local."""
        calls = self._calls
        participants = calls.participants
        if not isinstance(participants, DurableParticipants) or not participants.serving:
            return False
        host = host_of(participants)
        if not host.types:
            return False  # all actors are in databases, and the call would decode the message again
        if host.admission is not None and not host.admission.verified:
            return False  # a call can wait for the verification
        try:
            message = calls.gate.read_at_once(caller, request.message, participants, calls.coordinator)
            if request.snapshot_limit:
                return isinstance(message, Read) and self._snapshot(host, message, request)
            orders = None if message is None else _orders(message, request.targets)
        except GRPCError as error:
            self._refuse(request.number, error.status, error.message)
            return True
        if message is None or not orders or any(actor.addressable_type not in host.types for actor in orders):
            return False
        if isinstance(message, Prepare) and any(map(host.needs_queries, orders, repeat(message.transaction_id))):
            return False
        _Request(self, request.number, message).ask(host, orders, self._now)
        return True

    def _snapshot(self, host: ParticipantHost, read: Read, request: ExchangeRequestProto) -> bool:
        """Start a snapshot, unless it has too many targets. Raises :class:`GRPCError` for an invalid one."""
        if len(request.targets) > MOST_TARGETS:
            return False
        actors = targets_of([(each.actor_type, each.actor_key) for each in request.targets])
        host.snapshot(actors, read, partial(self._send_states, request.number, min(request.snapshot_limit, _FRAME)))
        return True

    def _begin_call(self, request: ExchangeRequestProto) -> None:
        if self._calling >= _CALLS or request.snapshot_limit:
            # an empty response makes the client use a unary call, or a transaction in place of a snapshot
            self._answer(ExchangeAnswerProto(number=request.number))
            return
        self._calling += 1
        self._tasks.start_soon(self._call, request)

    async def _call(self, request: ExchangeRequestProto) -> None:
        """Handle a request through the unary method, within the client's timeout."""
        timeout = min(request.timeout_ms / 1_000, _MAX_TIMEOUT)
        inherited_deadline.set(anyio.current_time() + timeout)
        broadcast = BroadcastMessageRequest(
            sender_node_id=self._sender,
            targets=_targets(request),
            message=request.message,
            inline_reply=True,
            accepts_agreed=True,
        )
        try:
            with anyio.fail_after(timeout):
                response = await self._calls.broadcast_transaction_message(broadcast)
        except GRPCError as error:
            self._refuse(request.number, error.status, error.message)
        except TimeoutError:
            self._refuse(request.number, Status.DEADLINE_EXCEEDED, "Deadline exceeded")
        except BaseException as error:  # noqa: BLE001 - as in a unary call, the details stay in the log
            reraise_fatal(error)
            _log.error("processing a batched transaction request failed", exc_info=True)
            self._refuse(request.number, Status.UNKNOWN, "Internal error")
        else:
            self._respond(request.number, response.results)
        finally:
            self._calling -= 1

    # --- responses -------------------------------------------------------------------------------

    def answered(self, request: _Request) -> None:
        """Queue the response of a request whose actors have all responded."""
        if request.plain:
            request.answers = []
            if request.prepares:
                self._prepared[request.number] = request
            self._done.append(request.number)
            self._more.set()
            return
        answers = zip(request.actors, request.answers, strict=True)
        results = [_result(actor, answer, is_decision=not request.prepares) for actor, answer in answers]
        self._respond(request.number, results)

    def _respond(self, number: int, results: list[TransactionMessageResponse]) -> None:
        size = sum(map(_size, results))
        self._answer(ExchangeAnswerProto(number=number, results=results if size <= _MAX_RESPONSE else []), size)

    def _send_states(self, number: int, limit: int, states: list[str] | None) -> None:
        size = sum(map(len, states or ()))
        if states is None or size > limit:
            self._answer(ExchangeAnswerProto(number=number))
        else:
            self._answer(ExchangeAnswerProto(number=number, states=list(map(encodable, states))), size)

    def _refuse(self, number: int, status: Status, reason: str | None) -> None:
        self._answer(ExchangeAnswerProto(number=number, status=status.value, reason=reason or ""))

    def _answer(self, answer: ExchangeAnswerProto, size: int = 0) -> None:
        self._answers.append((size, answer))
        self._more.set()

    async def send_all(self, stream: ServerStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        """Send the queued responses, as many per frame as fit."""
        # A program's hooks may expect each Prepare, as to reject it.
        allows_one_phase = isinstance(self._calls.participants, DurableParticipants) and not stream.has_message_hooks
        while True:
            while not (self._done or self._answers or self._handshake_due):
                await self._more.wait()
            serves_snapshots = self._handshake_due and allows_one_phase
            done, self._done, self._handshake_due = self._done, [], False
            answers = next_frame(self._answers, _FRAME)
            await stream.send_message(ExchangeAnswersProto(done, answers, serves_snapshots))
            self._pending -= len(done) + len(answers)  # only now: backpressure on a client that does not read
            self._fewer.set()


def _is_plain(answer: TransactionMessage | None) -> bool:
    """Return whether a response is a plain success, with no data to return."""
    if isinstance(answer, Vote):
        return answer.vote.kind is VoteKind.YES and answer.vote.state is None
    return isinstance(answer, Acknowledge) and answer.success


def _orders(message: TransactionMessage, targets: Sequence[Target]) -> Mapping[AddressableReference, Order] | None:
    """Split a Prepare, Commit or Abort by actor. Returns None for other messages and for too many targets."""
    if isinstance(message, (Commit, Abort)):
        if len(targets) > MOST_TARGETS:
            return None
        return dict.fromkeys(targets_of([(each.actor_type, each.actor_key) for each in targets]), message)
    if not isinstance(message, Prepare) or targets:
        return None
    actors = dict.fromkeys([operation.target_actor for operation in message.operations], message)
    if len(actors) == 1:
        return actors
    if len(actors) > MOST_TARGETS:
        return None
    return dict(zip(actors, message.for_each(list(actors)), strict=True))


def _targets(request: ExchangeRequestProto) -> list[Target]:
    message = request.message
    if request.targets or message is None or message.prepare is None:
        return request.targets
    names = dict.fromkeys((each.target_actor_type, each.target_actor_key) for each in message.prepare.operations)
    return [Target(actor_type=actor_type, actor_key=key) for actor_type, key in names]


def _result(
    actor: AddressableReference, answer: TransactionMessage | None, *, is_decision: bool
) -> TransactionMessageResponse:
    """Return the result for one actor. A missing response is a failure."""
    if answer is None:
        return exception_result(actor, retryable=is_decision)
    return result_of(answer)


def _size(result: TransactionMessageResponse) -> int:
    """Return the total length of a result's variable-size fields."""
    vote = None if result.reply is None or result.reply.vote is None else result.reply.vote.vote
    state = "" if vote is None else vote.state or ""
    return len(result.error_message) + len(state)
