"""Reading the segments of a log at its start: the end that a crash has torn is cut, everything else has to be there."""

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
    """Return the batches that are not forgotten, and the segment to go on with. Raises :class:`StorageDamaged`."""
    _check_files(directory, manifest, mark)
    batches: list[Batch] = []
    last = manifest.segments[-1]
    number, checksum, size = manifest.segments[0].first - 1, manifest.segments[0].checksum, 0
    for info in manifest.segments:
        path = directory.path / segment_name(info.file)
        if (info.first, info.checksum) != (number + 1, checksum):
            raise StorageDamaged(f"{path} begins with write {info.first}, but {number} is the last one before it")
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
        raise StorageDamaged(f"{directory.path} ends with write {number}, but {mark.number} were acknowledged")
    file = directory.open(segment_name(last.file))
    file.truncate(size)
    # Of what a killed process has written nobody knows whether the disk has it; and were the cut not durable, a crash
    # during the next write could leave the old end behind the new beginning.
    file.sync()
    return [batch for batch in batches if batch.number >= manifest.first], Segment(file, size, number, checksum)


def _check_files(directory: LogDirectory, manifest: Manifest, mark: HighWaterMark) -> None:
    """Raise :class:`StorageDamaged` for files that are not of one log and one moment."""
    path = directory.path
    if mark.log_id != manifest.log_id:
        raise StorageDamaged(f"{path / 'mark'} is not of the log that {path / 'manifest'} is of")
    if mark.generation > manifest.generation:
        raise StorageDamaged(f"{path / 'manifest'} is an old copy: {manifest.generation} of {mark.generation}")
    there = directory.numbered()
    for name in sorted(manifest.files.difference(there)):
        raise StorageDamaged(f"{path / name} is missing")
    # The manifest names a segment before anything is written to it. (Names of checkpoints come before all of these.)
    for name in there:
        if name > segment_name(manifest.segments[-1].file) and directory.size(name):
            raise StorageDamaged(f"{path / name} is newer than {path / 'manifest'}")
