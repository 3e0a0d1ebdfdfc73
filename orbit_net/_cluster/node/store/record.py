"""The file ``store.json`` in a node's data folder: the identity of the state store that the node uses. Blocking."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

from orbit_net._cluster.state.identity import decode_identity
from orbit_net._cluster.wal import LocalFiles
from orbit_net._cluster.wal.directory import LogDirectory
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._cluster.state.identity import Identity

_FILE: Final = "store.json"


def has_recorded_identity(folder: Path) -> bool:
    """Return whether the folder has the file."""
    return os.path.lexists(folder / _FILE)


def recorded_identity(folder: Path) -> Identity | None:
    """Return the recorded identity, if there is one. Raises :class:`StorageError`."""
    path = folder / _FILE
    try:
        return decode_identity(path.read_bytes(), str(path)) if has_recorded_identity(folder) else None
    except OSError as error:
        raise StorageError(f"failed to read the identity of the state store: {error}") from None


def record_identity(folder: Path, identity: Identity | None) -> None:
    """Replace the file durably; None removes it. Raises :class:`StorageError`."""
    try:
        if identity is None:
            (folder / _FILE).unlink(missing_ok=True)
        else:
            LogDirectory(folder, LocalFiles()).replace(_FILE, identity.encode())
    except OSError as error:
        raise StorageError(f"failed to record the identity of the state store in {folder}: {error}") from None
