"""The way back: to the call that a request came by."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from orbit_net._cluster.raft.core.messages import AppendEntriesResponse, VoteResponse
from orbit_net._cluster.raft.waiters import Waiter

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._cluster.raft.core.messages import Message
    from orbit_net._cluster.raft.reply_queue import ReplyQueue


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
