"""The file ``.node.json``, which names the node that first used a folder.

The participants' log does not say whose it is. With another node's folder, a node serves its own participants in their
initial state. A different name is only a warning, because a node may be renamed and keep its folder.

An ``EmbeddedNode`` has the same file in its data folder, and refuses another name.
"""

from __future__ import annotations

import json
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from orbit_net._base.log.escape import quoted
from orbit_net._base.permissions import FILE
from orbit_net._base.strict_json import read_json

if TYPE_CHECKING:
    from pathlib import Path

    from orbit_net.model import NodeId


_NAME: Final = ".node.json"
_FORMAT: Final = 1

_log = logging.getLogger("orbit_net.transactions")


def stored_owner(folder: Path) -> str | None:
    """Return the name of the folder's node, or None if the file is missing or damaged. Blocks."""
    try:
        return str(read_json((folder / _NAME).read_text("utf-8-sig"))["node"])
    except (OSError, ValueError, LookupError, TypeError):
        return None


def store_owner(folder: Path, node_id: NodeId) -> None:
    """Give an existing folder a node's name. Blocks."""
    with suppress(OSError):  # the logs report a folder that is not writable
        (folder / _NAME).touch(FILE)
        (folder / _NAME).write_bytes(json.dumps({"format": _FORMAT, "node": str(node_id)}).encode())


def check_owner(folder: Path, node_id: NodeId) -> None:
    """Log a warning if the folder has another node's name, or give it this node's if it has none. Blocks."""
    path = folder / _NAME
    owner = stored_owner(folder)
    if owner is None:
        store_owner(folder, node_id)
        return
    if owner != str(node_id):
        _log.warning(
            "%s has opened %s, which holds the transaction logs of the node %s. Check the path; if that node was "
            "renamed, delete %s",
            node_id,
            folder,
            quoted(owner),
            path,
        )
