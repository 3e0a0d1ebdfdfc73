"""The asking end of an exchange: one stream to a node, which carries the messages of many transactions in a frame."""

from __future__ import annotations

import logging
import math
from collections import deque
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.backend import home
from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.timer import Timer
from orbit_net._base.lru import BoundedDict
from orbit_net._cluster.transactions.convert import TargetConverter, TransactionMessageConverter
from orbit_net._cluster.transactions.core.messages import Abort, Acknowledge, Commit, Prepare, TransactionVote, Vote
from orbit_net._cluster.transactions.response import delivery_of
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net._cluster.transactions.transport import MOST_TARGETS, BroadcastResult, Delivery
from orbit_net._rpc.client.interceptors import contained
from orbit_net._rpc.deadline import detached
from orbit_net.errors import ConnectionLost, DecodeError, NetworkError, OrbitError, RpcError
from orbit_net.proto.orbit.transactions import ExchangeRequestProto, ExchangeRequestsProto
from orbit_net.proto.orbit.transactions.services import TransactionExchangeStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._cluster.directory.lookup import Lookup
    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net.client import ClientStream, ConnectionPool
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.transactions import ExchangeAnswerProto, ExchangeAnswersProto

Part = TypeVar("Part")
_log = logging.getLogger("orbit_net.transactions")


_LARGEST: Final = 65_536
"""Characters of the requests in a frame, and of one request: others would have to wait for a larger one."""
_MOST: Final = 1_024
"""Requests without an answer: what is beyond goes by calls. The other side stops to read at twice as many."""
_MOST_IN_FRAME: Final = 512
_BURST: Final = 64
"""Answers that are taken before others get a turn."""
_LOOK: Final = 1.0
"""Seconds between two looks whether the stream is still wanted."""
_IDLE: Final = 60.0
"""Seconds without requests after which a stream ends, so that its connection can be closed."""
_OLD: Final = 600.0
"""Seconds after which it ends for another, which may find the node elsewhere."""
_STEP: Final = 0.01
"""Seconds between two looks at all deadlines, at least."""


class Question(Protocol):
    """Who waits for an answer until ``until``. One of these is called once; it must not block."""

    until: float

    def take(self, answer: ExchangeAnswerProto | None) -> None:
        """Take the answer; None says that all went as it should."""

    def fail(self, error: OrbitError) -> None:
        """Take notice that there is no answer."""


class Exchange:
    """One stream from ``sender``. It takes requests while it :attr:`has_room`; it is over when :meth:`run` returns.

    It is given up when nothing was answered for ``silence`` seconds. ``message_size`` is the limit of both nodes, in
    bytes.
    """

    def __init__(self, sender: str, silence: float, message_size: int) -> None:
        self.largest = min(_LARGEST, message_size // 8)  # a character may have 4 bytes, and a frame two large requests
        """Characters of the largest request that it takes."""
        self._sender = sender
        self._silence = silence
        self._open = False
        self._pending: dict[int, Question] = {}
        self._requests: deque[tuple[int, ExchangeRequestProto]] = deque()
        self._commits: list[int] = []
        self._numbers = count(1)
        self._number = 0
        self._more = Signal()
        self._heard = 0.0
        self._due = math.inf
        self._alarm = Timer(lambda: self._due, self._expire)

    @property
    def has_room(self) -> bool:
        """Whether it takes another request."""
        return self._open and len(self._pending) < _MOST

    def ask(self, request: ExchangeRequestProto, size: int, question: Question) -> int:
        """Send a request of ``size`` characters, and return its number. Never waits."""
        number = self._number = request.number = next(self._numbers)
        self._requests.append((size, request))
        self._wait(number, question)
        return number

    def commit(self, number: int, question: Question) -> None:
        """Have those commit who have said yes to a request. Never waits."""
        self._commits.append(number)
        self._wait(number, question)

    def _wait(self, number: int, question: Question) -> None:
        if not self._pending:
            self._heard = anyio.current_time()  # it was not silent: nobody had asked
        self._pending[number] = question
        if question.until < self._due:
            self._due = question.until
            self._alarm.nudge()
        self._more.set()

    # --- its stream ------------------------------------------------------------------------------

    async def run(self, stub: TransactionExchangeStub, wanted: Callable[[], Awaitable[bool]]) -> None:
        """Open the stream, and serve it until it ends, or is not ``wanted`` any more. Raises :class:`OrbitError`.

        All who wait for an answer then are told that there will be none.
        """
        failure: OrbitError = ConnectionLost("the exchange has ended")
        try:
            async with stub.exchange() as stream:
                await stream.send_message(ExchangeRequestsProto(sender_node_id=self._sender))
                if await stream.recv_message() is None:
                    raise ConnectionLost("the exchange has ended before it began")
                self._open = True
                await self._serve(stream, wanted)
        except OrbitError as error:
            failure = error
            raise
        finally:
            self._open = False
            pending, self._pending = self._pending, {}
            for question in pending.values():
                question.fail(failure)

    async def _serve(
        self,
        stream: ClientStream[ExchangeRequestsProto, ExchangeAnswersProto],
        wanted: Callable[[], Awaitable[bool]],
    ) -> None:
        failures: list[OrbitError] = []

        async def guarded(action: Callable[[], Awaitable[None]]) -> None:
            try:
                await action()
            except OrbitError as error:
                failures.append(error)  # they fail together, and the first says why
            tasks.cancel_scope.cancel()

        async with anyio.create_task_group() as tasks:
            for action in (partial(self._send, stream), partial(self._receive, stream), partial(self._look, wanted)):
                tasks.start_soon(guarded, action)
            tasks.start_soon(guarded, self._alarm.run)
        if failures:
            raise failures[0]

    async def _send(self, stream: ClientStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        while True:
            while not (self._requests or self._commits):
                await self._more.wait()
            commits, self._commits = self._commits[:_MOST_IN_FRAME], self._commits[_MOST_IN_FRAME:]
            requests = next_frame(self._requests, self.largest, _MOST_IN_FRAME)
            frame = ExchangeRequestsProto(sender_node_id=self._sender, requests=requests, commits=commits)
            await stream.send_message(frame)

    async def _receive(self, stream: ClientStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        async for frame in stream:
            self._heard = anyio.current_time()
            for place, number in enumerate(frame.done, 1):
                self._take(number, None)
                if not place % _BURST:
                    await anyio.lowlevel.checkpoint()
            for answer in frame.answers:
                self._take(answer.number, answer)

    def _take(self, number: int, answer: ExchangeAnswerProto | None) -> None:
        question = self._pending.pop(number, None)
        if question is not None:
            question.take(answer)
        elif not 0 < number <= self._number:
            raise DecodeError(f"ExchangeAnswersProto: there is no request {number}")
        # else its time was up before

    # --- its end ---------------------------------------------------------------------------------

    def _expire(self) -> None:
        """End the questions whose time is up.

        Nearly all are answered long before, so the deadlines are not kept in order: all are looked at when the first
        one may have come.
        """
        now = anyio.current_time()
        for number, question in list(self._pending.items()):
            if question.until <= now:
                del self._pending[number]
                question.fail(RpcError(Status.DEADLINE_EXCEEDED, "Deadline exceeded"))
        first = min((question.until for question in self._pending.values()), default=math.inf)
        self._due = max(first, now + _STEP)

    async def _look(self, wanted: Callable[[], Awaitable[bool]]) -> None:
        """Return when the stream is not needed any more, and nobody waits for an answer; or when none comes."""
        opened = used = anyio.current_time()
        last = self._number
        while self._open or self._pending:
            await anyio.sleep(_LOOK)
            now = anyio.current_time()
            if self._pending or self._number != last:
                used, last = now, self._number
            if self._pending and now - self._heard > self._silence:
                raise ConnectionLost(f"nothing was answered for {self._silence:g} s")
            if now - opened > _OLD or now - used > _IDLE or not await wanted():
                self._open = False

    def __repr__(self) -> str:
        return f"<Exchange {'open' if self._open else 'closed'}, {len(self._pending)} without an answer>"


def next_frame(waiting: deque[tuple[int, Part]], room: int, most: float = math.inf) -> list[Part]:
    """Take from what is ``waiting``, each with its size, as much as a frame may have; the last may pass ``room``."""
    parts: list[Part] = []
    while waiting and room >= 0 and len(parts) < most:
        size, part = waiting.popleft()
        parts.append(part)
        room -= size
    return parts


Prepared: TypeAlias = "list[tuple[Exchange, int, NodeId, list[AddressableReference]]]"
"""The requests of one transaction that all actors have said yes to: by which exchange, their numbers, and to whom."""

_YES: Final = TransactionVote.yes()


class CallNode(Protocol):
    """Sends a message to actors of one node by a call."""

    async def __call__(
        self,
        node: NodeId,
        targets: list[AddressableReference],
        message: TransactionMessage,
        until: float,
        found: dict[AddressableReference, Delivery],
        *,
        failed: OrbitError | None,
    ) -> None:
        """Enter into ``found`` how it went; ``failed`` is how an attempt has ended before, if it was one."""


class NodeMessage:
    """What one node is told; it is the question that waits for the answer."""

    __slots__ = ("_posted", "exchange", "node", "number", "targets", "until")

    def __init__(
        self, posted: PostedBroadcast, node: NodeId, exchange: Exchange, targets: list[AddressableReference]
    ) -> None:
        self._posted = posted
        self.node = node
        self.exchange = exchange
        self.targets = targets
        self.until = posted.attempt_until
        self.number = 0

    def take(self, answer: ExchangeAnswerProto | None) -> None:
        """Enter how it went for each target."""
        self._posted.answered(self, answer)

    def fail(self, error: OrbitError) -> None:
        """Go on by a call, if there is another attempt."""
        self._posted.go_on(self, error)


class PostedBroadcast:
    """A broadcast: ``take`` is called once, with its result when all nodes have answered, or None after :meth:`cancel`.

    It begins ``now``. ``timeout`` is over all attempts, and ``attempt_timeout`` for the one by exchanges. ``prepared``
    remembers which requests were answered by every actor with yes, for the commit.
    """

    __slots__ = (
        "_call",
        "_found",
        "_left",
        "_message",
        "_milliseconds",
        "_parts",
        "_scopes",
        "_take",
        "_targets",
        "_tasks",
        "attempt_until",
        "prepared",
        "smooth",
        "until",
    )

    def __init__(
        self,
        targets: Sequence[AddressableReference],
        message: TransactionMessage,
        take: Callable[[BroadcastResult | None], None],
        *,
        now: float,
        timeout: float,
        attempt_timeout: float,
        call: CallNode,
        tasks: TaskOwner,
    ) -> None:
        self.until = now + timeout
        self.attempt_until = now + attempt_timeout
        self._milliseconds = int(1_000 * attempt_timeout)
        self.prepared: BoundedDict[str, Prepared] | None = None
        self.smooth = True
        """Whether every target has done what it was asked for, by the first attempt."""
        self._targets = targets
        self._message = message
        self._take: Callable[[BroadcastResult | None], None] | None = take
        self._call = call
        self._tasks = tasks
        self._scopes: list[anyio.CancelScope] = []
        self._found: dict[AddressableReference, Delivery] = {}
        self._parts: list[NodeMessage] = []
        self._left = 0

    @property
    def nodes(self) -> frozenset[NodeId]:
        """Those that are told."""
        return frozenset(part.node for part in self._parts)

    # --- sending ---------------------------------------------------------------------------------

    def commit(self, prepared: Prepared) -> bool:
        """Have all commit who have said yes; False, and nothing is sent, where that cannot be said so shortly."""
        count = 0
        for exchange, _, _, targets in prepared:
            if not exchange.has_room:
                return False
            count += len(targets)
        if count != len(self._targets):
            return False
        self._left = len(prepared)
        for exchange, number, node, targets in prepared:
            part = NodeMessage(self, node, exchange, targets)
            self._parts.append(part)
            exchange.commit(number, part)
        return True

    def send(self, groups: Mapping[NodeId, tuple[Exchange, list[AddressableReference]]]) -> bool:
        """Send to each node what its actors are told; False, and nothing is sent, where that is too much."""
        requests = [self._request(targets) for _, targets in groups.values()]
        if any(size > exchange.largest for (_, size), (exchange, _) in zip(requests, groups.values(), strict=True)):
            return False
        self._left = len(groups)
        for (node, (exchange, targets)), (request, size) in zip(groups.items(), requests, strict=True):
            part = NodeMessage(self, node, exchange, targets)
            self._parts.append(part)
            part.number = exchange.ask(request, size, part)
        return True

    def _request(self, targets: list[AddressableReference]) -> tuple[ExchangeRequestProto, int]:
        """Return what is sent to one node, and how many characters it has of what may be long."""
        message, timeout = self._message, self._milliseconds
        if not isinstance(message, Prepare):
            names = list(map(TargetConverter.to_proto, targets))
            size = len(message.reason) if isinstance(message, Abort) else 0
            size += sum(len(name.actor_type) + len(name.actor_key) for name in names)
            part = TransactionMessageConverter.to_proto(message)
            return ExchangeRequestProto(message=part, targets=names, timeout_ms=timeout), size
        part = TransactionMessageConverter.to_proto(message.narrowed(targets))
        assert part.prepare is not None
        size = 0
        for each in part.prepare.operations:
            size += len(each.operation_data) + len(each.compensation_data or "") + len(each.operation_id)
            size += len(each.operation_type) + len(each.target_actor_type) + len(each.target_actor_key)
        return ExchangeRequestProto(message=part, timeout_ms=timeout), size

    # --- answers ---------------------------------------------------------------------------------

    def answered(self, part: NodeMessage, answer: ExchangeAnswerProto | None) -> None:
        """Take the answer of one node; None says that every actor has done what it was asked for."""
        if answer is None:
            for target in part.targets:
                self._found[target] = self._well(target)
            self._end()
            return
        self.smooth = False
        if answer.status:
            self.go_on(part, RpcError(_status(answer.status), answer.reason))
        elif not answer.results:
            self.go_on(part, None)
        else:
            self._found.update(self._deliveries(part.targets, answer))
            self._end()

    def _well(self, target: AddressableReference) -> Delivery:
        identity = self._message.transaction_id
        if isinstance(self._message, Prepare):
            return Delivery(None, Vote(identity, as_text(target), _YES))
        return Delivery(None, Acknowledge(identity, as_text(target)))

    def _deliveries(
        self, targets: list[AddressableReference], answer: ExchangeAnswerProto
    ) -> dict[AddressableReference, Delivery]:
        try:
            if len(answer.results) != len(targets):
                raise DecodeError(f"ExchangeAnswerProto.results: {len(answer.results)} for {len(targets)} targets")
            return {
                target: delivery_of(result, TargetConverter.to_proto(target), self._message)
                for target, result in zip(self._in_order(targets), answer.results, strict=True)
            }
        except DecodeError as error:
            return dict.fromkeys(targets, Delivery(error))

    def _in_order(self, targets: list[AddressableReference]) -> list[AddressableReference]:
        """Return them in the order in which the other side has found them: that of the operations of a Prepare."""
        if not isinstance(self._message, Prepare):
            return targets
        places = {as_text(each.target_actor): place for place, each in enumerate(self._message.operations[::-1])}
        return sorted(targets, key=lambda target: -places[as_text(target)])

    def go_on(self, part: NodeMessage, error: OrbitError | None) -> None:
        """Send to one node by calls, after an attempt that has failed with ``error``, or was none."""
        self.smooth = False
        if self._take is None:
            return
        if self._tasks.running:
            self._tasks.start_soon(self._go_on, part, error)
        else:
            self._found.update(dict.fromkeys(part.targets, Delivery(error or NetworkError("the sender is closed"))))
            self._end()

    async def _go_on(self, part: NodeMessage, error: OrbitError | None) -> None:
        with anyio.CancelScope() as scope, detached():
            self._scopes.append(scope)
            await self._call(part.node, part.targets, self._message, self.until, self._found, failed=error)
        self._end()

    def _end(self) -> None:
        self._left -= 1
        take = self._take
        if self._left or take is None:
            return
        self._take = None
        if self.smooth and self.prepared is not None:
            self.prepared[self._message.transaction_id.id] = [
                (part.exchange, part.number, part.node, part.targets) for part in self._parts
            ]
        take(BroadcastResult(self._found))
        # They know this: left to the garbage collector, they and all that both hold were a tenth of the work.
        self._parts = []

    def cancel(self) -> None:
        """Wait for no more answers, and try nothing again; what was sent may have arrived."""
        take, self._take = self._take, None
        for scope in self._scopes:
            scope.cancel()
        if take is not None:
            take(None)

    def __repr__(self) -> str:
        return f"<PostedBroadcast of {type(self._message).__name__}, {self._left} nodes without an answer>"


def _status(number: int) -> Status:
    try:
        return Status(number)
    except ValueError:
        return Status.UNKNOWN


_PAUSE: Final = 1.0
"""Seconds between two attempts to open a stream; meanwhile messages go by calls."""
_REFUSED: Final = 60.0
"""Seconds after which a node that has refused one is asked again: it may be a newer one by then."""
_REMEMBERED: Final = 4_096
"""Nodes that are not asked for a stream now, and transactions whose votes came by one."""


class ExchangePool:
    """Opens a stream to each node that there is something to say to, and sends by it once it is open.

    ``call`` is what sends a message otherwise: whatever has to be tried again, and whatever a stream does not take.
    """

    def __init__(self, sender: NodeId, lookup: Lookup, pool: ConnectionPool, tasks: TaskOwner, call: CallNode) -> None:
        self._sender = str(sender)
        self._lookup = lookup
        self._pool = pool
        self._tasks = tasks
        self._call = call
        self._open: dict[NodeId, Exchange] = {}
        self._again: BoundedDict[NodeId, float] = BoundedDict(_REMEMBERED)
        self._prepared: BoundedDict[str, Prepared] = BoundedDict(_REMEMBERED)

    def find(self, node: NodeId) -> Exchange | None:
        """Return the open stream to a node, or None; then one is opened, if that may succeed."""
        exchange = self._open.get(node)
        if exchange is not None:
            return exchange if exchange.has_room else None
        if self._tasks.running and anyio.current_time() >= self._again.get(node, 0.0):
            config = self._pool.config
            self._open[node] = exchange = Exchange(self._sender, config.request_timeout, config.max_message_size)
            self._tasks.start_soon(self._run, node, exchange)
        return None

    async def _run(self, node: NodeId, exchange: Exchange) -> None:
        pause = _PAUSE
        try:
            with detached():  # it outlives the call in which somebody had something to say
                target = await self._lookup.resolve_node(node)
                stub = TransactionExchangeStub(await self._pool.get_connection(target), retry=False)
                await exchange.run(stub, partial(self._is_at, node, target))
        except BaseException as raised:  # noqa: BLE001 - an interceptor may raise anything
            error = contained(raised, node, _log)
            if not error.retryable or error is not raised:
                pause = _REFUSED
            _log.debug("the exchange with %s has ended: %s", node, error)
        finally:
            del self._open[node]
            self._again[node] = anyio.current_time() + pause

    async def _is_at(self, node: NodeId, target: str) -> bool:
        try:
            return await self._lookup.resolve_node(node) == target
        except OrbitError:
            return False

    # --- broadcasts ------------------------------------------------------------------------------

    def begin(
        self,
        targets: Sequence[AddressableReference],
        message: TransactionMessage,
        take: Callable[[BroadcastResult | None], None],
        *,
        node: NodeId | None,
        timeout: float,
    ) -> PostedBroadcast | None:
        """Send to all targets, and have ``take`` called with the result; None where not all can be sent to so."""
        if len(targets) > MOST_TARGETS:
            return None  # which are more than one request to a node
        prepared = self._prepared.pop(message.transaction_id.id, None)
        posted = PostedBroadcast(
            targets,
            message,
            take,
            now=home().clock(),
            timeout=timeout,
            attempt_timeout=min(timeout, self._pool.config.request_timeout),
            call=self._call,
            tasks=self._tasks,
        )
        if prepared is None or type(message) is not Commit or not posted.commit(prepared):
            exchanges = self._grouped(targets, node)
            if exchanges is None or not posted.send(exchanges):
                return None
            if isinstance(message, Prepare):
                posted.prepared = self._prepared
        return posted

    def _grouped(
        self, targets: Sequence[AddressableReference], node: NodeId | None
    ) -> dict[NodeId, tuple[Exchange, list[AddressableReference]]] | None:
        """Return who is told by which exchange; None if somebody is told by none."""
        groups: dict[NodeId, tuple[Exchange, list[AddressableReference]]] = {}
        complete = True
        for target in targets:
            place = self._lookup.cached_owner(target) if node is None else node
            if place in groups:
                groups[place][1].append(target)
            elif place is not None and (exchange := self.find(place)) is not None:
                groups[place] = exchange, [target]
            else:
                complete = False  # the others are looked for all the same, so that their streams open together
        return groups if complete else None

    def __repr__(self) -> str:
        return f"<ExchangePool of {self._sender} with {len(self._open)} nodes>"
