"""One attempt of a hedged call."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from orbit_net._rpc.client.response import outcome_of, refusal_of
from orbit_net._rpc.client.retry.retry_state import read_pushback
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.hpack import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.stream import Failure, Stream
    from orbit_net.errors import OrbitError


class AttemptOwner(Protocol):
    """Whose attempt it is. Both methods are called by other tasks and must not block."""

    def begin_attempt(self, attempt: Attempt, connection: Connection) -> None:
        """Send ``attempt`` on ``connection``."""

    def notice(self, attempt: Attempt) -> None:
        """There is news of ``attempt``; to be judged later, and not in the task that brings it."""


class Attempt:
    """What one attempt knows: its place in the queue while it waits for a stream, then its stream, or why it has none.

    It is a :class:`PendingCall`, and the waiter of its stream, so ``begin``, ``refuse`` and
    ``set`` are called by other tasks and only take notice. ``number`` is how many attempts came before; ``tried`` are
    the connections that attempts of this call were sent on: a pick that can does better to avoid them.
    """

    __slots__ = (
        "_owner",
        "cause",
        "fields",
        "hash_key",
        "number",
        "refusal",
        "stream",
        "tried",
        "wait_for_ready",
        "waiting",
    )

    def __init__(
        self,
        owner: AttemptOwner,
        number: int,
        *,
        fields: Sequence[Field],
        hash_key: bytes | None,
        wait_for_ready: bool,
        tried: Sequence[Connection],
    ) -> None:
        self.number = number
        self.fields = fields
        self.hash_key = hash_key
        self.wait_for_ready = wait_for_ready
        self.tried = tried
        self.stream: Stream | None = None
        self.refusal: Failure | None = None
        self.cause: BaseException | None = None
        self.waiting = False
        self._owner = owner

    # --- called by the transport and the connection ----------------------------------------------

    def begin(self, connection: Connection) -> Stream | None:
        """Send the attempt on ``connection``; return its stream, None where it has not got one."""
        self.waiting = False
        self._owner.begin_attempt(self, connection)
        return self.stream

    def refuse(self, error: OrbitError) -> None:
        """Take notice that there is no connection."""
        self.refuse_by(refusal_of(error), error)

    def refuse_by(self, failure: Failure, cause: BaseException) -> None:
        """Take notice of why the attempt has not begun."""
        self.waiting = False
        self.refusal = failure
        self.cause = cause
        self._owner.notice(self)

    def set(self) -> None:
        """Something arrived on the stream."""
        self._owner.notice(self)

    # --- what the stream says --------------------------------------------------------------------

    @property
    def healthy(self) -> bool:
        """Whether the stream takes messages."""
        stream = self.stream
        return stream is not None and stream.failure is None and not stream.ended

    @property
    def unsent(self) -> int:
        """How many bytes the stream has queued; 0 without one."""
        return 0 if self.stream is None else self.stream.queued_bytes

    @property
    def answered(self) -> bool:
        """Whether this is an answer: response headers, which commit a call (gRFC A6), or OK without any."""
        stream = self.stream
        return stream is not None and (stream.headers is not None or self.succeeded)

    @property
    def succeeded(self) -> bool:
        """Whether the server has answered with OK."""
        stream = self.stream
        return stream is not None and stream.ended and outcome_of(stream.trailers, stream.headers).status is Status.OK

    @property
    def failed(self) -> Status | None:
        """The status that the attempt has failed with, None while it may still succeed."""
        stream = self.stream
        # It waits for a stream, or was refused one: there was no connection, or none that takes its headers.
        if stream is None:
            return None if self.refusal is None else self.refusal.status
        if stream.failure is not None:
            return stream.failure.status
        return outcome_of(stream.trailers, stream.headers).status if stream.ended else None

    @property
    def pushback(self) -> float | None:
        """The seconds that the server asks to wait, below 0 for "do not try again"."""
        stream = self.stream
        # Only a server that has ended the call in order can ask for something; a reset has no trailers.
        return None if stream is None or stream.failure is not None else read_pushback(stream.trailers)

    def release(self) -> None:
        """Let go of the stream, which is reset if it was still open."""
        stream, self.stream = self.stream, None
        if stream is not None:
            # Else the reset that follows would be news of this attempt, and the loser would be judged once more.
            stream.watch(None)
            stream.release()

    def __repr__(self) -> str:
        state = "waiting" if self.waiting else "refused" if self.stream is None else repr(self.stream)
        return f"<Attempt {self.number} {state}>"
