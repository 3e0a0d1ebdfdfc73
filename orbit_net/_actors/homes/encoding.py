"""Serializes transactional actor states, and the map of which node stores each shard of them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net._actors.homes.core import View
from orbit_net._actors.homes.record import Home
from orbit_net._actors.homes.starts import StartsReport
from orbit_net._transports.transactions.core.records import Kept, Known, Pruned, Stored
from orbit_net._transports.transactions.storage.encoding import decode_record, encode_record
from orbit_net._transports.transactions.storage.log import MemoryVoteLog
from orbit_net.errors import ConfigurationError, DecodeError
from orbit_net.model import NodeId
from orbit_net.proto.orbit.node import HomesView, ShardHome, Starts

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator


_CHUNK: Final = 65_536


def view_to_proto(view: View, starts: StartsReport | None = None) -> HomesView:
    """Return the message of a view. Only an exchange of views has ``starts``."""
    homes = [
        ShardHome(shard=str(shard), node=str(home.node), log_id=home.log_id, version=home.version)
        for shard, home in sorted(view.homes.items())
    ]
    message = HomesView(
        node=str(view.node), origin=view.origin, homes=homes, recorded=view.recorded, fresh=view.fresh, used=view.used
    )
    if starts is not None:
        message.starts = Starts(log_id=starts.log_id, announced=list(starts.announced), recorded=dict(starts.recorded))
    return message


def starts_from_proto(message: HomesView) -> StartsReport:
    """Return the report of starts in a message."""
    starts = message.starts or Starts()
    return StartsReport(starts.log_id, tuple(starts.announced), dict(starts.recorded))


def view_from_proto(message: HomesView | None) -> View:
    """Return the view in a message. Raises :class:`DecodeError`."""
    if message is None or not message.homes:
        raise DecodeError("invalid shard map of transactional state: HomesView.homes is empty")
    try:
        homes = {
            NodeId.parse(one.shard): Home(NodeId.parse(one.node), one.log_id, one.version) for one in message.homes
        }
        return View(NodeId.parse(message.node), homes, message.origin, message.recorded, message.fresh, message.used)
    except ConfigurationError as error:
        raise DecodeError(f"invalid node name in the shard map of transactional state: {error}") from error


def rechunk(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the same bytes in chunks that fit into a message."""
    buffer = bytearray()
    for piece in pieces:
        buffer += piece
        while len(buffer) >= _CHUNK:
            yield bytes(buffer[:_CHUNK])
            del buffer[:_CHUNK]
    if buffer:
        yield bytes(buffer)


def encode_states(stored: Stored) -> Iterator[bytes]:
    """Yield states and history as chunks of vote log records, one record per line."""

    def records() -> Iterator[Pruned | Kept | Known]:
        yield from (Pruned(*log, horizon) for log, horizon in stored.horizons.items())
        yield from (Kept(*each) for each in stored.states.items())
        yield from (Known(*name) for name in stored.applied)

    return rechunk(encode_record(record) + b"\n" for record in records())


def decode_states(chunks: Iterable[bytes]) -> Stored:
    """Return what :func:`encode_states` was given. Raises :class:`DecodeError`."""
    *lines, rest = b"".join(chunks).split(b"\n")
    log = MemoryVoteLog()
    try:
        if rest:
            raise ValueError("the last record of the transactional state is incomplete")
        for record in map(decode_record, lines):
            if not isinstance(record, Kept | Known | Pruned):
                raise TypeError(type(record).__name__)
            log.write([record])
    except (LookupError, TypeError, ValueError, AttributeError) as error:
        raise DecodeError(f"the transactional state has an invalid record ({type(error).__name__})") from error
    return log.load()
