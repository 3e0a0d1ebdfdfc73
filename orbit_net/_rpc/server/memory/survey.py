"""Adds up the memory that a server's open calls hold, for each connection."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from orbit_net._rpc.transport.stream import ConnectionStream

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._rpc.server.memory.claim import Claim
    from orbit_net._rpc.server.stream import CallStream

_MESSAGE_OVERHEAD: Final = 48
"""Bytes of the object that holds a buffered message. Tiny messages take ten times their flow-control credit."""
CALL_OVERHEAD: Final = 16_384
"""Bytes of an open call's task and objects. They count only in danger, since no waiting would free any."""


class OpenCall(Protocol):
    """The attributes of a server's call that say what its handler holds."""

    cancelled: bool
    message_size: int


class Holding(NamedTuple):
    """The estimated bytes of one call. See :class:`Survey`, whose ``used`` is the sum of ``total``."""

    stream: CallStream
    buffered: int
    decoded: int
    total: int
    held: int
    dropped: int


class Survey:
    """The memory of the calls that have not been cancelled, at one moment. A cancelled one is about to free its own.

    Attributes:
        used: The estimated total that counts against the budget.
        held: The total that counts in danger. It adds the calls themselves, and the surplus of measured messages.
        dropped: The memory of the calls' last messages that handlers no longer reference.
        decoded: The part of ``used`` that handlers hold, which no progress of other messages frees.
        guests: The part of ``used`` that comes from the reserve.
        by_connection: ``used`` for each connection.
    """

    def __init__(self, calls: Mapping[CallStream, OpenCall], claims: Mapping[CallStream, Claim]) -> None:
        self.holdings: dict[CallStream, Holding] = {}
        self.used = 0
        self.held = 0
        self.dropped = 0
        self.decoded = 0
        self.guests = 0
        self.by_connection: Counter[object] = Counter()
        for stream, call in calls.items():
            if not call.cancelled:
                self._add(stream, call, claims.get(stream))

    def _add(self, stream: CallStream, call: OpenCall, claim: Claim | None) -> None:
        buffered = total = stream.buffered + len(stream.inbox) * _MESSAGE_OVERHEAD
        if claim is not None:
            total += claim.working
        decoded = dropped = surplus = 0
        if claim is None or claim.encoded != call.message_size:
            decoded = call.message_size  # a small message that was not measured
        elif claim.is_message_held:
            decoded = claim.decoded
            surplus = claim.surplus
        else:
            dropped = claim.decoded + claim.surplus
        total += decoded
        held = total + surplus + CALL_OVERHEAD
        self.holdings[stream] = Holding(stream, buffered, decoded, total, held, dropped)
        self.used += total
        self.held += held
        self.dropped += dropped
        self.decoded += decoded
        self.by_connection[connection_of(stream)] += total
        if claim is not None and claim.is_guest:
            self.guests += total if claim.admitted_at is None else max(total, claim.wanted)

    def largest_first(self, kept_share: float) -> list[tuple[CallStream, int]]:
        """Return the calls of the connection that holds most, then those of the next; within one, the largest first.

        Each comes with the bytes that its end would free, if its handler has ``kept_share`` of a dropped message.
        """
        calls = []
        connections: Counter[object] = Counter()
        for stream, holding in self.holdings.items():
            size = holding.held + int(holding.dropped * kept_share)
            calls.append((stream, size))
            connections[connection_of(stream)] += size
        return sorted(calls, key=lambda call: (connections[connection_of(call[0])], call[1]), reverse=True)


def connection_of(stream: CallStream) -> object:
    """Return an object that the calls of one connection share, in every protocol."""
    return stream.connection.writer


def is_starved(stream: Any) -> bool:
    """Return whether a message is half received, and the client is free to send more of it."""
    if not isinstance(stream, ConnectionStream):
        return bool(stream.is_waiting and stream.buffered)
    wire = stream.connection.wire
    state = wire.streams.get(stream.id)
    if state is None or not state.deframer.missing:
        return False
    return state.receive_window.available > 0 and wire.state.window.available > 0
