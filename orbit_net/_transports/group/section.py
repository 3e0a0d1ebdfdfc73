"""The system state's section of a snapshot, which precedes the data of the state machine.

A log without system entries has no section, so its snapshots are the state machine's bytes alone. A section is a mark
and frames. Each frame is a length of four bytes and a JSON array, and the last one is ``["end", has_machine]``.
"""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_own_json, write_unicode_json
from orbit_net._transports.group.state import SystemState
from orbit_net.errors import StateMachineFailed

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterable, Iterator, Mapping

_KIND: Final = b"\0orbit-system-state "
_MARK: Final = _KIND + b"1\n"
_LENGTH: Final = 4
_FRAME: Final = 131_072
"""Characters after which a frame ends. Encoding or restoring one takes a few milliseconds."""


def section_of(state: SystemState, *, has_machine: bool) -> Iterator[bytes]:
    """Return the pieces of the state's section, which later entries do not change.

    Without ``has_machine``, no data of a state machine follows.
    """
    if not state.is_enabled:
        return iter(())
    # Copying a million references takes about 20 ms, which needs no copy-on-write.
    return section_with(frames_of(state.table.copy(), state.receipts.by_name.copy()), has_machine=has_machine)


def frames_of(rows: Mapping[str, str], receipts: Mapping[str, tuple[str, float, int, str]]) -> Iterator[bytes]:
    """Yield the frames of some rows and receipts. A section may have frames of both kinds in any order."""
    yield from _frames("rows", ((item, len(item[0]) + len(item[1])) for item in rows.items()))
    yield from _frames("receipts", (((name, *each), len(name) + len(each[-1]) + 50) for name, each in receipts.items()))


def section_with(frames: Iterable[bytes], *, has_machine: bool) -> Iterator[bytes]:
    """Return the pieces of the section that has these frames."""
    return chain([_MARK], frames, [_frame("end", has_machine)])


def has_section(start: bytes) -> bool:
    """Return whether a snapshot's data has a section, given its first piece."""
    return start.startswith(_KIND)


def _frames(kind: str, items: Iterable[tuple[tuple[Any, ...], int]]) -> Iterator[bytes]:
    """Yield the frames of items, which are given with their approximate sizes."""
    fields: list[Any] = []
    total = 0
    for item, size in items:
        fields += item
        total += size
        if total >= _FRAME:
            yield _frame(kind, *fields)
            fields, total = [], 0
    if fields:
        yield _frame(kind, *fields)


def _frame(*fields: Any) -> bytes:
    data = write_unicode_json(fields).encode()
    return len(data).to_bytes(_LENGTH) + data


class PieceReader:
    """Reads exact numbers of bytes from pieces of any size."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._buffer = b""
        self._start = 0

    def peek(self, size: int) -> bytes:
        """Return the next bytes, or fewer at the end."""
        while len(self._buffer) - self._start < size and (piece := next(self._pieces, None)) is not None:
            self._buffer, self._start = self._buffer[self._start :] + piece, 0
        return self._buffer[self._start : self._start + size]

    def read(self, size: int) -> bytes:
        """Return the next bytes. Raises :class:`StateMachineFailed` if there are fewer."""
        data = self.peek(size)
        if len(data) < size:
            raise StateMachineFailed("cannot restore the Raft snapshot: it is cut off")
        self._start += size
        return data

    def rest(self) -> Iterator[bytes]:
        """Return the unread pieces."""
        return chain(filter(None, [self._buffer[self._start :]]), self._pieces)


def read_section(data: Iterable[bytes]) -> Generator[None, None, tuple[SystemState, Iterator[bytes] | None]]:
    """Read a snapshot's section, yielding between steps. Raises :class:`StateMachineFailed`.

    Returns the state, and the data of the state machine, which is None if the snapshot's node has had none.
    """
    reader, state = PieceReader(data), SystemState()
    state.is_enabled = has_section(reader.peek(len(_KIND)))
    rest = yield from read_frames(reader, state.table.update, state.receipts.add)
    return state, rest


def read_frames(
    reader: PieceReader,
    add_rows: Callable[[Iterable[tuple[str, str]]], None],
    add_receipt: Callable[[str, str, float, int, str], None],
) -> Generator[None, None, Iterator[bytes] | None]:
    """Read like :func:`read_section`, but pass the rows and the receipts on. Returns the data of the state machine."""
    if not has_section(reader.peek(len(_KIND))):
        return reader.rest()
    if reader.read(len(_MARK)) != _MARK:
        raise StateMachineFailed("cannot restore the Raft snapshot: a newer version of orbit_net has written it")
    while True:
        kind, *fields = read_own_json(reader.read(int.from_bytes(reader.read(_LENGTH))).decode())
        values = iter(fields)
        if kind == "end":
            return reader.rest() if fields[0] else None
        if kind == "rows":
            add_rows(zip(values, values, strict=True))
        else:
            for receipt in zip(values, values, values, values, values, strict=True):
                add_receipt(*receipt)
        yield
