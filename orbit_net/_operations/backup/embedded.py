"""The content of a backup of ``EmbeddedNode`` instances."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from orbit_net._operations.backup.parts import decode_states
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.group.section import PieceReader, read_frames
from orbit_net._transports.transactions.replicated.rows import TYPE
from orbit_net.model import NodeId

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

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
        snapshot: Its data, which can be read while the file is open.
        system: Only the rows of that snapshot that describe the group: its types, its schemas and its last token.
        states: The number of replicated actors and participants in the snapshot.
        keys: The number of its idempotency keys.
    """

    checksum: bytes
    sections: Mapping[NodeId, tuple[EmbeddedSection, Stored]]
    raft: SnapshotHead | None
    snapshot: Iterable[bytes]
    system: SystemState
    states: int
    keys: int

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
            figures["replicated_states"] = self.states
            figures["idempotency_keys"] = self.keys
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


class GroupParts:
    """Reads the ``parts`` of a backup once, without keeping its snapshot. The first part starts a section.

    Attributes:
        raft: Describes the snapshot, if the parts have one.
        has_machine_data: Whether a state machine has data in it.
        sections: The nodes, each with the states that it has hosted.
    """

    def __init__(self, parts: Iterable[StatePart]) -> None:
        self.raft: SnapshotHead | None = None
        self.has_machine_data = False
        self.sections: dict[NodeId, tuple[EmbeddedSection, Stored]] = {}
        self._parts = parts

    def read(
        self,
        add_rows: Callable[[Iterable[tuple[str, str]]], None],
        add_receipt: Callable[[str, str, float, int, str], None],
    ) -> None:
        """Pass on the rows and the receipts of the group, and set the attributes. Raises :class:`DecodeError`."""
        pieces = self._pieces()
        machine = drain(read_frames(PieceReader(pieces), add_rows, add_receipt))
        self.has_machine_data = any(machine or ())
        for _ in pieces:  # the sections of further nodes follow the snapshot
            pass

    def _pieces(self) -> Iterator[bytes]:
        sections: list[tuple[EmbeddedSection, list[bytes]]] = []
        for part in self._parts:
            if part.embedded is not None:
                sections.append((part.embedded, []))
            elif part.raft is not None:
                self.raft = part.raft
            elif part.records:
                sections[-1][1].append(part.records)
            else:
                yield part.snapshot
        for section, records in sections:
            self.sections[NodeId.parse(section.node)] = (section, decode_states(records))
