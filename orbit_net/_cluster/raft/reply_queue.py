"""Answers to one node that wait for the stream which its requests come by."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from orbit_net._base.aio.tasks import Signal
from orbit_net._cluster.raft.convert import message_to_proto

if TYPE_CHECKING:
    from orbit_net._cluster.raft.core.messages import Message
    from orbit_net.proto.orbit.consensus import PeerMessageProto
    from orbit_net.server import ServerStream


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
