"""A snapshot that carries a log: an earlier snapshot, and the entries to apply after it.

``force-new-cluster`` continues at a much higher index, so that no fencing token repeats. Only a snapshot can skip
indexes, but that command does not have the program's state machine, and cannot take one. So it stores the old log as
the snapshot's data. A node restores it by applying the entries, with their old indexes. A compaction replaces it.

After the mark come a header, each entry's header and command, and then the earlier snapshot's data.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from struct import Struct
from typing import TYPE_CHECKING, Final

from grpclib.exceptions import GRPCError

from orbit_net._base.aio.user_errors import reraise_fatal
from orbit_net._transports.group.section import PieceReader
from orbit_net._transports.raft.applying.replay import apply_entry
from orbit_net._transports.raft.core.messages import Entry
from orbit_net.errors import StateMachineFailed

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from orbit_net._transports.group.state import SystemState
    from orbit_net._transports.raft.state_machine import AnyStateMachine

_log: Final = logging.getLogger("orbit_net.raft")

_KIND: Final = b"orbit-carried-log "
_MARK: Final = _KIND + b"1\n"
_HEADER: Final = Struct(">?Q")
"""Whether there is an earlier snapshot, and the number of entries."""
_ENTRY: Final = Struct(">QQI")
"""The term, the index and the size of the command."""
_PIECE: Final = 262_144


@dataclass(frozen=True, slots=True)
class CarriedLog:
    """The data to restore first, or None for a state machine's state at its start, and the entries after it."""

    state: Iterable[bytes] | None
    entries: Sequence[Entry] = ()

    def encode(self) -> Iterator[bytes]:
        """Yield the snapshot's data."""
        entries = [entry for entry in self.entries if entry.command]
        piece = bytearray(_MARK + _HEADER.pack(self.state is not None, len(entries)))
        for entry in entries:
            if len(piece) >= _PIECE:
                yield bytes(piece)
                piece.clear()
            piece += _ENTRY.pack(entry.term, entry.index, len(entry.command)) + entry.command
        yield bytes(piece)
        yield from self.state or ()

    @staticmethod
    def decode(data: Iterable[bytes]) -> CarriedLog:
        """Read a snapshot, whose ``state`` is an iterator. An ordinary one has no entries.

        Raises :class:`StateMachineFailed`.
        """
        reader = PieceReader(data)
        if reader.peek(len(_KIND)) != _KIND:
            return CarriedLog(reader.rest())
        if reader.read(len(_MARK)) != _MARK:
            raise StateMachineFailed("cannot restore the Raft snapshot: a newer version of orbit_net has written it")
        has_state, count = _HEADER.unpack(reader.read(_HEADER.size))
        entries = []
        for _ in range(count):
            term, index, size = _ENTRY.unpack(reader.read(_ENTRY.size))
            entries.append(Entry(term, index, reader.read(size)))
        return CarriedLog(reader.rest() if has_state else None, entries)


def replaying(machine: AnyStateMachine, system: SystemState, entries: Sequence[Entry]) -> Iterator[None]:
    """Apply the entries of a carried log, yielding after each. An exception is a command's result."""
    is_logged = False
    for entry in entries:
        try:
            apply_entry(machine, system, entry, system.record)
        except StateMachineFailed:
            raise
        except BaseException as error:  # noqa: BLE001 - a state machine may raise anything
            reraise_fatal(error)
            if not (is_logged or isinstance(error, GRPCError)):
                is_logged = True
                text = "applying Raft entry %d from before force-new-cluster raised %s, which counts as its result"
                _log.warning(text, entry.index, type(error).__name__, exc_info=error)
        yield
