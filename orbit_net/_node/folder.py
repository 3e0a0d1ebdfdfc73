"""A node's data folder. Each log in it checks its own owner."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

from orbit_net._base.validation import invalid_argument
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.directory import make_directory
from orbit_net._transports.common.wal.folders import (
    ACTOR_CLASSES,
    NODE,
    RESTORING,
    check_folder,
    raft_folder,
    transaction_folder,
)
from orbit_net.errors import ConfigurationError, StorageError


class DataFolder:
    """The folder that the argument ``data`` names, and those of its logs. Raises :class:`ConfigurationError`."""

    def __init__(self, data: Any) -> None:
        self.path = _path_of(data)
        self.transactions = transaction_folder(self.path)
        self.raft = raft_folder(self.path)
        self.restoring = self.path / RESTORING
        """The file that exists while a backup is restored."""
        self.classes = self.path / ACTOR_CLASSES
        """The file that lists the actor classes which the node has run."""

    def check(self, *, has_logs: bool) -> None:
        """Refuse an ``OrbitNode``'s or half restored folder, and with logs a new one with unknown files. Blocks."""
        with suppress(OSError):  # the logs report a folder that is not accessible
            if (self.path / "homes" / "manifest").exists():
                raise ConfigurationError(f"{self.path} belongs to an OrbitNode: open it with that, or check data=")
            self._check_not_inside()
            if self.restoring.exists():
                raise StorageError(f"the restore into {self.path} was interrupted: delete that folder, and repeat it")
            if has_logs and not (self.transactions.exists() or self.raft.exists()):
                self._check_new()
            make_directory(self.path, LocalFiles())

    def _check_not_inside(self) -> None:
        """Refuse one log's folder within a data folder. It would pass for that of a bare part, without the other."""
        if self.path in (self.transactions, self.raft):
            parent = DataFolder(self.path.parent)
            logs = parent.transactions, parent.raft
            if self.path in logs and all(log.exists() for log in logs):
                raise ConfigurationError(f"{self.path} is only a part of a node's data: pass {parent.path} as data=")

    def _check_new(self) -> None:
        try:
            check_folder(self.path, NODE)
        except StorageError as error:
            raise StorageError(f"{error}. If these are your own files, pass a subfolder as data=") from error


def _path_of(data: Any) -> Path:
    if isinstance(data, str) and ("://" in data or data.startswith(("host=", "dbname="))):
        raise ConfigurationError("data must be the path of a folder: pass a connection string as shared_log=")
    try:
        if data not in ("", ":memory:"):  # an unset variable must not select the current folder
            return Path(data).expanduser().absolute()
    except (TypeError, RuntimeError):  # no path, or no such home folder
        pass
    raise invalid_argument("data", data, "the path of a folder on a durable disk")
