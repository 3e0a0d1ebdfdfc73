"""Reads Raft data directories in the first on-disk format (format 1), to migrate them.

The files ``state`` and ``snapshot`` hold one record each. The segment files ``log-N`` hold one record for each batch of
entries. A record consists of a magic number, a length, a CRC-32 and the content. Unlike the current format, format 1
has no manifest file.
"""

from __future__ import annotations

import re
import struct
import zlib
from typing import TYPE_CHECKING, Final

from orbit_net._base.strict_json import TooDeepError, read_json
from orbit_net._transports.common.wal.directory import NUMBERED, LogDirectory
from orbit_net._transports.common.wal.folders import RAFT, decoding, names_in
from orbit_net._transports.raft.core.membership import Membership
from orbit_net._transports.raft.core.messages import Entry, HardState, Snapshot
from orbit_net._transports.raft.storage.encoding import decode_entries, decode_membership
from orbit_net._transports.raft.storage.memory import Recovered
from orbit_net.errors import DecodeError, StorageCorrupted, StorageError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from orbit_net._transports.common.wal import Files


_HEAD: Final = struct.Struct("<4sII")
_MARK: Final = b"\xa7RfT"
_SEGMENT: Final = re.compile(r"log-\d{12}")
_SMALL: Final = re.compile(r"(state|snapshot)(\.new)?")
_PIECE: Final = 1_048_576


def find_originals(folder: Path, files: Files) -> list[str]:
    """Return the names in ``folder`` that format 1 uses for data."""
    return [name for name in names_in(folder, files) if _SEGMENT.fullmatch(name) or _SMALL.fullmatch(name)]


def is_format1(folder: Path, files: Files) -> bool:
    """Return whether ``folder`` has files of format 1, and no record log, not even one that has lost its manifest."""
    names = names_in(folder, files)
    if "manifest" in names:
        return False
    directory = LogDirectory(folder, files)
    # A release without the migration leaves an empty mark when it fails to open format 1.
    if "mark" in names and directory.size("mark"):
        return False
    starts = [directory.read(name, len(_MARK)) for name in filter(NUMBERED.fullmatch, names)]
    if any(start.startswith(b"\xa7Lg") for start in starts):
        return False
    return "state" in names or "snapshot" in names or _MARK in starts


def read_format1(folder: Path, files: Files) -> Recovered:
    """Return what a directory of format 1 holds, without changing it. Raises :class:`StorageError`."""
    directory, names = LogDirectory(folder, files), find_originals(folder, files)
    hard_state, snapshot = HardState(), Snapshot()
    with decoding(folder, RAFT):
        if "state" in names:
            fields = read_json(_only_record(directory, "state"))
            hard_state = HardState(fields["term"], fields["vote"])
        if "snapshot" in names:
            head, _, data = _only_record(directory, "snapshot").partition(b"\n")
            fields = read_json(head)
            membership = decode_membership(fields["membership"].encode()) or Membership()
            pieces = [data[at : at + _PIECE] for at in range(0, len(data), _PIECE)]
            snapshot = Snapshot(fields["index"], fields["term"], membership, pieces)
        entries = _read_entries(directory, list(filter(_SEGMENT.fullmatch, names)))
    if entries and entries[-1].term > hard_state.term:
        raise _damaged(folder, f"it has entries of term {entries[-1].term}, but its stored current term is lower")
    entries = _following(snapshot, entries, folder)
    for entry in entries:
        if entry.index > snapshot.index and entry.command:
            _check_command(entry, folder)
    return Recovered(hard_state, snapshot, tuple(entries), empty=False)


def _only_record(directory: LogDirectory, name: str) -> bytes:
    data = directory.read(name)
    if not data.startswith(_MARK):
        raise DecodeError(f"the Raft file {name} does not start with the magic bytes of storage format 1")
    content = _record_at(data, 0)
    if content is None or _HEAD.size + len(content) != len(data):
        raise _damaged(directory.path / name, "its checksum is wrong")
    return content


def _read_entries(directory: LogDirectory, segments: list[str]) -> list[Entry]:
    entries: list[Entry] = []
    for name in segments:
        path = directory.path / name
        for record in _records(directory.read(name), path, last=name == segments[-1]):
            batch = decode_entries(record)
            if entries:
                if batch[0].index > entries[-1].index + 1:
                    raise _damaged(path, f"entry {batch[0].index} follows {entries[-1].index}, so a segment is missing")
                del entries[max(0, batch[0].index - entries[0].index) :]  # a leader overwrote them (Raft §5.3)
            entries += batch
    return entries


def _records(data: bytes, path: Path, *, last: bool) -> Iterator[bytes]:
    """Yield the records of a segment. Only the end of the last segment can be a torn write, which is skipped."""
    at = 0
    while at < len(data):
        content = _record_at(data, at)
        if content is None:
            later = (found.start() for found in re.compile(_MARK).finditer(data, at + 1))
            if not last or any(_record_at(data, start) is not None for start in later):
                raise _damaged(path, f"the record at byte {at} of {len(data)} is invalid")
            return
        yield content
        at += _HEAD.size + len(content)


def _record_at(data: bytes, at: int) -> bytes | None:
    if len(data) - at < _HEAD.size:
        return None
    mark, length, checksum = _HEAD.unpack_from(data, at)
    content = data[at + _HEAD.size : at + _HEAD.size + length]
    return content if mark == _MARK and len(content) == length and zlib.crc32(content, length) == checksum else None


def _following(snapshot: Snapshot, entries: list[Entry], folder: Path) -> list[Entry]:
    """Return the entries, or none if a crash came between installing a leader's snapshot and removing the old log."""
    if not entries or entries[-1].index < snapshot.index:
        return []
    first = entries[0].index
    if first > snapshot.index + 1:
        raise _damaged(folder, f"the entries between the snapshot at {snapshot.index} and {first} are missing")
    if first <= snapshot.index and entries[snapshot.index - first].term != snapshot.term:
        return []
    return entries


def _check_command(entry: Entry, folder: Path) -> None:
    """Refuse a command that format 1 applied and that this version would skip because it is nested too deeply."""
    try:
        read_json(entry.command, allow_nan=True)
    except TooDeepError as error:
        raise StorageError(
            f"cannot migrate {folder} from format 1: the command of entry {entry.index} cannot be read "
            f"({error}). Nothing was changed. With the old release, replace the value and run until the next snapshot"
        ) from error
    except ValueError:
        pass  # it is not JSON, so it never had an effect


def _damaged(path: Path, reason: str) -> StorageCorrupted:
    return StorageCorrupted(
        f"cannot migrate {path} from format 1, it is damaged: {reason}. Nothing was changed. If the other nodes have "
        "the data, move the directory away and start this node with an empty one"
    )
