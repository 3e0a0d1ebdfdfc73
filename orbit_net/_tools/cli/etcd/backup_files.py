"""Options and file handling shared by the commands that write and read backups."""

import glob
import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Annotated, BinaryIO, Final

import typer

from orbit_net._operations.backup.embedded import EmbeddedBackup
from orbit_net._operations.backup.file import BackupFile, open_backup
from orbit_net._orbit_node.node.backup.actor_records import count_actors
from orbit_net._orbit_node.node.backup.content import Backup, read_any_backup
from orbit_net._tools.cli.etcd.progress import Progress
from orbit_net._tools.cli.failure import CommandError
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.files import full_sync

_RUN_ID: Final = 8
"""Random bytes in the name of a temporary file."""

Bump = Annotated[
    int,
    typer.Option(min=1, max=10**15, metavar="N", help="Add so much to the revision and the log index."),
]


@contextmanager
def replacing(file: Path) -> Iterator[BinaryIO]:
    """Give a new temporary file, private to the user, that durably replaces ``file`` if the block succeeds.

    Each run has its own, and a locked file beside it. So a later run can delete those of a run that was killed.
    """
    files = LocalFiles()
    stem = f"{file.name}.{os.urandom(_RUN_ID).hex()}"
    try:
        _check_plain(file)
        _delete_abandoned(file)
        with _claim(file.with_name(f"{stem}.lock")) as part:
            with open(part, "xb", opener=lambda path, flags: os.open(path, flags, 0o600)) as writing:
                yield writing
                writing.flush()
                full_sync(writing.fileno())
            _check_plain(file)
            files.rename(part, file)
        files.sync_directory(file.absolute().parent)
    except ConnectionError:
        raise
    except OSError as error:
        raise CommandError(f"{file} cannot be written: {error.strerror or error}") from error


def _check_plain(file: Path) -> None:
    if file.is_symlink() or (file.exists() and not file.is_file()):
        raise CommandError(f"{file} cannot be written: it is a link, a folder or a device. Name a plain file")


@contextmanager
def _claim(lock_file: Path) -> Iterator[Path]:
    """Lock a run's temporary file, and give its path. Both files are deleted afterwards."""
    lock, part = LocalFiles().lock(lock_file), lock_file.with_suffix(".part")
    try:
        yield part
    finally:
        lock.release()
        for path in (part, lock_file):
            with suppress(OSError):  # it is gone, or this would hide the first error
                path.unlink()


def _delete_abandoned(file: Path) -> None:
    for lock_file in file.parent.glob(f"{glob.escape(file.name)}.{'[0-9a-f]' * 2 * _RUN_ID}.lock"):
        with suppress(OSError), _claim(lock_file):  # a running one has the lock
            pass


def read_file(file: Path) -> Backup | EmbeddedBackup:
    """Verify and read a backup. Raises :class:`CommandError` and :class:`DecodeError`."""
    with _reading(file) as progress:
        return read_any_backup(file, progress.update)


@contextmanager
def opened(file: Path, stack: ExitStack) -> Iterator[BackupFile]:
    """Verify a backup, and give its parts as they are read. ``stack`` closes it. Raises like :func:`read_file`."""
    with _reading(file) as progress:
        yield stack.enter_context(open_backup(file, progress.update))


@contextmanager
def _reading(file: Path) -> Iterator[Progress]:
    try:
        with Progress("verifying") as progress:
            yield progress
    except OSError as error:
        raise CommandError(f"{file} cannot be read: {error.strerror or error}") from error


def read_shards(file: Path) -> Backup:
    """Read like :func:`read_file`, for a command that needs the shards of ``OrbitNode`` instances."""
    backup = read_file(file)
    if isinstance(backup, EmbeddedBackup):
        raise CommandError(f"{file} is a backup of EmbeddedNode instances, and has no shards")
    return backup


def summary(backup: Backup | EmbeddedBackup) -> dict[str, int]:
    """Return the figures of a backup."""
    if isinstance(backup, EmbeddedBackup):
        return backup.summary()
    known: dict[str, int] = {}
    if (keyspace := backup.keyspace) is not None:
        keys = sum(1 for _ in backup.pairs())
        known |= {"revision": keyspace.revision, "keys": keys, "leases": len(keyspace.leases.seconds)}
    if backup.sections:
        known |= {"shards": len(backup.shards), "states": sum(len(section.states) for section in backup.sections)}
    if actors := count_actors(backup):
        known["actors"] = actors
    return known


def as_line(figures: Mapping[str, object]) -> str:
    """Return names and values as one line."""
    return ", ".join(f"{name} {value}" for name, value in figures.items())
