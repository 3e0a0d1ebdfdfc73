"""Keeps a type's stored states from starting empty under another kind: as an actor class, or as a participant.

The file ``.actors.json`` in a node's folder lists each actor class that the node has run. For replicated participants,
the engine looks at the group's rows instead.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._transports.transactions.storage.hosts import read_hosts
from orbit_net._transports.transactions.storage.marks import read_mark, write_mark
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Collection

    from orbit_net._node.folder import DataFolder
    from orbit_net._node.topology import Topology


def check_kinds(topology: Topology, classes: Collection[str] | None, folder: DataFolder) -> None:
    """Raise :class:`ConfigurationError` if the folder has had one of the node's types as the other kind. Blocks."""
    former_classes = read_mark(folder.classes, list) or ()
    for name in sorted({*topology.hosts, *topology.replicated_types}.intersection(former_classes)):
        raise ConfigurationError(_changed(name, "participant", "an actor class", folder))
    if former_classes and classes is None:
        raise ConfigurationError(
            f"{folder.path} is that of a voter with the actor classes {', '.join(former_classes)}: pass them in "
            "actors=. To run the voter without any, pass actors=[]"
        )
    if classes:
        hosts = read_hosts(folder.transactions / "votes").values()
        for name in sorted({name for host in hosts for name in host.types}.intersection(classes)):
            raise ConfigurationError(_changed(name, "actor class", "a participant", folder))


def _changed(name: str, kind: str, former: str, folder: DataFolder) -> str:
    return (
        f"the {kind} {name} would start empty, although {folder.path} was used with {former} of that name: give it "
        "another name, and copy the states with a program"
    )


def record_classes(folder: DataFolder, classes: Collection[str]) -> None:
    """Add a node's classes to its folder's list. Blocks."""
    known = set(read_mark(folder.classes, list) or ())
    if not known.issuperset(classes):
        write_mark(folder.classes, sorted(known.union(classes)))
