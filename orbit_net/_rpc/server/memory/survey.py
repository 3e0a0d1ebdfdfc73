"""Adds up the memory that a server's open calls hold, for each connection."""
# ruff: noqa: SLF001 - the buffers of a stream are not part of its public API

from __future__ import annotations

from collections import Counter
from functools import cache
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from orbit_net._rpc.codec.generators.expansion import expansion_of
from orbit_net._rpc.codec.meter import SMALL
from orbit_net._rpc.transport.stream import Stream

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.server.memory.claim import Claim
    from orbit_net._rpc.server.stream import CallStream

_MESSAGE_OVERHEAD: Final = 48
"""Bytes of the object that holds a buffered message. Tiny messages take ten times their flow-control credit."""
_CALL_OVERHEAD: Final = 16_384
"""Bytes of an open call's task and objects. Only the worst case has them, since no waiting would free any."""
_WORST_LARGE: Final = 4
"""The most by which an estimate is too low: one character beyond U+FFFF makes a string take four bytes for each."""


class OpenCall(Protocol):
    """The attributes of a server's call that say what its handler holds."""

    cancelled: bool
    message_size: int
    _request_type: Any


class Holding(NamedTuple):
    """The bytes that one call holds: an estimate, and the ``worst`` case."""

    stream: CallStream
    buffered: int
    decoded: int
    total: int
    worst: int


class Survey:
    """The memory of the calls that have not been cancelled, at one moment. A cancelled one is about to free its own.

    Attributes:
        used: The estimated total.
        worst: The total in the worst case.
        decoded: The part of ``used`` that handlers hold, which no progress of other messages frees.
        guests: The part of ``used`` that comes from the reserve.
        by_connection: ``used`` for each connection.
    """

    def __init__(self, calls: Mapping[CallStream, OpenCall], claims: Mapping[CallStream, Claim]) -> None:
        self.holdings: dict[CallStream, Holding] = {}
        self._expansion_of = cache(expansion_of)
        self.used = 0
        self.worst = 0
        self.decoded = 0
        self.guests = 0
        self.by_connection: Counter[object] = Counter()
        for stream, call in calls.items():
            if not call.cancelled:
                self._add(stream, call, claims.get(stream))

    def _add(self, stream: CallStream, call: OpenCall, claim: Claim | None) -> None:
        buffered = total = stream._buffered + len(stream.inbox) * _MESSAGE_OVERHEAD
        if claim is not None:
            total += claim.working
        if claim is None or call.message_size <= SMALL:
            decoded = call.message_size  # its decoder has counted nothing
            worst = total + decoded * self._expansion_of(call._request_type)
        else:
            decoded = claim.decoded if claim.is_message_held else 0
            # The handler may have kept a part of it.
            worst = total + max(claim.decoded, call.message_size * _WORST_LARGE)
        total += decoded
        worst += _CALL_OVERHEAD
        self.holdings[stream] = Holding(stream, buffered, decoded, total, worst)
        self.used += total
        self.worst += worst
        self.decoded += decoded
        self.by_connection[connection_of(stream)] += total
        if claim is not None and claim.is_guest:
            self.guests += total if claim.admitted_at is None else max(total, claim.wanted)

    def largest_first(self) -> list[Holding]:
        """Return the calls of the connection that may hold most, then those of the next; within one, the largest."""
        worst: Counter[object] = Counter()
        for stream, holding in self.holdings.items():
            worst[connection_of(stream)] += holding.worst

        def size(holding: Holding) -> tuple[int, int]:
            return worst[connection_of(holding.stream)], holding.worst

        return sorted(self.holdings.values(), key=size, reverse=True)


def connection_of(stream: CallStream) -> object:
    """Return an object that the calls of one connection share, in every protocol."""
    return stream.connection.writer


def is_starved(stream: Any) -> bool:
    """Return whether a message is half received, and the client is free to send more of it."""
    if not isinstance(stream, Stream):
        return bool(stream._waiting and stream._buffered)
    wire = stream.connection.wire
    state = wire.streams.get(stream.id)
    if state is None or not state.deframer.missing:
        return False
    return state.receive_window.available > 0 and wire.state.window.available > 0
