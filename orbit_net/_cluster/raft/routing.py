"""Which way a message takes to another node: back by the call that a request came by, or by the transport."""

from __future__ import annotations

import logging
from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._base.aio.tasks import Signal
from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.validation import instance
from orbit_net._cluster.raft.convert import message_to_proto
from orbit_net._cluster.raft.core.messages import AppendEntriesResponse, VoteResponse
from orbit_net._cluster.raft.waiters import Waiter
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._cluster.raft.core.messages import Message
    from orbit_net._cluster.raft.transport import RaftTransport
    from orbit_net.proto.orbit.consensus import PeerMessageProto
    from orbit_net.server import ServerStream

_log: Final = logging.getLogger("orbit_net.raft")


_LOCAL_CONTEXT: Final = 1 << 62
"""Numbers from here on belong to calls that wait here for their answer; a leader's rounds never get so far."""
_TIMEOUT: Final = 5.0
"""Seconds that a call waits for the core; by then its leader or candidate has long asked again."""
_SLOWEST_DISK: Final = 10_000_000
"""Bytes a second: what a snapshot may take longer, for its answer comes when it is stored."""


class ReplyRouter:
    """Finds the call that an answer belongs to: one that waits for just this answer, or the sender's open exchange."""

    def __init__(self) -> None:
        self._replies: dict[str, ReplyQueue] = {}
        self._asked: dict[int, Waiter] = {}
        self._context = _LOCAL_CONTEXT

    def attach(self, node: str, replies: ReplyQueue) -> None:
        """Send the answers for ``node`` over the call that its messages come by."""
        self._replies[node] = replies

    def detach(self, node: str, replies: ReplyQueue) -> None:
        """The call has ended."""
        if self._replies.get(node) is replies:  # else a new call came before the old one was seen to end
            del self._replies[node]

    async def ask(self, message: Any, receive: Callable[[Message], None], *, size: int = 0) -> Message:
        """Hand in a request that came by a call of its own, and wait for the answer.

        ``size`` are the bytes that have to be stored before there is one.
        """
        self._context += 1
        context = self._context
        waiter = self._asked[context] = Waiter()
        receive(replace(message, context=context))
        try:
            with anyio.fail_after(_TIMEOUT + size / _SLOWEST_DISK):
                answer: Message = replace(await waiter.wait(), context=message.context)
        except TimeoutError as error:
            raise GRPCError(Status.UNAVAILABLE, f"{message.target} has no answer") from error
        finally:
            del self._asked[context]
        return answer

    def close(self, error: GRPCError) -> None:
        """Tell the calls that wait that no answer will come."""
        for waiter in self._asked.values():
            waiter.fail(error)

    def send(self, message: Message) -> bool:
        """Send an answer if its call is still there; return whether that was, or needs no, sending."""
        if not isinstance(message, VoteResponse | AppendEntriesResponse):
            return False
        # A unary call has no stream to send on, and a node may have several open: the number tells which of them asked.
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
    """Answers on their way back over the call that the requests came by; a full queue drops."""

    def __init__(self) -> None:
        self._queue: deque[Message] = deque()
        self._more = Signal()

    def put(self, message: Message) -> None:
        """Queue an answer."""
        # A leader that misses an answer sends its request again, and has a newer one then.
        if len(self._queue) < _LIMIT:
            self._queue.append(message)
            self._more.set()

    async def send_all(self, stream: ServerStream[PeerMessageProto, PeerMessageProto]) -> None:
        """Send what is queued, for as long as the call lives."""
        while True:
            while self._queue:
                await stream.send_message(message_to_proto(self._queue.popleft()))
            await self._more.wait()


class MessageRouter:
    """Sends what the core of the node ``name`` says. A transport that fails has lost a message, as messages may be."""

    def __init__(self, name: str, replies: ReplyRouter, transport: RaftTransport) -> None:
        self._name = name
        self._replies = replies
        self._transport = transport
        self._addresses: dict[str, str] = {}
        self._failing = LogRateLimiter(OUTAGE)

    def send(self, message: Message) -> None:
        """Send answers by the way the request came, if it is still there, and the rest by the transport."""
        if not self._replies.send(message):
            self._call(self._transport.send, message)

    def update_addresses(self, addresses: Iterable[tuple[str, str]]) -> None:
        """Have the transport reach the members where they are now, if that is new."""
        now = dict(addresses)
        if now == self._addresses:
            return
        self._addresses = now
        for name, address in self._addresses.items():
            if name != self._name:
                self._call(self._transport.update_node_address, NodeId.parse(name), address)

    def check_address(self, address: str) -> None:
        """Raise :class:`ConfigurationError` for an address at which the transport can reach nobody, if it can tell.

        To be asked before the address is proposed: once it is in the log, all members have it.
        """
        instance("address", address, str, optional=False)
        check = getattr(self._transport, "check_address", None)
        if address and check is not None:
            check(address)

    def reaches(self, name: str) -> bool:
        """Whether the transport was told where a node is, if it can tell."""
        reaches = getattr(self._transport, "reaches", None)
        return reaches is not None and bool(reaches(NodeId.parse(name)))

    def _call(self, method: Callable[..., object], *args: object) -> None:
        try:
            method(*args)
        except BaseException as error:  # noqa: BLE001 - a transport may be a user's
            reraise_fatal(error)
            level = self._failing.level(anyio.current_time(), logging.ERROR)
            _log.log(level, "%r failed", self._transport, exc_info=True)

    def __repr__(self) -> str:
        return f"<MessageRouter of {self._name} by {self._transport!r}>"
