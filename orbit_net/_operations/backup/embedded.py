"""The content of a backup of ``EmbeddedNode`` instances."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit_net._operations.backup.parts import decode_states
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import read_section
from orbit_net._transports.transactions.replicated.rows import STATE, TYPE
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit_net._transports.group.state import SystemState
    from orbit_net._transports.transactions.core.records import Stored
    from orbit_net.proto.orbit.node import EmbeddedSection, SnapshotHead, StatePart


@dataclass(frozen=True, slots=True)
class EmbeddedBackup:
    """A backup.

    Args:
        checksum: Identifies the file.
        sections: The nodes that took part, each with the states that it has hosted.
        raft: Describes the ``snapshot`` of their group, if they had one.
        system: The replicated actors and the idempotency keys in that snapshot.
    """

    checksum: bytes
    sections: Mapping[NodeId, tuple[EmbeddedSection, Stored]]
    raft: SnapshotHead | None
    snapshot: Sequence[bytes]
    system: SystemState

    @property
    def nodes(self) -> set[NodeId]:
        """All nodes of the saved cluster, including those that were down."""
        names = [name for section, _ in self.sections.values() for name in section.peers]
        return set(map(NodeId.parse, names if self.raft is None else [*names, *self.raft.voters]))

    @property
    def replicated_types(self) -> frozenset[str]:
        """The actor types whose states the group has."""
        return frozenset(row.removeprefix(TYPE) for row in self.system.table if row.startswith(TYPE))

    def summary(self) -> dict[str, int]:
        """Return the figures for an operator."""
        figures = {"nodes": len(self.nodes)}
        if self.raft is not None:
            figures["index"] = self.raft.index
            figures["replicated_states"] = sum(row.startswith(STATE) for row in self.system.table)
            figures["idempotency_keys"] = len(self.system.receipts.by_name)
        return figures | {"hosted_states": sum(len(stored.states) for _, stored in self.sections.values())}


@dataclass(frozen=True, slots=True)
class MovedActors:
    """The actors of a backup of ``OrbitNode`` instances, as the first state of a group.

    Args:
        checksum: Identifies the file.
        snapshot: The data of the group's snapshot. It can be read once.
        schema_rows: The rows in that snapshot that have the schemas of classes.
        summary: The figures for an operator.
    """

    checksum: bytes
    snapshot: Iterable[bytes]
    schema_rows: Sequence[str]
    summary: Mapping[str, int]


def collect_embedded(checksum: bytes, parts: Iterable[StatePart]) -> EmbeddedBackup:
    """Return the backup with these parts, the first of which starts a section. Raises :class:`DecodeError`."""
    sections: list[tuple[EmbeddedSection, list[bytes]]] = []
    raft, snapshot = None, []
    for part in parts:
        if part.embedded is not None:
            sections.append((part.embedded, []))
        elif part.raft is not None:
            raft = part.raft
        elif part.records:
            sections[-1][1].append(part.records)
        else:
            snapshot.append(part.snapshot)
    by_node = {NodeId.parse(section.node): (section, decode_states(records)) for section, records in sections}
    system, _ = drain(read_section(snapshot))
    return EmbeddedBackup(checksum, by_node, raft, snapshot, system)
