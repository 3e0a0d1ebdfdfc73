"""Routes outgoing Raft messages: a response goes back on the RPC of its request, and requests use the transport."""

from __future__ import annotations

import logging
from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.backend import LoneSignal, current_backend
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.validation import instance
from orbit_net._transports.common.model.frozen import replacer
from orbit_net._transports.raft.applying.waiters import PendingRequest
from orbit_net._transports.raft.convert import message_to_proto
from orbit_net._transports.raft.core.messages import (
    AppendEntriesRequest,
    AppendEntriesResponse,
    VoteRequest,
    VoteResponse,
)
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Set

    from orbit_net._transports.raft.core.messages import Message
    from orbit_net._transports.raft.core.outcomes import OutcomeReport
    from orbit_net._transports.raft.forwarding.messages import ForwardResponse
    from orbit_net._transports.raft.transport import MessageTransport
    from orbit_net.proto.orbit.consensus import PeerMessageProto
    from orbit_net.server import ServerStream

_log: Final = logging.getLogger("orbit_net.raft")


ADDRESS_REMEDY: Final = (
    "key node_addresses by the members' NodeIds, or call update_node_address(). An EmbeddedNode needs them in peers"
)

_LOCAL_CONTEXT: Final = 1 << 62
"""Contexts above this identify waiting unary calls. Heartbeat round numbers never get this high."""
_TIMEOUT: Final = 5.0
"""Seconds that a unary call waits for the core's response. By then its sender has retried."""
_SLOWEST_DISK: Final = 10_000_000
"""Assumed minimum disk speed in bytes per second. It extends the timeout of a snapshot, which is persisted first."""

_REPLACERS: Final[dict[type, Callable[[Any, int], Message]]] = {
    AppendEntriesRequest: replacer(AppendEntriesRequest, "context"),
    AppendEntriesResponse: replacer(AppendEntriesResponse, "context"),
    VoteRequest: replacer(VoteRequest, "context"),
}


def _with_context(message: Any, context: int) -> Message:
    # The subclasses in orbit_rs have constructors of their own, so they are copied as their base.
    copy = _REPLACERS.get(type(message)) or _REPLACERS.get(type(message).__mro__[1])
    return replace(message, context=context) if copy is None else copy(message, context)


async def _wait(waiter: PendingRequest, timeout: float) -> None:
    """Wait until ``waiter`` is done, for at most ``timeout`` seconds."""
    backend = current_backend()
    if backend.call_at is None:
        with anyio.move_on_after(timeout):
            await waiter.settle()
        return
    timer = backend.call_at(backend.clock() + timeout, waiter.expire)  # cheaper than a cancel scope on asyncio
    try:
        await waiter.settle()
    finally:
        timer.cancel()


class ReplyRouter:
    """Routes a response to its waiting unary call, or to the peer's open ``Exchange`` stream."""

    def __init__(self) -> None:
        self._replies: dict[str, ReplyQueue] = {}
        self._asked: dict[int, PendingRequest] = {}
        self._context = _LOCAL_CONTEXT

    def attach(self, node: str, replies: ReplyQueue) -> None:
        """Send responses for ``node`` through the queue of its incoming stream."""
        self._replies[node] = replies

    def detach(self, node: str, replies: ReplyQueue) -> None:
        """Unregister the queue of a stream that has ended."""
        if self._replies.get(node) is replies:  # otherwise a newer stream has already replaced it
            del self._replies[node]

    async def ask(self, message: Any, receive: Callable[[Message], None], *, size: int = 0) -> Message:
        """Pass a unary call's request to the core and wait for the response.

        ``size`` is the number of bytes that must be persisted before the core responds.
        """
        self._context += 1
        context = self._context
        waiter = self._asked[context] = PendingRequest()
        receive(_with_context(message, context))
        try:
            await _wait(waiter, _TIMEOUT + size / _SLOWEST_DISK)
        finally:
            del self._asked[context]
        if not waiter.done:
            raise GRPCError(Status.UNAVAILABLE, f"Raft node {message.target} timed out processing the request")
        return _with_context(waiter.take(), message.context)

    def close(self, error: GRPCError) -> None:
        """Fail all waiting unary calls with ``error``."""
        for waiter in self._asked.values():
            waiter.fail(error)

    def send(self, message: Message) -> bool:
        """Route a response to its call. Returns False if the message must go through the transport instead."""
        if not isinstance(message, (AppendEntriesResponse, VoteResponse)):
            return False
        # A peer can have several unary calls open, so the context identifies the right one.
        if message.context > _LOCAL_CONTEXT:
            waiter = self._asked.get(message.context)
            if waiter is not None:
                waiter.succeed(message)
            return True
        replies = self._replies.get(message.target)
        if replies is None:
            return False
        replies.put(message)
        return True


_LIMIT: Final = 256


class ReplyQueue:
    """A bounded queue of responses for one incoming ``Exchange`` stream. It drops responses when full.

    Each response is flagged while ``is_leader_unreachable`` returns True.
    """

    def __init__(self, is_leader_unreachable: Callable[[], bool] = lambda: False) -> None:
        self._is_leader_unreachable = is_leader_unreachable
        self._queue: deque[Message | ForwardResponse | OutcomeReport] = deque()
        self._more = LoneSignal()
        self._last: AppendEntriesResponse | None = None

    def put(self, message: Message | ForwardResponse | OutcomeReport) -> None:
        """Queue a response."""
        # Dropping is safe: a node that misses a response sends another request.
        if len(self._queue) >= _LIMIT:
            return
        if type(message) is AppendEntriesResponse:
            # A request that only brings the commit index gets the last response again. A heartbeat has a new round.
            if message.success and message == self._last:
                return
            self._last = message
        self._queue.append(message)
        self._more.set()

    async def send_all(self, stream: ServerStream[PeerMessageProto, PeerMessageProto]) -> None:
        """Send queued responses until the stream ends."""
        stream.batch_writes = True
        while True:
            while self._queue:
                response = message_to_proto(self._queue.popleft())
                if self._is_leader_unreachable():
                    response.leader_unreachable = True
                await stream.send_message(response)
            await self._more.wait()


class MessageRouter:
    """Sends the outgoing messages of the node ``name``. A transport error counts as a lost message."""

    def __init__(self, name: str, replies: ReplyRouter, transport: MessageTransport) -> None:
        self._name = name
        self._replies = replies
        self._transport = transport
        self._addresses: dict[str, str] = {}
        self._failing = LogRateLimiter(OUTAGE)

    def send(self, message: Message) -> None:
        """Send a response on its request's call if that is still open, and anything else through the transport."""
        if not self._replies.send(message):
            self._call(self._transport.send, message)

    def update_addresses(self, addresses: Iterable[tuple[str, str]]) -> None:
        """Pass on each address that has changed in the log. The program may have replaced the others since."""
        before, self._addresses = self._addresses, dict(addresses)
        for name, address in self._addresses.items():
            if address != before.get(name) and name != self._name:
                self._call(self._update_address, name, address)

    def use_hints(self, hints: Iterable[tuple[str, str]]) -> None:
        """Pass on the address of each node for which the transport has none."""
        for name, address in hints:
            self._call(self._use_hint, name, address)

    def _use_hint(self, name: str, address: str) -> None:
        if self.without_address([name]):
            self._update_address(name, address)

    def _update_address(self, name: str, address: str) -> None:
        if address or not hasattr(self._transport, "check_address"):  # one without addresses learns its peers here
            self._transport.update_node_address(NodeId.parse(name), address)

    def release_former(self, current: Set[str]) -> None:
        """Let the transport end its connections to all other nodes."""
        if (release := getattr(self._transport, "_release_former", None)) is not None:
            self._call(release, current)

    def check_address(self, address: str) -> None:
        """Raise :class:`ConfigurationError` if the transport rejects ``address``.

        Call this before proposing the address, because it cannot be withdrawn from the log.
        """
        instance("address", address, str, optional=False)
        check = getattr(self._transport, "check_address", None)
        if address and check is not None:
            check(address)

    def reaches(self, name: str) -> bool:
        """Return whether the transport has an address for a node. False if it cannot be queried."""
        reaches = getattr(self._transport, "reaches", None)
        return reaches is not None and bool(reaches(NodeId.parse(name)))

    def without_address(self, names: Iterable[str]) -> list[str]:
        """Return the other nodes for which the transport has no address; none if it cannot be queried."""
        if not hasattr(self._transport, "reaches"):
            return []
        return sorted(name for name in names if name != self._name and not self.reaches(name))

    def _call(self, method: Callable[..., object], *args: object) -> None:
        try:
            method(*args)
        except BaseException as error:  # noqa: BLE001 - a user's transport may raise anything
            reraise_fatal(error)
            level = self._failing.level(anyio.current_time(), logging.ERROR)
            _log.log(level, "Raft transport %r failed", self._transport, exc_info=True)

    def __repr__(self) -> str:
        return f"<MessageRouter of {self._name} by {self._transport!r}>"
