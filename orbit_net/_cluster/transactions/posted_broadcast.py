"""One message that is on its way to some actors by exchanges, without a task that waits for it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

import anyio

from orbit_net._cluster.transactions.convert import TargetConverter, TransactionMessageConverter
from orbit_net._cluster.transactions.core.messages import Abort, Acknowledge, Prepare, TransactionVote, Vote
from orbit_net._cluster.transactions.response import delivery_of
from orbit_net._cluster.transactions.transaction_id import as_text
from orbit_net._cluster.transactions.transport import BroadcastResult, Delivery
from orbit_net._rpc.deadline import detached
from orbit_net.errors import DecodeError, NetworkError, OrbitError, RpcError
from orbit_net.proto.orbit.transactions import ExchangeRequestProto
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from orbit_net._base.aio.tasks import TaskOwner
    from orbit_net._base.lru import Recent
    from orbit_net._cluster.transactions.core.messages import TransactionMessage
    from orbit_net._cluster.transactions.exchange import Exchange
    from orbit_net.model import AddressableReference, NodeId
    from orbit_net.proto.orbit.transactions import ExchangeAnswerProto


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
        self.prepared: Recent[str, Prepared] | None = None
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
