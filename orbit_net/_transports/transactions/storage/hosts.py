"""The file ``.hosts.json`` beside a vote log, which lists the nodes that may store states.

A running node adds the nodes that its static resolver lists, so that a move of states notices a folder that is left
out. A move replaces the file, and adds the vote log of each node that it leaves with states. So both the next move and
the other nodes notice when such a node has another folder. An ``EmbeddedNode`` also records there what its peers claim.

The functions block, and raise :class:`StorageError`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

from orbit_net._transports.transactions.storage.marks import HOSTS, read_mark, write_mark
from orbit_net.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from pathlib import Path

    from orbit_net.model import NodeId


@dataclass(frozen=True, slots=True)
class Host:
    """The entry of one node.

    Args:
        types: The actor types that it has been listed with since the last move.
        log_id: The ID of the vote log in which the last move has left its states, or 0 if it has left none.
        folder: The path by which that move has opened the node's folder.
    """

    types: frozenset[str] = frozenset()
    log_id: int = 0
    folder: str = ""


def read_hosts(log: Path) -> dict[str, Host]:
    """Return the entries beside the vote log in the directory ``log``, by node ID. There are none without the file."""
    return decode_hosts(read_mark(log / HOSTS, dict) or {}, str(log / HOSTS))


def decode_hosts(entries: Mapping[str, Any], source: str) -> dict[str, Host]:
    """Return the entries that :func:`encode_hosts` has stored in ``source``."""
    try:
        return {
            name: Host(frozenset(entry["types"]), int(entry["log_id"]), str(entry["folder"]))
            for name, entry in entries.items()
        }
    except (LookupError, TypeError, ValueError) as error:
        raise StorageError(f"failed to read {source}: an entry is invalid: {error!r}") from error


def encode_hosts(hosts: Mapping[str, Host]) -> dict[str, Any]:
    """Return the entries as a JSON object."""
    return {
        name: {"types": sorted(host.types), "log_id": host.log_id, "folder": host.folder}
        for name, host in sorted(hosts.items())
    }


def write_hosts(log: Path, hosts: Mapping[str, Host]) -> None:
    """Replace the entries beside the vote log in the directory ``log``. Without entries, remove the file."""
    write_mark(log / HOSTS, encode_hosts(hosts) or None)


def add_hosts(log: Path, listed: Iterable[tuple[NodeId, str]]) -> None:
    """Add nodes, each with an actor type that it hosts. Writes nothing if the file has them all."""
    stored = read_hosts(log)
    hosts = dict(stored)
    for node, actor_type in listed:
        host = hosts.get(str(node), Host())
        hosts[str(node)] = replace(host, types=host.types | {actor_type})
    if hosts != stored:
        write_hosts(log, hosts)
