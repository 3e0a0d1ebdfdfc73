"""Checks an ``OrbitNode``'s data folder before anything is written there. Blocking."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from orbit_net._transports.common.wal.folders import ACTOR_CLASSES, HOSTS, NODE, RESTORING, check_folder
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from pathlib import Path


def check_data_folder(folder: Path) -> None:
    """Raise :class:`StorageError` for unknown files, and :class:`ConfigurationError` for an ``EmbeddedNode``'s states.

    A Raft log alone does not show those, since the key space has one too.
    """
    check_folder(folder, NODE)
    marks = folder / ACTOR_CLASSES, folder / RESTORING, folder / "transactions" / "votes" / HOSTS
    if any(map(os.path.exists, marks)) and not os.path.exists(folder / "homes" / "manifest"):
        raise ConfigurationError(
            f"{folder} has the actors or participants of an EmbeddedNode, which an OrbitNode cannot read: "
            "they would all start empty. Open it with an EmbeddedNode, or check node.data"
        )
