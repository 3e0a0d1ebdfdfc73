"""Small files beside a vote log. Their names start with a dot, so that the check of the folder ignores them.

``.moving.json`` exists during a move of states, and has the ID of the vote log of each node that takes part.
``.pinned.json`` lists the actor types for which the program has chosen this node itself, with ``node=``.
``.hosts.json`` lists the nodes that may store states; see :mod:`.hosts`.
``.replicating.json`` lists the actor types whose states the node is to move into its Raft group.
``.starts.json`` lists the starts of the node; see :mod:`.starts`.
"""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.directory import LogDirectory
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from pathlib import Path


MOVING: Final = ".moving.json"
PINNED: Final = ".pinned.json"
REPLICATING: Final = ".replicating.json"
STARTS: Final = ".starts.json"
_FORMAT: Final = 1


def check_not_moving(log: Path) -> None:
    """Raise :class:`StorageError` if the vote log in the directory ``log`` is part of an unfinished move."""
    if os.path.exists(log / MOVING):
        raise StorageError(
            f"cannot open {log}: a move of its states was interrupted. Stop all nodes, and run move_states() again"
        )


def read_mark(path: Path, kind: type) -> Any:
    """Return a file's value of type ``kind``, or None without the file. Blocks, and raises :class:`StorageError`."""
    try:
        content = read_json(path.read_bytes())
        if content["format"] == _FORMAT and isinstance(content["value"], kind):
            return content["value"]
    except FileNotFoundError:
        return None
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise StorageError(f"failed to read {path}: {error}") from error
    raise StorageError(f"{path} has an unknown format; if a newer version of orbit_net wrote it, use that version")


def write_mark(path: Path, value: object) -> None:
    """Replace a file atomically and durably, or remove it for None. Blocks, and raises :class:`StorageError`."""
    directory = LogDirectory(path.parent, LocalFiles())
    try:
        if value is None:
            path.unlink(missing_ok=True)
            directory.sync()
        else:
            directory.replace(path.name, json.dumps({"format": _FORMAT, "value": value}).encode())
    except OSError as error:
        raise StorageError(f"failed to write {path}: {with_remedy(error, 'try again')}") from error
