"""Restores an embedded node's part of a backup into its empty folder. Blocking.

The IDs of the new vote logs, and the first ID of the new group, follow from the backup and ``bump`` alone. So nodes
that are restored separately form one cluster. They refuse a host that was left out, or that still has its old folder.
"""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from hashlib import sha256
from random import Random
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import unquote

from orbit_net._actors.replicated.rows import RECORD
from orbit_net._actors.state.store import SCHEMAS
from orbit_net._node.type_kinds import record_classes
from orbit_net._operations.backup.raft_log import with_bumped_token, write_restored_log
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.directory import make_directory
from orbit_net._transports.common.wal.folders import NODE, check_folder
from orbit_net._transports.group.tokens import TOKEN_ROW
from orbit_net._transports.raft.core.messages import Snapshot
from orbit_net._transports.raft.core.restored_id import restored_id
from orbit_net._transports.transactions.placement.custody import OfflineVoteLog
from orbit_net._transports.transactions.storage.hosts import GROUP, GROUP_LOG_ID, Host, write_hosts
from orbit_net._transports.transactions.storage.marks import PINNED, write_mark
from orbit_net.errors import ConfigurationError, StorageError
from orbit_net.proto.orbit.node import SnapshotHead
from orbit_net.raft import Membership

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable
    from pathlib import Path

    from orbit_net._node.folder import DataFolder
    from orbit_net._operations.backup.embedded import EmbeddedBackup, MovedActors
    from orbit_net.model import NodeId

_UNKNOWN_PATH: Final = "the path that 'orbit-net snapshot restore' was given"


def restore_embedded(backup: EmbeddedBackup, node: NodeId, folder: DataFolder, *, bump: int) -> None:
    """Write the folder of ``node``, whose log continues ``bump`` entries later.

    Raises :class:`ConfigurationError` and :class:`StorageError`.
    """
    if node not in backup.nodes:
        names = ", ".join(sorted(each.key for each in backup.nodes))
        raise ConfigurationError(f"the backup has no node {node.key!r}: restore it under the same names, {names}")
    _prepare(folder)
    _write_votes(backup, node, folder.transactions / "votes", bump)
    if backup.raft is not None and str(node) in backup.raft.voters:
        data: Iterable[bytes] = backup.snapshot
        if TOKEN_ROW in backup.system.table:  # without locks, that spares a second read of the table
            data = with_bumped_token(data, bump)
        _write_raft(backup.checksum, backup.raft, data, node, folder.raft, bump)
        record_classes(folder, _classes_in(backup.system.table))
    write_mark(folder.restoring, None)


def restore_voter(
    group: MovedActors, voters: Collection[NodeId], node: NodeId, folder: DataFolder, *, bump: int
) -> None:
    """Write the folder of one of the ``voters`` of a new group. Raises :class:`StorageError`."""
    names = sorted(map(str, voters))
    # Nodes that were given different voters get different cluster IDs, and so refuse each other.
    checksum = group.checksum + repr(names).encode()
    _prepare(folder)
    write_hosts(folder.transactions / "votes", {})
    _write_raft(checksum, SnapshotHead(voters=names), group.snapshot, node, folder.raft, bump)
    record_classes(folder, _classes_in(group.schema_rows))
    write_mark(folder.restoring, None)


def _classes_in(rows: Iterable[str]) -> set[str]:
    """Return the actor classes that a group with these rows has recorded."""
    start = RECORD + SCHEMAS
    return {unquote(row.removeprefix(start)) for row in rows if row.startswith(start)}


def _prepare(folder: DataFolder) -> None:
    """Check that the folder is new, and mark it before anything else is written there."""
    try:
        if any(path.exists() for path in (folder.transactions, folder.raft, folder.path / "homes")):
            raise StorageError(f"{folder.path} already holds data: move it away, or name an empty folder")
        check_folder(folder.path, NODE)
        make_directory(folder.path, LocalFiles())
        write_mark(folder.restoring, True)
        make_directory(folder.transactions / "votes", LocalFiles())
    except OSError as error:
        raise StorageError(f"failed to create {folder.path}: {error}") from error


def _digest(checksum: bytes, bump: int, name: str) -> bytes:
    return sha256(checksum + f"{bump} {name}".encode()).digest()


def _new_id(backup: EmbeddedBackup, bump: int, name: str) -> int:
    """Return a positive number of 63 bits."""
    return 1 + (int.from_bytes(_digest(backup.checksum, bump, name)[:8]) >> 1)


class _GivenId(Random):
    """The source from which a new log draws its ID."""

    def __init__(self, log_id: int) -> None:
        super().__init__()
        self._log_id = log_id

    def randrange(self, *limits: Any, **more: Any) -> int:
        return self._log_id


def _write_votes(backup: EmbeddedBackup, node: NodeId, path: Path, bump: int) -> None:
    hosts = {
        section.node: Host(frozenset(section.stored_types), _new_id(backup, bump, section.node), _UNKNOWN_PATH)
        for section, _ in backup.sections.values()
        if section.stored_types
    }
    if node in backup.sections:
        section, stored = backup.sections[node]
        if section.stored_types or stored.states:
            with closing(OfflineVoteLog(path, random=_GivenId(_new_id(backup, bump, section.node)))) as log:
                log.belong_to(node)
                log.load()
                log.add(stored)
            write_mark(path / PINNED, section.pinned_types or None)
    if types := backup.replicated_types:
        hosts[GROUP] = Host(types, GROUP_LOG_ID)
    write_hosts(path, hosts)


def _write_raft(
    checksum: bytes, head: SnapshotHead, data: Iterable[bytes], node: NodeId, path: Path, bump: int
) -> None:
    members = replace(Membership.of(head.voters), cluster=restored_id(_digest(checksum, bump, GROUP)))
    write_restored_log(path, node, Snapshot(head.index + bump, head.term + 1, members, data))
