"""The answering end of an exchange: many transactions' messages come in a frame, and their answers leave in one."""

from __future__ import annotations

import logging
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import anyio
import anyio.lowlevel
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.lru import BoundedDict
from orbit_net._cluster.transactions.authorization import target_of
from orbit_net._cluster.transactions.batch_client import next_frame
from orbit_net._cluster.transactions.convert import TransactionMessageConverter
from orbit_net._cluster.transactions.core.messages import Abort, Acknowledge, Commit, Prepare, Vote, VoteKind
from orbit_net._cluster.transactions.participants import DurableParticipants
from orbit_net._cluster.transactions.transport import MOST_TARGETS
from orbit_net._rpc.deadline import inherited_deadline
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

    from anyio.abc import TaskGroup

    from orbit_net._cluster.transactions.authorization import Caller, TransactionGate
    from orbit_net._cluster.transactions.behaviour import Participants
    from orbit_net._cluster.transactions.core.messages import TransactionMessage, TransactionOperation
    from orbit_net._cluster.transactions.port import CoordinatorPort
    from orbit_net.model import AddressableReference
    from orbit_net.proto.orbit.transactions import (
        BroadcastMessageResponse,
        ExchangeRequestProto,
        ExchangeRequestsProto,
    )
    from orbit_net.server import ServerStream

    Order: TypeAlias = Prepare | Commit | Abort


_LARGEST: Final = 1_048_576
"""Bytes of a frame; senders keep to a part of that, and send what is larger by calls."""
_MOST_IN_FRAME: Final = 1_024
"""Requests of one frame."""
_MOST: Final = 2_048
"""Requests of one stream whose answers are not sent; then no more are read. Senders have half as many."""
_CALLS: Final = 64
"""Requests of one stream that need a task; what is beyond is asked for by calls, which have limits of their own."""
_LONGEST: Final = 3_600.0
"""Seconds that a sender can wait."""
_PREPARED: Final = 4_096
"""Requests of a stream whose commit may come by their number; that of an older one is asked for in full."""
_BURST: Final = 64
"""Requests that are taken before others get a turn."""
_LONG: Final = 4_096
"""Characters of one answer, which may have the state of an actor; a longer one is given to a call."""
_FRAME: Final = 65_536
"""Characters of the answers in a frame."""

_log = logging.getLogger("orbit_net.transactions")


class Calls(Protocol):
    """The service whose calls do the same one by one, and what it goes by."""

    gate: TransactionGate
    participants: Participants
    coordinator: CoordinatorPort | None

    async def broadcast_transaction_message(self, request: BroadcastMessageRequest) -> BroadcastMessageResponse:
        """Deliver one message to several targets."""


class ExchangeService(TransactionExchangeBase):
    """Answers each request as the calls of ``calls`` do.

    What participants can be told without waiting for anybody is done here, without a task for it: nearly everything.
    For the rest that call is made.
    """

    def __init__(self, calls: Calls) -> None:
        self._calls = calls

    async def exchange(self, stream: ServerStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        """Take in one node's requests until it ends the stream, or the server drains; then answer what is left."""
        stream.limit_messages(_LARGEST)
        failure: BaseException | None = None
        async with anyio.create_task_group() as tasks:
            session = _Session(self._calls, tasks)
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
    """Some actors that are asked the same, and what they have said so far."""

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

    def ask(self, participants: DurableParticipants, orders: Mapping[AddressableReference, Order], now: float) -> None:
        """Give each actor its order."""
        self.actors = tuple(orders)
        self._missing = len(orders)
        self.answers = [None] * len(orders)
        for place, (actor, order) in enumerate(orders.items()):
            participants.obey(actor, order, partial(self._take, place), now)

    def commit(self, participants: DurableParticipants, now: float) -> None:
        """Have those commit who have said yes."""
        self.prepares = False
        self.ask(participants, dict.fromkeys(self.actors, Commit(self.identity)), now)

    def _take(self, place: int, answer: TransactionMessage | None) -> None:
        self.answers[place] = answer
        self.plain = self.plain and _is_plain(answer)
        self._missing -= 1
        if not self._missing:
            self._session.answered(self)


class _Session:
    """One stream: what is under way of it, and what is to be said."""

    def __init__(self, calls: Calls, tasks: TaskGroup) -> None:
        self._calls = calls
        self._tasks = tasks
        self._sender = ""
        self._under_way = 0
        self._calling = 0
        self._prepared: BoundedDict[int, _Request] = BoundedDict(_PREPARED)
        self._done: list[int] = []
        self._answers: deque[tuple[int, ExchangeAnswerProto]] = deque()
        self._more = Signal()
        self._fewer = Signal()
        self._greeted = False
        self._now = 0.0  # when the present frame was taken

    async def take(self, frame: ExchangeRequestsProto) -> None:
        """Begin what one frame asks for. Raises :class:`GRPCError` for what ends the stream."""
        self._sender = self._sender or frame.sender_node_id
        if frame.sender_node_id != self._sender:
            text = f"{self._sender} speaks for {frame.sender_node_id} as well"
            raise GRPCError(Status.INVALID_ARGUMENT, f"ExchangeRequestsProto.sender_node_id: {text}")
        caller = await self._calls.gate.meet(self._sender)
        count = len(frame.requests) + len(frame.commits)
        if count > _MOST_IN_FRAME:
            text = f"ExchangeRequestsProto: there are {count} requests; one frame may have {_MOST_IN_FRAME}"
            raise GRPCError(Status.INVALID_ARGUMENT, text)
        self._now = anyio.current_time()
        if not count:
            self._greeted = True
            self._more.set()
        for number in frame.commits:
            self._under_way += 1
            self._commit(number)
        for place, request in enumerate(frame.requests, 1):
            self._under_way += 1
            if not self._obey(caller, request):
                self._begin_call(request)
            if not place % _BURST:
                await anyio.lowlevel.checkpoint()
                self._now = anyio.current_time()
        while self._under_way >= _MOST:
            await self._fewer.wait()

    async def finish(self) -> None:
        """Wait until everything is answered."""
        while self._under_way:
            await self._fewer.wait()

    # --- requests --------------------------------------------------------------------------------

    def _commit(self, number: int) -> None:
        request, participants = self._prepared.pop(number, None), self._calls.participants
        if request is None or not participants.serving:
            self._answer(ExchangeAnswerProto(number=number))
        else:
            assert isinstance(participants, DurableParticipants)
            request.commit(participants, self._now)

    def _obey(self, caller: Caller, request: ExchangeRequestProto) -> bool:
        """Have actors carry out an order; return whether that needs no other node, and they are here."""
        calls = self._calls
        participants = calls.participants
        if not isinstance(participants, DurableParticipants) or not participants.serving:
            return False
        admission = participants._admission  # noqa: SLF001 - same package
        if admission is not None and not admission.verified:
            return False  # a call can wait for the verification
        try:
            message = calls.gate.read_at_once(caller, request.message, participants, calls.coordinator)
            orders = None if message is None else _orders(message, request.targets)
        except GRPCError as error:
            self._refuse(request.number, error.status, error.message)
            return True
        if message is None or not orders or any(participants.find(actor) is None for actor in orders):
            return False
        _Request(self, request.number, message).ask(participants, orders, self._now)
        return True

    def _begin_call(self, request: ExchangeRequestProto) -> None:
        if self._calling >= _CALLS:
            self._answer(ExchangeAnswerProto(number=request.number))  # its sender makes the call
            return
        self._calling += 1
        self._tasks.start_soon(self._call, request)

    async def _call(self, request: ExchangeRequestProto) -> None:
        """Do what the call does, within the time that the sender waits."""
        timeout = min(request.timeout_ms / 1_000, _LONGEST)
        inherited_deadline.set(anyio.current_time() + timeout)
        broadcast = BroadcastMessageRequest(
            sender_node_id=self._sender, targets=_targets(request), message=request.message, inline_reply=True
        )
        try:
            with anyio.fail_after(timeout):
                response = await self._calls.broadcast_transaction_message(broadcast)
        except GRPCError as error:
            self._refuse(request.number, error.status, error.message)
        except TimeoutError:
            self._refuse(request.number, Status.DEADLINE_EXCEEDED, "Deadline exceeded")
        except BaseException as error:  # noqa: BLE001 - as with a call, the peer is not told what it was
            reraise_fatal(error)
            _log.error("a request of an exchange failed", exc_info=True)
            self._refuse(request.number, Status.UNKNOWN, "Internal error")
        else:
            self._tell(request.number, response.results)
        finally:
            self._calling -= 1

    # --- answers ---------------------------------------------------------------------------------

    def answered(self, request: _Request) -> None:
        """Tell what the actors of a request have said."""
        if request.plain:
            request.answers = []
            if request.prepares:
                self._prepared[request.number] = request
            self._done.append(request.number)
            self._more.set()
            return
        results = [_result(actor, answer) for actor, answer in zip(request.actors, request.answers, strict=True)]
        self._tell(request.number, results)

    def _tell(self, number: int, results: list[TransactionMessageResponse]) -> None:
        size = sum(map(_size, results))
        self._answer(ExchangeAnswerProto(number=number, results=results if size <= _LONG else []), size)

    def _refuse(self, number: int, status: Status, reason: str | None) -> None:
        self._answer(ExchangeAnswerProto(number=number, status=status.value, reason=reason or ""))

    def _answer(self, answer: ExchangeAnswerProto, size: int = 0) -> None:
        self._answers.append((size, answer))
        self._more.set()

    async def send_all(self, stream: ServerStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        """Send what is to be said, as much of it at a time as a frame may have."""
        while True:
            while not (self._done or self._answers or self._greeted):
                await self._more.wait()
            done, self._done, self._greeted = self._done, [], False
            answers = next_frame(self._answers, _FRAME)
            await stream.send_message(ExchangeAnswersProto(done=done, answers=answers))
            self._under_way -= len(done) + len(answers)  # not before: a client may send, and read nothing
            self._fewer.set()


def _is_plain(answer: TransactionMessage | None) -> bool:
    """Whether an answer says nothing but that it went as it should."""
    if isinstance(answer, Vote):
        return answer.vote.kind is VoteKind.YES and answer.vote.state is None
    return isinstance(answer, Acknowledge) and answer.success


def _orders(message: TransactionMessage, targets: Sequence[Target]) -> Mapping[AddressableReference, Order] | None:
    """Return what each actor is to do, or None for a message that is no order, or for too many."""
    if isinstance(message, (Commit, Abort)):
        return dict.fromkeys(map(target_of, targets), message) if len(targets) <= MOST_TARGETS else None
    if not isinstance(message, Prepare) or targets:
        return None
    own: dict[AddressableReference, list[TransactionOperation]] = {}
    for operation in message.operations:
        own.setdefault(operation.target_actor, []).append(operation)
    if len(own) == 1:
        return dict.fromkeys(own, message)
    if len(own) > MOST_TARGETS:
        return None
    return {actor: Prepare(message.transaction_id, tuple(some), message.timeout) for actor, some in own.items()}


def _targets(request: ExchangeRequestProto) -> list[Target]:
    message = request.message
    if request.targets or message is None or message.prepare is None:
        return request.targets
    names = dict.fromkeys((each.target_actor_type, each.target_actor_key) for each in message.prepare.operations)
    return [Target(actor_type=actor_type, actor_key=key) for actor_type, key in names]


def _result(actor: AddressableReference, answer: TransactionMessage | None) -> TransactionMessageResponse:
    """Return what a sender is told of one actor; without an answer, that it has failed."""
    if answer is None:
        return TransactionMessageResponse(error_message=f"{actor} failed")
    error = answer.error or "refused" if isinstance(answer, Acknowledge) and not answer.success else ""
    reply = TransactionMessageConverter.to_proto(answer)
    return TransactionMessageResponse(success=not error, error_message=error, reply=reply)


def _size(result: TransactionMessageResponse) -> int:
    """Return how many characters there are in what may be long."""
    vote = None if result.reply is None or result.reply.vote is None else result.reply.vote.vote
    state = "" if vote is None else vote.state or ""
    return len(result.error_message) + len(state)
