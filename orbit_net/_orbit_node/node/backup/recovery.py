"""Offline, blocking recovery of a node's data folder: restoring a backup, and forcing a new Raft cluster."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from hashlib import sha256
from itertools import chain, islice
from pathlib import Path
from secrets import randbits
from typing import TYPE_CHECKING, Any, Final

from orbit_net._operations.backup.raft_log import with_bumped_token, write_restored_log
from orbit_net._orbit_node.etcd.fencing import decode_offset
from orbit_net._orbit_node.homes.core import UNKNOWN, merge_states
from orbit_net._orbit_node.homes.record import Home, Record
from orbit_net._orbit_node.homes.store import RecordStore
from orbit_net._orbit_node.keyspace.backup import snapshot_with
from orbit_net._orbit_node.keyspace.core.commands import decode_request, encode_request
from orbit_net._orbit_node.node.backup.actor_records import prepare_actors
from orbit_net._orbit_node.node.backup.revisions import bump_revision
from orbit_net._orbit_node.node.store.record import record_identity
from orbit_net._rpc.codec.steps import drain
from orbit_net._transports.common.wal import LocalFiles
from orbit_net._transports.common.wal.folders import NODE, check_folder, names_in
from orbit_net._transports.group.entries import LEADERS_ID, MARK, encode
from orbit_net._transports.group.section import read_section, section_of
from orbit_net._transports.group.state import SystemState
from orbit_net._transports.group.tokens import bumped_token
from orbit_net._transports.raft.applying.applier import restoring
from orbit_net._transports.raft.applying.carried_log import CarriedLog
from orbit_net._transports.raft.core.log import RaftLog
from orbit_net._transports.raft.core.messages import Entry, Snapshot
from orbit_net._transports.raft.core.restored_id import restored_id
from orbit_net._transports.raft.snapshots.initial_state import read_initial_state
from orbit_net._transports.raft.storage.contract import conflict_of
from orbit_net._transports.transactions.core.records import Kept
from orbit_net.errors import ConfigurationError, DecodeError, StorageError
from orbit_net.keyspace import Keyspace
from orbit_net.model import NodeId
from orbit_net.proto.etcdserverpb import LeaseRevokeRequest, PutRequest
from orbit_net.raft import DurableStorage, HardState, Membership
from orbit_net.transactions import DiskVoteLog

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence

    from orbit_net._orbit_node.node.backup.content import Backup, Section
    from orbit_net._orbit_node.node.configuration.config import NodeConfig
    from orbit_net.model import AddressableReference
    from orbit_net.proto.mvccpb import KeyValue
    from orbit_net.raft import RaftCommand, Recovered


BUMP: Final = 10**12
"""Added to the revision and the log index, which the old cluster may have raised since: three years at 10,000 writes a
second. It is a constant because all restored nodes must compute the same state."""
_BATCH: Final = 1_000


def restore(backup: Backup, config: NodeConfig, *, bump: int = BUMP) -> int:
    """Write this node's part of ``backup`` into its empty data folder, and return the number of states in it.

    The result depends only on the backup, the names in ``[peers]`` and ``bump``, so nodes that are restored separately
    form one cluster. Raises :class:`ConfigurationError`, :class:`StorageError` and :class:`TransactionRefused`.
    """
    folder, node = _folder(config), config.node_id
    _check_restorable(backup, config, folder)
    nodes = sorted({node, *(NodeId(name, node.namespace) for name in config.peers)})
    digest = sha256(backup.checksum + repr((list(map(str, nodes)), bump)).encode()).digest()
    assigned = _assign(backup.sections, nodes)
    # For every node, so that a restore which cannot be completed fails on the first.
    states = {each: _merge(sections, backup.shards) for each, sections in assigned.items()}[node]
    homes = {shard: Home(each, UNKNOWN, 0) for each in nodes for section in assigned[each] for shard in section.shards}
    # A snapshot of the key space has no transactional state: that is lost, and must not read as initial.
    record = Record(homes or {each: Home(each, UNKNOWN, 0) for each in nodes}, digest[:8].hex())
    backup, write_actors, pairs = prepare_actors(backup, config)
    with closing(RecordStore(folder)) as store:
        store.load()
        store.save(Record(restoring=True))
        record_identity(folder, write_actors())
        with closing(DiskVoteLog(folder / "transactions" / "votes")) as log:
            log.load()
            records = (Kept(*each) for each in states.items())
            while batch := list(islice(records, _BATCH)):
                log.write(batch)  # type: ignore[arg-type]  # the built-in logs accept checkpoint records anywhere
            held = {shard: Home(node, log.log_id, 1) for shard, home in homes.items() if home.node == node}
        if backup.raft is not None:
            members = replace(Membership.of(map(str, nodes)), cluster=restored_id(digest[8:]))
            if backup.keyspace is None:
                data = with_bumped_token(backup.snapshot, bump)
            else:
                data = _renewed(backup.system, backup.keyspace, config, bump, pairs)
            snapshot = Snapshot(backup.raft.index + bump, backup.raft.term + 1, members, data)
            write_restored_log(folder / "raft", node, snapshot)
        record = replace(record, homes={**record.homes, **held}, held=frozenset(held))
        store.save(Record(fresh=True) if backup.unsharded else record)
    return len(states)


def _folder(config: NodeConfig) -> Path:
    if config.folder is None:
        raise ConfigurationError("cannot restore or recover a node without a data folder: set node.data")
    check_folder(Path(config.folder), NODE)
    return Path(config.folder)


def _check_restorable(backup: Backup, config: NodeConfig, folder: Path) -> None:
    if any(names_in(folder / name, LocalFiles()) for name in ("homes", "raft", "transactions")):
        raise StorageError(f"{folder} already holds data: move it away, or set node.data to an empty folder")
    if backup.raft is not None and not config.has_raft:
        raise ConfigurationError("the backup has Raft's state, but this node has no Raft: set node.raft = true")
    if backup.raft is not None and backup.keyspace is None and config.directory.kind == "raft":
        raise ConfigurationError(
            "cannot restore the backup with directory.kind = 'raft': it holds a program's own state machine, "
            "not the built-in key-value store"
        )


def _assign(sections: Sequence[Section], nodes: Sequence[NodeId]) -> dict[NodeId, list[Section]]:
    """Give each section to the node of the same name, or else to one that has the fewest."""
    assigned = {node: [section for section in sections if section.node == node] for node in nodes}
    for section in sections:
        if section.node not in assigned:
            min(assigned.values(), key=len).append(section)
    return assigned


def _merge(sections: Iterable[Section], shards: frozenset[NodeId]) -> Mapping[AddressableReference, str]:
    states: dict[AddressableReference, str] = {}
    ours: frozenset[NodeId] = frozenset()
    for section in sections:
        states |= merge_states(states, section.states, ours=ours, theirs=section.shards, shards=shards)
        ours |= section.shards
    return states


def _renewed(
    system: SystemState, keyspace: Keyspace, config: NodeConfig, bump: int, pairs: Iterable[KeyValue] = ()
) -> Iterable[bytes]:
    """Return a snapshot with further ``pairs`` and no old directory entries, compacted at a higher revision."""
    system.table.update(bumped_token(system.table, bump))
    prefix = f"{config.directory.prefix}/".encode()
    versions = keyspace.versions
    entries = versions.range(prefix, prefix[:-1] + b"0") if config.directory.kind == "raft" else []
    for lease in sorted({pair.lease for pair in entries} - {0}):
        keyspace.apply(0, encode_request(LeaseRevokeRequest(id=lease)))
    # A fencing token is a revision plus this offset, and is safe from later restores only while it follows the clock.
    for pair in entries:
        if pair.key.removeprefix(prefix).partition(b"/")[2] == b"fence" and (offset := decode_offset(pair.value)):
            keyspace.apply(0, encode_request(PutRequest(key=pair.key, value=b"%d" % max(1, offset - bump))))
    bump_revision(keyspace, bump, prefix=prefix)
    return chain(section_of(system, has_machine=True), snapshot_with(keyspace, pairs))


def force_new_cluster(config: NodeConfig, *, bump: int = BUMP) -> int:
    """Make a stopped node the only member of a new Raft cluster, and return the last index of its old log.

    Every entry of its log counts as committed: the lost nodes may have committed it. One atomic write makes the change.
    The log continues ``bump`` entries later. Raises :class:`ConfigurationError` and :class:`StorageError`.
    """
    folder = _folder(config) / "raft"
    if not names_in(folder, LocalFiles()):
        raise StorageError(
            f"cannot force a new Raft cluster: {folder} holds no Raft log; use the configuration and "
            "node.data folder of a surviving member"
        )
    with closing(DurableStorage(folder)) as storage:
        stored = storage.load()
        log = RaftLog(stored.snapshot, stored.entries)
        if not log.last_index:
            raise StorageError(
                f"cannot force a new Raft cluster: the Raft log in {folder} is empty; use the configuration and "
                "node.data folder of a surviving member"
            )
        term = stored.hard_state.term + 1
        members = replace(Membership.of([str(config.node_id)]), cluster=1 + randbits(63))
        system = SystemState()
        keyspace = _replayed(_whole_log(stored, storage), system)
        if keyspace is None:
            _check_no_conflict(storage, stored.snapshot.index)
            carried = _whole_log(stored, storage)
            last = _token_entries(_whole_log(stored, storage), term, log.last_index + 1, bump)
            data: Iterable[bytes] = replace(carried, entries=[*carried.entries, *last]).encode()
        else:
            data = _renewed(system, keyspace, config, bump)
        storage.persist(HardState(term), Snapshot(log.last_index + bump, term, members, data), ())
        # The new cluster has no history under another name, so its only member takes the log over like an empty one.
        storage.check_owner(str(config.node_id), is_empty=True, is_member=True)
    return log.last_index


def _whole_log(stored: Recovered, storage: DurableStorage) -> CarriedLog:
    """Return the stored state and all entries after it, with those that an earlier forced cluster has carried."""
    snapshot = stored.snapshot
    entries = [entry for entry in stored.entries if entry.index > snapshot.index]
    if not snapshot.index:
        return CarriedLog(read_initial_state(snapshot.data, where=storage), entries)
    earlier = CarriedLog.decode(snapshot.data)
    return CarriedLog(earlier.state, [*earlier.entries, *entries])


def _token_entries(log: CarriedLog, term: int, index: int, bump: int) -> list[Entry]:
    """Return the entry that raises the fencing token after ``log``, if it needs one."""
    system, _ = drain(read_section(log.state or ()))
    for entry in log.entries:
        if entry.command.startswith(MARK):
            system.apply(entry.index, entry.command)
    writes = bumped_token(system.table, bump)
    return [Entry(term, index, encode(LEADERS_ID, "writes", True, None, writes, None))] if writes else []


def _check_no_conflict(storage: DurableStorage, snapshot_index: int) -> None:
    """Refuse to carry an entry that has raised only on this node. A restore would take that for its result."""
    conflict = conflict_of(storage)
    if conflict is not None and conflict.index > snapshot_index:
        raise StorageError(
            f"cannot force a new Raft cluster: apply() has raised at entry {conflict.index} on this node, but not on "
            f"{conflict.witness}. Use another survivor, or remove the cause and delete .conflict.json in the Raft log"
        )


class _Candidate(Keyspace):
    """A key space for a log that may be another state machine's. ``has_requests`` is whether a command was for it."""

    has_requests = False

    def apply(self, index: int, command: RaftCommand) -> Any:
        self.has_requests = self.has_requests or decode_request(command) is not None
        return super().apply(index, command)


def _replayed(log: CarriedLog, system: SystemState) -> Keyspace | None:
    """Return the key space after all entries, and fill ``system``. Return None for another state machine's log."""
    keyspace = _Candidate()
    try:
        for _ in restoring(keyspace, system, log.encode()):
            pass
    except DecodeError:
        return None
    return keyspace if keyspace.has_requests or keyspace.versions.revision > 1 else None
