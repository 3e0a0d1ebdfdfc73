"""The file ``.hosts.json`` beside a vote log, which lists the nodes that may store states.

A running node records its own claim and those of its peers. A move of states replaces the file, with the vote log of
each node that it leaves with states. So both a move and the other nodes notice a folder that is left out, new or older.

The functions block, and raise :class:`StorageError`.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from orbit_net._transports.common.wal.folders import HOSTS
from orbit_net._transports.transactions.storage.marks import read_mark, write_mark
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

GROUP: Final = "the Raft group"
"""The name in the entry for the replicated types. It is no node's ID, which has a colon."""
GROUP_LOG_ID: Final = 1
"""The log ID in that entry. The group has no vote log, but an entry without an ID does not count."""


@dataclass(frozen=True, slots=True)
class Host:
    """The entry of one node.

    Args:
        types: The actor types that it hosts.
        log_id: The ID of the vote log that has its states, or 0 if none is known.
        folder: The path by which the node or a move has opened that log's folder.
        start: The ID of the latest known start on that log, or 0.
        step: The latest known step of that start.
    """

    types: frozenset[str] = frozenset()
    log_id: int = 0
    folder: str = ""
    start: int = 0
    step: int = 0


def read_hosts(log: Path) -> dict[str, Host]:
    """Return the entries beside the vote log in the directory ``log``, by node ID. There are none without the file."""
    return decode_hosts(read_mark(log / HOSTS, dict) or {}, str(log / HOSTS))


def decode_hosts(entries: Mapping[str, Any], source: str) -> dict[str, Host]:
    """Return the entries that :func:`encode_hosts` has stored in ``source``."""
    try:
        return {
            name: Host(
                frozenset(entry["types"]),
                int(entry["log_id"]),
                str(entry["folder"]),
                int(entry.get("start", 0)),
                int(entry.get("step", 0)),
            )
            for name, entry in entries.items()
        }
    except (AttributeError, LookupError, TypeError, ValueError) as error:
        raise StorageError(f"failed to read {source}: an entry is invalid: {error!r}") from error


def encode_hosts(hosts: Mapping[str, Host]) -> dict[str, Any]:
    """Return the entries as a JSON object."""
    entries = {}
    for name, host in sorted(hosts.items()):
        entries[name] = {"types": sorted(host.types), "log_id": host.log_id, "folder": host.folder}
        if host.start:
            entries[name]["start"] = host.start
        if host.step:
            entries[name]["step"] = host.step
    return entries


def write_hosts(log: Path, hosts: Mapping[str, Host]) -> None:
    """Replace the entries beside the vote log in the directory ``log``. Without entries, remove the file."""
    write_mark(log / HOSTS, encode_hosts(hosts) or None)
