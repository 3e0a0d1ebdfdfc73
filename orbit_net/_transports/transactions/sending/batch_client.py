"""The client of the gRPC stream that batches the two-phase commit messages of many transactions to one node."""

from __future__ import annotations

import logging
import math
from collections import deque
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias, TypeVar

import anyio
import anyio.lowlevel

from orbit_net._base.aio.alarm import Alarm
from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.gather import run_then_cancel
from orbit_net._base.aio.tasks import Signal, start_shared
from orbit_net._base.lru import BoundedDict
from orbit_net._base.observe.topics import stopwatch
from orbit_net._rpc.burst import Burst
from orbit_net._rpc.client.interceptors import contained
from orbit_net._rpc.codec.codec import default_codec
from orbit_net._rpc.deadline import detached
from orbit_net._transports.transactions.convert import TargetConverter, TransactionMessageConverter
from orbit_net._transports.transactions.core.messages import Abort, Commit, Prepare
from orbit_net._transports.transactions.sending.response import deliveries_of, delivery_of
from orbit_net._transports.transactions.transaction_id import name_of
from orbit_net._transports.transactions.transport import (
    MOST_TARGETS,
    BroadcastResult,
    Delivery,
    after_retries,
    for_groups,
)
from orbit_net.errors import ConnectionLost, DecodeError, EncodeError, NetworkError, OrbitError, RpcError
from orbit_net.proto.orbit.transactions import (
    BroadcastMessageResponse,
    ExchangeRequestProto,
    ExchangeRequestsProto,
    TransactionMessageResponse,
)
from orbit_net.proto.orbit.transactions.services import TransactionExchangeStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._transports.transactions.core.messages import TransactionMessage
    from orbit_net._transports.transactions.sending.lookups import TimedLookup
    from orbit_net.client import ClientStream, ConnectionPool
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.transactions import (
        ExchangeAnswerProto,
        ExchangeAnswersProto,
        Target,
        TransactionOperationProto,
    )

Part = TypeVar("Part")
_log = logging.getLogger("orbit_net.transactions")


_MAX_CHARACTERS: Final = 65_536
"""Maximum characters in a frame and in one request. A larger one would delay the others."""
_MAX_PENDING: Final = 1_024
"""Maximum pending requests; further messages use unary calls. The server stops reading at twice this number."""
_MAX_PER_FRAME: Final = 512
_CHECK_INTERVAL: Final = 1.0
"""Seconds between checks whether the stream is still needed."""
_IDLE: Final = 60.0
"""Idle seconds after which a stream ends, so that its connection can be closed."""
_MAX_AGE: Final = 600.0
"""Maximum age of a stream in seconds. Its replacement resolves the node's address again."""
_SCAN_INTERVAL: Final = 0.01
"""Minimum seconds between two scans of the deadlines."""
_AGREED: Final = TransactionMessageResponse(success=True, agreed=True)
"""The result of each target of a request that the stream reports as done."""


class Pending(Protocol):
    """A request that waits for its response until ``deadline``. Exactly one of its methods is called."""

    deadline: float

    def take(self, answer: ExchangeAnswerProto | None) -> None:
        """Receive the response. None means that every target succeeded."""

    def fail(self, error: OrbitError) -> None:
        """Receive the reason why there is no response."""


class Exchange:
    """One batching stream from the node ``sender``. It accepts requests while :attr:`has_room` is true.

    It fails after ``silence`` seconds without a response. ``message_size`` is both nodes' message size limit in bytes.
    """

    def __init__(self, sender: str, silence: float, message_size: int) -> None:
        self.largest = min(
            _MAX_CHARACTERS, message_size // 8
        )  # up to 4 bytes per character, and two large requests per frame
        """The maximum size of a request, in characters."""
        self.allows_one_phase = False
        """Whether the node serves snapshots, and neither end has hooks that may expect each Prepare."""
        self._sender = sender
        self._silence = silence
        self._open = False
        self._pending: dict[int, Pending] = {}
        self._requests: deque[tuple[int, ExchangeRequestProto]] = deque()
        self._commits: list[int] = []
        self._numbers = count(1)
        self._number = 0
        self._more = LoneSignal()
        self._heard = 0.0
        self._due = math.inf
        self._alarm = Alarm(lambda: self._due, self._expire)

    @property
    def has_room(self) -> bool:
        """Whether the stream is open and has capacity for another request."""
        return self._open and len(self._pending) < _MAX_PENDING

    def ask(self, request: ExchangeRequestProto, size: int, pending_request: Pending) -> int:
        """Queue a request of ``size`` characters and return its number. Never waits."""
        number = self._number = request.number = next(self._numbers)
        self._requests.append((size, request))
        self._wait(number, pending_request)
        return number

    def commit(self, number: int, pending_request: NodeMessage) -> None:
        """Queue a commit for the actors that voted yes on request ``number``. Never waits."""
        self._commits.append(number)
        self._wait(number, pending_request)

    def _wait(self, number: int, pending_request: Pending) -> None:
        if not self._pending:
            self._heard = anyio.current_time()  # the stream was idle, not unresponsive
        self._pending[number] = pending_request
        if pending_request.deadline < self._due:
            self._due = pending_request.deadline
            self._alarm.nudge()
        self._more.set()

    # --- stream ----------------------------------------------------------------------------------

    async def run(self, stub: TransactionExchangeStub, wanted: Callable[[], Awaitable[bool]]) -> None:
        """Run the stream until it ends or ``wanted()`` is false, then fail the pending requests.

        Raises :class:`OrbitError` if the stream fails.
        """
        failure: OrbitError = ConnectionLost("the transaction exchange stream ended")
        try:
            async with stub.exchange() as stream:
                stream.batch_writes = True
                await stream.send_message(ExchangeRequestsProto(sender_node_id=self._sender, accepts_agreed=True))
                handshake = await stream.recv_message()
                if handshake is None:
                    raise ConnectionLost("the stream for batched transaction messages ended during its handshake")
                self.allows_one_phase = handshake.serves_snapshots and not stream.has_message_hooks
                self._open = True
                await self._serve(stream, wanted)
        except OrbitError as error:
            failure = error
            raise
        finally:
            self._open = False
            pending, self._pending = self._pending, {}
            for pending_request in pending.values():
                pending_request.fail(failure)

    async def _serve(
        self,
        stream: ClientStream[ExchangeRequestsProto, ExchangeAnswersProto],
        wanted: Callable[[], Awaitable[bool]],
    ) -> None:
        failures: list[OrbitError] = []
        async with anyio.create_task_group() as tasks:
            for action in (partial(self._send, stream), partial(self._receive, stream), partial(self._monitor, wanted)):
                tasks.start_soon(run_then_cancel, action, tasks, failures)
            tasks.start_soon(run_then_cancel, self._alarm.run, tasks, failures)
        if failures:
            raise failures[0]

    async def _send(self, stream: ClientStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        while True:
            while not (self._requests or self._commits):
                await self._more.wait()
            commits, self._commits = self._commits[:_MAX_PER_FRAME], self._commits[_MAX_PER_FRAME:]
            requests = next_frame(self._requests, self.largest, _MAX_PER_FRAME)
            frame = ExchangeRequestsProto(sender_node_id=self._sender, requests=requests, commits=commits)
            try:
                await stream.send_message(frame)
            except EncodeError:  # nothing was sent
                frame.requests = list(filter(self._encodes, requests))
                await stream.send_message(frame)

    def _encodes(self, request: ExchangeRequestProto) -> bool:
        """Return whether a request can be encoded, and fail it otherwise."""
        try:
            default_codec(_MAX_CHARACTERS).encode(request, ExchangeRequestProto)
        except EncodeError as error:
            if (pending_request := self._pending.pop(request.number, None)) is not None:
                pending_request.fail(error)
            return False
        return True

    async def _receive(self, stream: ClientStream[ExchangeRequestsProto, ExchangeAnswersProto]) -> None:
        async for frame in stream:
            self._heard = anyio.current_time()
            burst = Burst()
            for number in frame.done:
                self._take(number, None)
                if burst.is_over(stopwatch.now()):
                    await anyio.lowlevel.checkpoint()
            for answer in frame.answers:
                self._take(answer.number, answer)

    def _take(self, number: int, answer: ExchangeAnswerProto | None) -> None:
        pending_request = self._pending.pop(number, None)
        if pending_request is not None:
            pending_request.take(answer)
        elif not 0 < number <= self._number:
            raise DecodeError(f"a batch of transaction responses has the unknown request number {number}")
        # Otherwise the request has already timed out.

    # --- timeouts --------------------------------------------------------------------------------

    def _expire(self) -> None:
        """Fail the requests whose deadline has passed.

        Almost all requests complete early, so the deadlines are not sorted; they are scanned when the earliest is due.
        """
        now = anyio.current_time()
        for number, pending_request in list(self._pending.items()):
            if pending_request.deadline <= now:
                del self._pending[number]
                pending_request.fail(RpcError(Status.DEADLINE_EXCEEDED, "Deadline exceeded"))
        first = min((pending_request.deadline for pending_request in self._pending.values()), default=math.inf)
        self._due = max(first, now + _SCAN_INTERVAL)

    async def _monitor(self, wanted: Callable[[], Awaitable[bool]]) -> None:
        """Return when the stream is no longer needed and has drained. Raises if the peer stops responding."""
        opened = used = anyio.current_time()
        last = self._number
        while self._open or self._pending:
            await anyio.sleep(_CHECK_INTERVAL)
            now = anyio.current_time()
            if self._pending or self._number != last:
                used, last = now, self._number
            if self._pending and now - self._heard > self._silence:
                raise ConnectionLost(
                    f"no response on the stream for batched transaction messages for {self._silence:g} s"
                )
            if now - opened > _MAX_AGE or now - used > _IDLE or not await wanted():
                self._open = False

    def __repr__(self) -> str:
        return f"<Exchange {'open' if self._open else 'closed'}, {len(self._pending)} pending>"


def next_frame(waiting: deque[tuple[int, Part]], room: int, limit: float = math.inf) -> list[Part]:
    """Pop the items of one frame from a queue of ``(size, item)`` pairs. The last item may exceed ``room``."""
    parts: list[Part] = []
    while waiting and room >= 0 and len(parts) < limit:
        size, part = waiting.popleft()
        parts.append(part)
        room -= size
    return parts


def size_of_targets(targets: Iterable[Target]) -> int:
    """Return the total length of the targets' variable-size fields."""
    return sum(len(each.actor_type) + len(each.actor_key) for each in targets)


def size_of_operations(operations: Iterable[TransactionOperationProto]) -> int:
    """Return the total length of the operations' variable-size fields."""
    size = 0
    for each in operations:
        size += len(each.operation_data) + len(each.compensation_data or "") + len(each.operation_id)
        size += len(each.operation_type) + len(each.target_actor_type) + len(each.target_actor_key)
    return size


Prepared: TypeAlias = "list[tuple[Exchange, int, NodeId, list[AddressableReference]]]"
"""For a transaction whose actors all voted yes: the exchange, request number, node and actors of each request."""

CallNode: TypeAlias = "Callable[[NodeMessage, float, OrbitError | None], Awaitable[list[Delivery]]]"
"""Sends a part by a unary call, given its deadline and the error of an earlier attempt."""


class NodeMessage:
    """The part of a broadcast for one node, while it waits for its response until ``deadline``."""

    __slots__ = ("_posted", "deadline", "exchange", "message", "node", "number", "targets")

    def __init__(
        self,
        posted: PostedBroadcast,
        node: NodeId,
        exchange: Exchange,
        targets: list[AddressableReference],
        message: TransactionMessage,
    ) -> None:
        self._posted = posted
        self.node = node
        self.exchange = exchange
        self.targets = targets
        self.message = message
        self.deadline = posted.attempt_deadline
        self.number = 0

    def take(self, answer: ExchangeAnswerProto | None) -> None:
        """Deliver the response. None means that every target succeeded."""
        self._posted.answered(self, answer)

    def fail(self, error: OrbitError) -> None:
        """Report a failure, so that the broadcast retries by a unary call if its policy allows."""
        self._posted.fall_back(self, error)


class PostedBroadcast:
    """A broadcast over exchange streams that needs no task of its own.

    ``take`` is called once: with the result when all nodes have responded, or with None after :meth:`cancel`.
    ``timeout`` covers all attempts from ``now``, and ``attempt_timeout`` the first. ``prepared`` records the requests
    on which all actors voted yes, so that the commit can refer to them by number. ``responses`` gets each
    outcome as it arrives.
    """

    __slots__ = (
        "_call",
        "_left",
        "_message",
        "_milliseconds",
        "_parts",
        "_responses",
        "_scopes",
        "_take",
        "_targets",
        "_tasks",
        "attempt_deadline",
        "deadline",
        "prepared",
        "smooth",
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
        responses: dict[AddressableReference, Delivery] | None = None,
    ) -> None:
        self.deadline = now + timeout
        self.attempt_deadline = now + attempt_timeout
        self._milliseconds = int(1_000 * attempt_timeout)
        self.prepared: BoundedDict[str, Prepared] | None = None
        self.smooth = True
        """Whether every target succeeded on the first attempt."""
        self._targets = targets
        self._message = message
        self._take: Callable[[BroadcastResult | None], None] | None = take
        self._call = call
        self._tasks = tasks
        self._scopes: list[anyio.CancelScope] = []
        self._responses = {} if responses is None else responses
        self._parts: list[NodeMessage] = []
        self._left = 0

    @property
    def nodes(self) -> frozenset[NodeId]:
        """The destination nodes."""
        return frozenset(part.node for part in self._parts)

    # --- sending ---------------------------------------------------------------------------------

    def commit(self, prepared: Prepared) -> bool:
        """Send a commit by request numbers. Returns False, without sending, if that is not possible."""
        count = 0
        for exchange, _, _, targets in prepared:
            if not exchange.has_room:
                return False
            count += len(targets)
        if count != len(self._targets):
            return False
        self._left = len(prepared)
        for exchange, number, node, targets in prepared:
            part = NodeMessage(self, node, exchange, targets, self._message)
            self._parts.append(part)
            exchange.commit(number, part)
        return True

    def send(self, groups: Mapping[NodeId, tuple[Exchange, list[AddressableReference]]]) -> bool:
        """Send each node its actors' part of the message. Returns False, without sending, if a part is too large."""
        actors = [targets for _, targets in groups.values()]
        messages = for_groups(self._message, actors)
        requests = list(map(self._request, actors, messages))
        if any(size > exchange.largest for (_, size), (exchange, _) in zip(requests, groups.values(), strict=True)):
            return False
        self._left = len(groups)
        for (node, (exchange, targets)), own, (request, size) in zip(groups.items(), messages, requests, strict=True):
            part = NodeMessage(self, node, exchange, targets, own)
            self._parts.append(part)
            part.number = exchange.ask(request, size, part)
        return True

    def _request(
        self, targets: list[AddressableReference], message: TransactionMessage
    ) -> tuple[ExchangeRequestProto, int]:
        """Return the request for one node, and the total length of its variable-size fields."""
        timeout = self._milliseconds
        if not isinstance(message, Prepare):
            names = list(map(TargetConverter.to_proto, targets))
            size = size_of_targets(names) + (len(message.reason) if isinstance(message, Abort) else 0)
            part = TransactionMessageConverter.to_proto(message)
            return ExchangeRequestProto(message=part, targets=names, timeout_ms=timeout), size
        part = TransactionMessageConverter.to_proto(message)
        assert part.prepare is not None
        return ExchangeRequestProto(message=part, timeout_ms=timeout), size_of_operations(part.prepare.operations)

    # --- responses -------------------------------------------------------------------------------

    def answered(self, part: NodeMessage, answer: ExchangeAnswerProto | None) -> None:
        """Process one node's response. None means that every target succeeded."""
        if answer is None:
            for target in part.targets:
                self._responses[target] = delivery_of(_AGREED, target, self._message)
            self._end()
            return
        self.smooth = False
        if answer.status:
            self.fall_back(part, RpcError(_status(answer.status), answer.reason))
        elif not answer.results:
            self.fall_back(part, None)
        else:
            self._responses.update(self._deliveries(part, answer))
            self._end()

    def _deliveries(self, part: NodeMessage, answer: ExchangeAnswerProto) -> dict[AddressableReference, Delivery]:
        targets = self._in_order(part.targets, part.message)
        try:
            deliveries = deliveries_of(BroadcastMessageResponse(results=answer.results), targets, self._message)
            assert deliveries is not None  # there are results
            return dict(zip(targets, deliveries, strict=True))
        except DecodeError as error:
            return dict.fromkeys(targets, Delivery(error))

    def _in_order(self, targets: list[AddressableReference], message: TransactionMessage) -> list[AddressableReference]:
        """Return the targets in the server's order, which for a Prepare is that of their first operations."""
        if not isinstance(message, Prepare):
            return targets
        places = {name_of(each.target_actor): place for place, each in enumerate(message.operations[::-1])}
        return sorted(targets, key=lambda target: -places[name_of(target)])

    def fall_back(self, part: NodeMessage, error: OrbitError | None) -> None:
        """Fall back to a unary call for one node. ``error`` is that of the failed attempt, if there was one."""
        self.smooth = False
        if self._take is None:
            return
        if error is not None:
            error = after_retries(error)  # it is reported only if no retry follows
        if self._tasks.running:
            self._tasks.start_soon(self._fall_back, part, error)
        else:
            self._responses.update(dict.fromkeys(part.targets, Delivery(error or NetworkError("the sender is closed"))))
            self._end()

    async def _fall_back(self, part: NodeMessage, error: OrbitError | None) -> None:
        with anyio.CancelScope() as scope, detached():
            self._scopes.append(scope)
            deliveries = await self._call(part, self.deadline, error)
            self._responses.update(zip(part.targets, deliveries, strict=True))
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
        take(BroadcastResult(self._responses))
        # Break the reference cycle with the parts, which would otherwise be left to the garbage collector.
        self._parts = []

    def cancel(self) -> None:
        """Stop waiting and retrying. Messages already sent may still arrive."""
        take, self._take = self._take, None
        for scope in self._scopes:
            scope.cancel()
        if take is not None:
            take(None)

    def __repr__(self) -> str:
        return f"<PostedBroadcast of {type(self._message).__name__}, {self._left} nodes pending>"


def _status(number: int) -> Status:
    try:
        return Status(number)
    except ValueError:
        return Status.UNKNOWN


_PAUSE: Final = 1.0
"""Seconds between attempts to open a stream. Messages use unary calls meanwhile."""
_REFUSED: Final = 60.0
"""Seconds before a node that rejected the stream is tried again, as it may have been upgraded."""
_CACHE_SIZE: Final = 4_096
"""Maximum entries in the caches of node backoffs and of prepared transactions."""


class ExchangePool:
    """The exchange streams of one sender, opened on demand, one per node.

    ``call`` is the fallback for retries and for messages that a stream cannot take. ``is_draining`` returns whether a
    node at an address is this one, and has closed its port.
    """

    def __init__(
        self,
        sender: NodeId,
        lookup: TimedLookup,
        pool: ConnectionPool,
        tasks: TaskOwner,
        call: CallNode,
        is_draining: Callable[[NodeId, str], bool] = lambda node, address: False,
    ) -> None:
        self._sender = str(sender)
        self._lookup = lookup
        self._pool = pool
        self._tasks = tasks
        self._call = call
        self._is_draining = is_draining
        self._open: dict[NodeId, Exchange] = {}
        self._again: BoundedDict[NodeId, float] = BoundedDict(_CACHE_SIZE)
        self._prepared: BoundedDict[str, Prepared] = BoundedDict(_CACHE_SIZE)
        self.excluded: NodeId | None = None
        """A node that gets no stream."""

    def find(self, node: NodeId) -> Exchange | None:
        """Return the node's stream if it has capacity. Otherwise return None, and start opening one if there
        is none.
        """
        exchange = self._open.get(node)
        if exchange is not None:
            return exchange if exchange.has_room else None
        if self._tasks.running and node != self.excluded and anyio.current_time() >= self._again.get(node, 0.0):
            config = self._pool.config
            self._open[node] = exchange = Exchange(self._sender, config.request_timeout, config.max_message_size)
            start_shared(self._tasks, self._run, node, exchange)
        return None

    def has_stream(self, node: NodeId) -> bool:
        """Return whether a message to a node needs no new call."""
        exchange = self._open.get(node)
        return exchange is not None and exchange.has_room

    async def _run(self, node: NodeId, exchange: Exchange) -> None:
        pause = _PAUSE
        try:
            with detached():  # the stream outlives the call that caused it to open
                target = await self._address_of(node)
                if self._is_draining(node, target):
                    return
                stub = TransactionExchangeStub(await self._pool.get_connection(target), retry=False)
                await exchange.run(stub, partial(self._is_at, node, target))
        except BaseException as raised:  # noqa: BLE001 - an interceptor may raise anything
            error = contained(raised, node, _log)
            if not error.retryable or error is not raised:
                pause = _REFUSED
            _log.debug("the stream for batched transaction messages to %s ended: %s", node, error)
        finally:
            del self._open[node]
            self._again[node] = anyio.current_time() + pause

    async def _address_of(self, node: NodeId) -> str:
        return await self._lookup.address_of(node, anyio.current_time() + self._pool.config.request_timeout)

    async def _is_at(self, node: NodeId, target: str) -> bool:
        try:
            return await self._address_of(node) == target
        except OrbitError:
            return False

    # --- broadcasts ------------------------------------------------------------------------------

    def begin(
        self,
        targets: Sequence[AddressableReference],
        message: TransactionMessage,
        take: Callable[[BroadcastResult | None], None],
        *,
        owner_of: Callable[[AddressableReference], NodeId | None],
        timeout: float,
        responses: dict[AddressableReference, Delivery],
    ) -> PostedBroadcast | None:
        """Start a broadcast that calls ``take`` with its result. Returns None unless streams can reach all targets."""
        if len(targets) > MOST_TARGETS:
            return None  # too many for one request
        prepared = self._prepared.pop(message.transaction_id.id, None)
        posted = PostedBroadcast(
            targets,
            message,
            take,
            now=current_backend().clock(),
            timeout=timeout,
            attempt_timeout=min(timeout, self._pool.config.request_timeout),
            call=self._call,
            tasks=self._tasks,
            responses=responses,
        )
        if prepared is None or type(message) is not Commit or not posted.commit(prepared):
            exchanges = self._grouped(targets, owner_of)
            if exchanges is None or not posted.send(exchanges):
                return None
            if isinstance(message, Prepare):
                posted.prepared = self._prepared
        return posted

    async def deliver(
        self,
        by_node: Mapping[NodeId, list[AddressableReference]],
        message: TransactionMessage,
        timeout: float,
        responses: dict[AddressableReference, Delivery],
    ) -> bool:
        """Run a broadcast to resolved actors. Returns False, without sending, where :meth:`begin` returns None."""
        owners = {target: node for node, targets in by_node.items() for target in targets}
        ended = Signal()
        posted = self.begin(
            list(owners), message, lambda _: ended.set(), owner_of=owners.get, timeout=timeout, responses=responses
        )
        if posted is None:
            return False
        try:
            await ended.wait()
        finally:
            posted.cancel()
        return True

    def _grouped(
        self, targets: Sequence[AddressableReference], owner_of: Callable[[AddressableReference], NodeId | None]
    ) -> dict[NodeId, tuple[Exchange, list[AddressableReference]]] | None:
        """Group the targets by node and stream. Returns None if any target has no usable stream."""
        groups: dict[NodeId, tuple[Exchange, list[AddressableReference]]] = {}
        complete = True
        for target in targets:
            place = owner_of(target)
            if place in groups:
                groups[place][1].append(target)
            elif place is not None and (exchange := self.find(place)) is not None:
                groups[place] = exchange, [target]
            else:
                complete = False  # keep going, so that all missing streams open concurrently
        return groups if complete else None

    def __repr__(self) -> str:
        return f"<ExchangePool of {self._sender} with {len(self._open)} nodes>"
