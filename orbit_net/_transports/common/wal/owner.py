"""The file ``.owner.json``, which names the node that a log belongs to.

A node on another node's log would repeat that node's votes as its own, and serve its own actors in their initial state.
So Raft and two-phase commit both check the owner when they open a log.

The file also has the log's ID, and counts only for that log: ``rm folder/*`` leaves it behind. A log without content
has no owner, so a wrong name at the first start does no harm. 0.12.0 ignores the file, as its name starts with a dot.

0.12.0 has written ``.node.json`` into the folder that contains a node's logs. It names the owner of an unmarked log.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal.files import with_remedy
from orbit_net.errors import ConfigurationError, StorageError

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._transports.common.wal.directory import LogDirectory

OWNER: Final = ".owner.json"
_FORMAT: Final = 1
_FOLDER_OWNER: Final = ".node.json"


def check_owner(directory: LogDirectory, log_id: int, node: str, *, is_empty: bool, may_adopt: bool = True) -> None:
    """Refuse the log of another node, and mark any other as that of ``node``. Blocks.

    Args:
        directory: The directory of the open log.
        log_id: The ID in its manifest.
        node: The text of the node's ID.
        is_empty: Whether the log has no entries and no states.
        may_adopt: Whether a log with content and without an owner is certainly this node's. If not, it stays unmarked.

    Raises:
        ConfigurationError: The log belongs to another node.
        StorageError: The file cannot be read or written.
    """
    owner, source = read_owner(directory, log_id), directory.path / OWNER
    if owner == node:
        return
    if owner is None and (found := _folder_owner(directory.path)) is not None:
        owner, source = found
    if owner not in (None, node) and not is_empty:
        raise ConfigurationError(
            f"{directory.path} belongs to the node {quoted(str(owner))}, not to {node}. Check the node's name and its "
            "folder, and never start a node on a copy of another's. To rename a member of a Raft group, add it as a "
            "new member with an empty folder. To rename a host of built-in participants, run move_states(). If this "
            f"renamed node only coordinates, delete {source}"
        )
    if is_empty or may_adopt or owner == node:
        write_owner(directory, log_id, node)


def _folder_owner(log: Path) -> tuple[str, Path] | None:
    """Return the name in the ``.node.json`` of a log's folder, with that file. 0.12.0 ignores a damaged one too."""
    for path in (log / _FOLDER_OWNER, log.parent / _FOLDER_OWNER):
        with suppress(OSError, ValueError, LookupError, TypeError):
            return str(read_json(path.read_text("utf-8-sig"))["node"]), path
    return None


def read_owner(directory: LogDirectory, log_id: int) -> str | None:
    """Return the owner of the log ``log_id``, or None if it has none. Blocks, and raises :class:`StorageError`."""
    path = directory.path / OWNER
    try:
        if not directory.has(OWNER):
            return None
        stored = read_json(directory.read(OWNER))
        if stored["format"] == _FORMAT:
            return str(stored["node"]) if stored["log"] == f"{log_id:x}" else None
    except (OSError, ValueError, LookupError, TypeError) as error:
        raise StorageError(f"failed to read {path}: {error}. If this is the node's own log, delete the file") from error
    raise StorageError(f"{path} has an unknown format; if a newer version of orbit_net wrote it, use that version")


def write_owner(directory: LogDirectory, log_id: int, node: str) -> None:
    """Give the log ``log_id`` an owner, atomically and durably. Blocks, and raises :class:`StorageError`."""
    try:
        directory.replace(OWNER, json.dumps({"format": _FORMAT, "node": node, "log": f"{log_id:x}"}).encode())
    except OSError as error:
        raise StorageError(f"failed to write {directory.path / OWNER}: {with_remedy(error, 'try again')}") from error
