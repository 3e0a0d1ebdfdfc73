"""The streams of one connection that a call has left, and whose answers are of interest all the same."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.http2 import Connection as Wire
    from orbit_net._rpc.http2 import HeaderBlock


_REMEMBERED: Final = 1_024
"""Streams that are kept in mind: most have no answer, and stay until others come."""


class LeftStream(Protocol):
    """An :class:`orbit_net.net.Stream` that nobody wants any more."""

    @property
    def id(self) -> int:
        """Its number."""

    @property
    def ended(self) -> bool:
        """Whether its answer was received whole."""

    @property
    def failure(self) -> object:
        """Why it has none."""

    def release(self) -> None:
        """Let go of it."""


class LateAnswers:
    """Tells of answers that were under way when their streams were reset.

    Invariant: the streams here are those in ``awaited`` of the wire's state.
    """

    __slots__ = ("_awaited", "_by_id")

    def __init__(self, wire: Wire) -> None:
        self._by_id: dict[int, Callable[[HeaderBlock], None]] = {}
        self._awaited = wire.state.awaited

    def __len__(self) -> int:
        return len(self._by_id)

    def add(self, stream: LeftStream, on_answer: Callable[[HeaderBlock], None]) -> None:
        """Release a stream that nobody wants, and call ``on_answer(trailers)`` if the peer had answered it already.

        The call comes from the reader and must not block. It is about the last 1,024 streams of the connection.
        """
        # A hedged call sends a second attempt; the first answers OK, and the second is reset. The OK of the second is
        # on its way already: the server did the work twice. How dear hedging is can only be told from such answers.
        still_open = not stream.ended and stream.failure is None
        stream.release()
        if still_open:
            if len(self._by_id) >= _REMEMBERED:
                self._take(next(iter(self._by_id)))
            self._by_id[stream.id] = on_answer
            self._awaited.add(stream.id)

    def answered(self, stream_id: int, trailers: HeaderBlock) -> None:
        """The answer of a stream has arrived."""
        on_answer = self._take(stream_id)
        if on_answer is not None:
            on_answer(trailers)

    def _take(self, stream_id: int) -> Callable[[HeaderBlock], None] | None:
        self._awaited.discard(stream_id)
        return self._by_id.pop(stream_id, None)

    def __repr__(self) -> str:
        return f"<LateAnswers {len(self._by_id)} streams>"
