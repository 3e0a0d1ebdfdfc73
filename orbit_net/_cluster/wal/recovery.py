"""WAL recovery: reads and verifies the segments, and truncates a torn final write."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._cluster.wal.batch import Batch, BrokenBatch, read_batch
from orbit_net._cluster.wal.directory import segment_name
from orbit_net._cluster.wal.segment import Segment
from orbit_net.errors import StorageDamaged

if TYPE_CHECKING:
    from orbit_net._cluster.wal.directory import LogDirectory
    from orbit_net._cluster.wal.high_water_mark import HighWaterMark
    from orbit_net._cluster.wal.manifest import Manifest


def recover(directory: LogDirectory, manifest: Manifest, mark: HighWaterMark) -> tuple[list[Batch], Segment]:
    """Return the current batches and the segment to append to. Raises :class:`StorageDamaged`."""
    _check_files(directory, manifest, mark)
    batches: list[Batch] = []
    last = manifest.segments[-1]
    number, checksum, size = manifest.segments[0].first - 1, manifest.segments[0].checksum, 0
    for info in manifest.segments:
        path = directory.path / segment_name(info.file)
        if (info.first, info.checksum) != (number + 1, checksum):
            raise StorageDamaged(
                f"the log segment {path} starts with write {info.first}, but the previous segment ends with {number}"
            )
        data, size = directory.read(path.name), 0
        while size < len(data):
            batch = read_batch(data, size, number + 1, checksum)
            if isinstance(batch, BrokenBatch):
                if batch.torn and info is last:
                    break
                raise StorageDamaged(f"{path} is damaged at byte {size} of {len(data)}: {batch.reason}")
            batches.append(batch)
            number, checksum, size = batch.number, batch.checksum, batch.end
    if number < mark.number:
        raise StorageDamaged(
            f"the log in {directory.path} ends with write {number}, but {mark.number} were acknowledged"
        )
    file = directory.open(segment_name(last.file))
    file.truncate(size)
    # Sync what a killed process may have left unsynced. The truncation must be durable too, or a crash in the next
    # write could leave old bytes after new ones.
    file.sync()
    return [batch for batch in batches if batch.number >= manifest.first], Segment(file, size, number, checksum)


def _check_files(directory: LogDirectory, manifest: Manifest, mark: HighWaterMark) -> None:
    """Raise :class:`StorageDamaged` if the files are from different logs or different points in time."""
    path = directory.path
    if mark.log_id != manifest.log_id:
        raise StorageDamaged(f"{path / 'mark'} and {path / 'manifest'} belong to different logs")
    if mark.generation > manifest.generation:
        raise StorageDamaged(
            f"{path / 'manifest'} is an old copy: it has generation {manifest.generation}, expected {mark.generation}"
        )
    there = directory.numbered()
    for name in sorted(manifest.files.difference(there)):
        raise StorageDamaged(f"{path / name} is missing")
    # A segment is listed in the manifest before it is written. (Checkpoint names sort before segment names.)
    for name in there:
        if name > segment_name(manifest.segments[-1].file) and directory.size(name):
            raise StorageDamaged(f"{path / name} is newer than {path / 'manifest'}")
