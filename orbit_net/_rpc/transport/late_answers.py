"""Tracks responses that arrive after a hedged attempt was cancelled, for the hedging statistics."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.http2 import Connection as Wire
    from orbit_net._rpc.http2 import HeaderBlock
    from orbit_net._rpc.transport.stream import Stream


_MAX_TRACKED: Final = 1_024
"""The number of abandoned streams tracked per connection. Most never get a response."""


class LateAnswers:
    """Reports responses that were in flight when their streams were reset.

    Invariant: the stream IDs here equal ``wire.state.awaited``.
    """

    __slots__ = ("_awaited", "_by_id")

    def __init__(self, wire: Wire) -> None:
        self._by_id: dict[int, Callable[[HeaderBlock], None]] = {}
        self._awaited = wire.state.awaited

    def __len__(self) -> int:
        return len(self._by_id)

    def add(self, stream: Stream, on_answer: Callable[[HeaderBlock], None]) -> None:
        """Release an abandoned stream, and call ``on_answer(trailers)`` if its response still arrives.

        The callback runs in the reader and must not block.
        """
        # Only such responses show that a cancelled hedge made the server do the work twice.
        still_open = not stream.ended and stream.failure is None
        stream.release()
        if still_open:
            if len(self._by_id) >= _MAX_TRACKED:
                self._take(next(iter(self._by_id)))
            self._by_id[stream.id] = on_answer
            self._awaited.add(stream.id)

    def answered(self, stream_id: int, trailers: HeaderBlock) -> None:
        """Handle the late trailers of a stream."""
        on_answer = self._take(stream_id)
        if on_answer is not None:
            on_answer(trailers)

    def _take(self, stream_id: int) -> Callable[[HeaderBlock], None] | None:
        self._awaited.discard(stream_id)
        return self._by_id.pop(stream_id, None)

    def __repr__(self) -> str:
        return f"<LateAnswers {len(self._by_id)} streams>"
