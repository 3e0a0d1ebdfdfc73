"""The file ``.owner.json``, which names the node that a log belongs to.

A node on another node's log would repeat that node's votes as its own, and serve its own actors in their initial state.
So Raft and two-phase commit both check the owner when they open a log.

A log without content has no owner, so a wrong name at the first start does no harm.

0.12.0 has written ``.node.json`` into the folder that contains a node's logs. It names the owner of an unmarked log.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_json
from orbit_net._transports.common.wal.log_file import LogFile
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net._transports.common.wal.directory import LogDirectory

_FILE: Final = LogFile(".owner.json", "If this is the node's own log, delete the file")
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
    owner, source = read_owner(directory, log_id), directory.path / _FILE.name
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
    return _FILE.read(directory, log_id, lambda stored: str(stored["node"]))


def write_owner(directory: LogDirectory, log_id: int, node: str) -> None:
    """Give the log ``log_id`` an owner, atomically and durably. Blocks, and raises :class:`StorageError`."""
    _FILE.write(directory, log_id, node=node)
