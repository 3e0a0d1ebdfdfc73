"""Checks that a storage folder holds only data that this version recognises, before anything is written there.

- A newer format is rejected.
- A folder that holds the store's data is opened. Other files in it are ignored and never changed.
- A folder without the store's data is treated as new, unless it holds unknown files. In that case it is rejected,
  because those files may be the store's data, in a format or a location that this version does not know.

A rejection is a plain :class:`StorageError`. It is never :class:`StorageCorrupted`, because that error could lead an
operator to replace intact files.
"""

from __future__ import annotations

import os
import re
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from orbit_net._transports.common.wal.directory import NUMBERED, SET_ASIDE, LogDirectory
from orbit_net._transports.common.wal.files import LocalFiles
from orbit_net._transports.common.wal.manifest import Manifest
from orbit_net.errors import CodecError, StorageCorrupted, StorageError

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from orbit_net._transports.common.wal.files import Files


_HARMLESS: Final = re.compile(r"\..*|lost\+found|Thumbs\.db|desktop\.ini|System Volume Information|\$RECYCLE\.BIN")
"""Files that operating systems, volumes and version control put into any folder."""
_SHOWN: Final = 5
ACTOR_CLASSES: Final = ".actors.json"
"""The file in which the voter of a Raft group lists its actor classes."""
RESTORING: Final = ".restoring.json"
"""The file that exists while a backup is restored into the folder of an ``EmbeddedNode``."""
HOSTS: Final = ".hosts.json"
"""The file beside a vote log that lists the hosts of participants. An ``OrbitNode`` has ``homes/`` for that."""


@dataclass(frozen=True, slots=True)
class Layout:
    """The file names of one kind of store, as regular expressions.

    Args:
        kind: What error messages call the folder.
        data: Names that show that the store has used the folder. A valid manifest shows it too.
        other: The store's other names.
        neighbour: Names of another kind of store, which may share the folder or have a subfolder of it.
    """

    kind: str
    data: str
    other: str
    neighbour: str = ""


_LOG_DATA: Final = rf"{SET_ASIDE.pattern}|format-1\b.*"
_LOG_OTHER: Final = rf"{NUMBERED.pattern}|manifest(\.new)?|mark|lock"
_RAFT_DATA: Final = rf"{_LOG_DATA}|state|snapshot"
_RAFT_OTHER: Final = rf"{_LOG_OTHER}|(state|snapshot)\.new"
_TRANSACTION_DATA: Final = r"(decisions|votes)(\.db(-wal|-shm|-journal)?)?"

TRANSACTION_LOG: Final = Layout("a transaction log", _LOG_DATA, _LOG_OTHER)
RAFT: Final = Layout("a Raft log", _RAFT_DATA, _RAFT_OTHER, _TRANSACTION_DATA)
TRANSACTIONS: Final = Layout("a transaction folder", _TRANSACTION_DATA, "", f"{_RAFT_DATA}|{_RAFT_OTHER}")
NODE: Final = Layout(
    "a node's data folder", r"transactions|homes|state\.db(-wal)?", r"raft|state\.db(-shm|\.new.*)|store\.json(\.new)?"
)


def check_folder(path: Path, layout: Layout, files: Files | None = None) -> None:
    """Raise :class:`StorageError` unless ``path`` is missing, new, or holds data of ``layout`` in a known format."""
    files = files or LocalFiles()
    try:
        names = _relevant(path, files)
        own = [name for name in names if re.fullmatch(f"{layout.data}|{layout.other}", name)]
        if "manifest" in own:
            with suppress(StorageCorrupted):
                Manifest.decode(LogDirectory(path, files).read("manifest"), path / "manifest")
                return
        if any(re.fullmatch(layout.data, name) for name in own):
            return
        if not any(name == "mark" or NUMBERED.fullmatch(name) for name in own):
            own = [name for name in own if name != "manifest"]  # without the rest of a log it is another program's
        unknown = [name for name in names if name not in own and not _is_neighbour(path / name, layout, files)]
    except OSError as error:
        raise StorageError(f"{path}: {error}") from error
    if unknown:
        more = f" and {len(unknown) - _SHOWN} more" if len(unknown) > _SHOWN else ""
        raise StorageError(
            f"{path} holds files that are not recognised as part of {layout.kind}: "
            f"{', '.join(map(repr, unknown[:_SHOWN]))}{more}. Nothing was changed. Check the path, or use an empty "
            "folder; if a newer version of orbit_net wrote them, use that version"
        )


def transaction_folder(data: Path) -> Path:
    """Return the folder of the transaction logs in a node's data folder. A bare part may have used that one itself."""
    is_bare = os.path.exists(data / "votes" / "manifest") or os.path.exists(data / "votes.db")
    return data if is_bare and not os.path.exists(data / "transactions" / "votes") else data / "transactions"


def raft_folder(data: Path) -> Path:
    """Return the folder of the Raft log in a node's data folder. A bare part may have used that one itself."""
    is_bare = os.path.exists(data / "lock") and any(os.path.exists(data / name) for name in ("manifest", "state"))
    return data if is_bare and not os.path.exists(data / "raft") else data / "raft"


def names_in(path: Path, files: Files) -> list[str]:
    """Return the sorted names in a folder, or none if it does not exist."""
    try:
        return sorted(files.names(path))
    except FileNotFoundError:
        return []


def _relevant(path: Path, files: Files) -> list[str]:
    return [name for name in names_in(path, files) if not _HARMLESS.fullmatch(name)]


def _is_neighbour(path: Path, layout: Layout, files: Files) -> bool:
    """Return whether ``path`` belongs to a store that may share the folder, or is an empty subfolder."""
    if re.fullmatch(layout.neighbour, path.name):
        return True
    try:
        # Not names_in: a link whose target is missing may be a volume that is not mounted.
        return all(_HARMLESS.fullmatch(name) or re.fullmatch(layout.neighbour, name) for name in files.names(path))
    except OSError:
        return False


@contextmanager
def decoding(path: Path, layout: Layout) -> Iterator[None]:
    """Refuse records that pass their checksum but cannot be decoded: another store or another version wrote them."""
    try:
        yield
    except (CodecError, LookupError, TypeError, ValueError, AttributeError) as error:
        raise StorageError(
            f"{path} holds records that are not recognised as part of {layout.kind} ({type(error).__name__}). "
            "Check the path; if another version of orbit_net wrote them, use that version"
        ) from error
