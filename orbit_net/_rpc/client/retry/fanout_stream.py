"""What stands in the place of a call's stream while several attempts run: it sends to all, and waits for the first."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

import anyio

from orbit_net.errors import LocalProtocolError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.client.retry.call_stream import CallStream
    from orbit_net._rpc.transport.stream import Failure, Stream


class Fanout(Protocol):
    """The attempts that a stream stands for. Nothing here waits."""

    @property
    def stream(self) -> CallStream | None:
        """The stream of the call: the chosen attempt's, once one was chosen."""

    @property
    def committed(self) -> bool:
        """Whether the call cannot keep its messages any more, so that it has to go on with one attempt."""

    def review(self) -> bool:
        """Decide by what has arrived, if anything has; whether there is nothing left to wait for."""

    def commit(self) -> None:
        """Go on with one attempt."""

    def running(self) -> list[Stream]:
        """Return the streams that take messages."""

    def let_go(self) -> None:
        """Reset all attempts, and plan no more."""


class FanoutStream:
    """The streams of a hedged call, in the shape of one that has received nothing yet.

    Receiving returns None when one attempt was chosen: the call looks for its stream again then, and finds that one. It
    never waits for room: what is queued on each attempt is bounded by the replay buffer of the call, and the call that
    outgrows it goes on with one attempt. At most one task may wait to receive.
    """

    __slots__ = ("_fanout", "_waiter", "failure")

    headers: Final = None
    trailers: Final = None
    ended: Final = False
    meter: Final = None
    inbox: Final[Sequence[bytes]] = ()

    def __init__(self, fanout: Fanout) -> None:
        self.failure: Failure | None = None
        self._fanout = fanout
        self._waiter: anyio.Event | None = None

    async def arrival(self) -> None:
        """Wait until an attempt was chosen, or the call has failed.

        Cancellation: nothing is lost; the next call waits again.
        """
        fanout = self._fanout
        if self._waiter is not None:
            raise LocalProtocolError("another task is already receiving from this call")
        while not fanout.review():
            event = self._waiter = anyio.Event()
            try:
                await event.wait()
            finally:
                self._waiter = None
                # For the others too. The first attempt is answered, this task is woken and, before it runs, cancelled:
                # nobody else was woken for the answer, and the other attempts would run on in their servers.
                fanout.review()

    @property
    def awaited(self) -> bool:
        """Whether a task waits for the decision."""
        return self._waiter is not None

    def wake(self) -> None:
        """Let the receiving task look again."""
        if self._waiter is not None:
            self._waiter.set()

    async def receive(self) -> bytes | None:
        """Wait until an attempt was chosen, and return None."""
        await self.arrival()
        return None

    def send(self, message: bytes, *, end: bool = False) -> bool:
        """Queue a message on every attempt; on one only, if the call cannot keep it for the others."""
        fanout = self._fanout
        fanout.review()
        # gRFC A6, "Memory Management: Buffering": a call that outgrows its buffer is committed. Which of the attempts
        # that are under way stays has to be said now, or this message would be sent on all and kept for none.
        if fanout.committed:
            fanout.commit()
            stream = fanout.stream
            return stream is None or stream.failure is not None or stream.ended or stream.send(message, end=end)
        for stream in fanout.running():
            stream.send(message, end=end)
        return True

    def send_end(self) -> None:
        """Queue the end of the request on every attempt, or on the one that was chosen."""
        fanout = self._fanout
        fanout.review()
        stream = fanout.stream
        if stream is not self:
            if stream is not None and stream.failure is None and not stream.ended:
                stream.send_end()
            return
        for stream in fanout.running():
            stream.send_end()

    async def room(self) -> None:
        """Wait for room on the attempt that was chosen."""
        stream = self._fanout.stream
        # Before the choice there is nothing to wait for: no attempt has more in its queue than the replay buffer keeps.
        if stream is not None and stream is not self:
            await stream.room()

    def reset(self, error_code: int) -> None:
        """Abandon all attempts at once."""
        for stream in self._fanout.running():
            stream.reset(error_code)

    def fail(self, failure: Failure) -> None:
        """End the call from our side."""
        self.failure = failure
        self.wake()

    def release(self) -> None:
        """Say that the call is over: all attempts are reset."""
        self._fanout.let_go()

    def __repr__(self) -> str:
        return f"<FanoutStream of {self._fanout!r}>"
