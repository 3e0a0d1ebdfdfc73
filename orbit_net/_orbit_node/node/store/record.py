"""A node's records of its state store, in its data folder. Blocking.

``store.json`` has the store's identity. ``.last-save.json`` has the node's latest save in that identity's generation. A
later generation makes that file obsolete: a store that has lost the save has lost the generation too.
"""

from __future__ import annotations

import os
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.strict_json import read_json, write_json
from orbit_net._orbit_node.stores.identity import decode_identity
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.directory import LogDirectory
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._orbit_node.stores.identity import Identity

_FILE: Final = "store.json"
_LAST_SAVE: Final = ".last-save.json"
"""Hidden, because earlier releases may reject a data folder with any other unknown name."""


def has_recorded_identity(folder: Path) -> bool:
    """Return whether the folder has ``store.json``."""
    return os.path.lexists(folder / _FILE)


def recorded_identity(folder: Path) -> Identity | None:
    """Return the recorded identity, if there is one. Raises :class:`StorageError`."""
    path = folder / _FILE
    try:
        return decode_identity(path.read_bytes(), str(path)) if has_recorded_identity(folder) else None
    except OSError as error:
        raise StorageError(f"failed to read the identity of the state store: {error}") from None


def record_identity(folder: Path, identity: Identity | None) -> None:
    """Replace ``store.json`` durably; None removes it. Raises :class:`StorageError`."""
    directory = LogDirectory(folder, LocalFiles())
    try:
        if identity is None:
            _remove(directory, _FILE)
        else:
            directory.replace(_FILE, identity.encode())
        _remove(directory, _LAST_SAVE)  # after a rollback, its generation would come again
    except OSError as error:
        reason = with_remedy(error, "try again")
        raise StorageError(f"failed to record the identity of the state store in {folder}: {reason}") from None


def _remove(directory: LogDirectory, name: str) -> None:
    """Remove a file durably, if it exists."""
    with suppress(FileNotFoundError):
        (directory.path / name).unlink()
        directory.sync()


def recorded_save(folder: Path, identity: Identity) -> tuple[str, int] | None:
    """Return the actor and version of the latest save. A damaged or newer file is ignored: it is only evidence."""
    with suppress(OSError, ValueError):
        match read_json((folder / _LAST_SAVE).read_text("utf-8")):
            case {
                "format": 1,
                "id": identity.id,
                "generation": identity.generation,
                "actor": str(actor),
                "version": int(version),
            }:
                return actor, version
    return None


def record_save(folder: Path, identity: Identity, actor: str, version: int) -> None:
    """Record the latest save durably. Raises :class:`OSError`."""
    fields = {"format": 1, "id": identity.id, "generation": identity.generation, "actor": actor, "version": version}
    LogDirectory(folder, LocalFiles()).replace(_LAST_SAVE, write_json(fields).encode())
