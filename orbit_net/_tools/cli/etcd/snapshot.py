"""``orbit-net snapshot``: save a cluster's key-value store, and check and restore backups."""

import json as json_format
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._node.access import requires_certificates
from orbit_net._node.folder import DataFolder
from orbit_net._node.restore import restore_embedded, restore_voter
from orbit_net._operations.backup.embedded import EmbeddedBackup, MovedActors
from orbit_net._orbit_node.node.backup.content import collect_backup
from orbit_net._orbit_node.node.backup.from_group import from_group
from orbit_net._orbit_node.node.backup.group_outline import collect_embedded
from orbit_net._orbit_node.node.backup.record_file import PairFile, has_sqlite, record_file
from orbit_net._orbit_node.node.backup.recovery import BUMP
from orbit_net._orbit_node.node.backup.recovery import restore as restore_folder
from orbit_net._orbit_node.node.backup.revisions import with_bumped_revision
from orbit_net._orbit_node.node.backup.to_group import to_group
from orbit_net._orbit_node.node.store.backend import store_kind
from orbit_net._rpc.server.exposure import is_local
from orbit_net._tools.cli.config_option import ConfigFile
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.backup_files import Bump, as_line, opened, read_file, replacing, summary
from orbit_net._tools.cli.etcd.progress import Progress
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import ConfigurationError
from orbit_net.model import NodeId
from orbit_net.node import NodeConfig
from orbit_net.proto.etcdserverpb import SnapshotRequest
from orbit_net.proto.etcdserverpb.services import MaintenanceStub

app = typer.Typer(no_args_is_help=True, help="Save the keys of a cluster; check and restore backups.")

File = Annotated[Path, typer.Argument(metavar="FILE", show_default=False)]


@app.command()
def save(target: ClusterTarget, file: File, *, connection: ConnectionOptions, json: Json = False) -> None:
    """Save a snapshot of one member's keys, with their history and leases.

    FILE appears only when it is complete. A snapshot of etcd has etcd's format; restore it with etcdctl. A snapshot has
    no transactional state: 'orbit-net backup' saves that too.

    Example::

        orbit-net snapshot save --plaintext localhost:50051 keys.snapshot
    """
    size = anyio.run(_save, target, file, connection)
    if json:
        print(json_format.dumps({"file": str(file), "size": size}))
    else:
        print(f"Snapshot saved at {file}")


async def _save(target: str, file: Path, connection: ConnectionOptions) -> int:
    size = 0
    needs = "it needs the key space of an OrbitNode, a KeyspaceServer or etcd"
    async with any_member(target, connection, needs=needs) as channel:
        with replacing(file) as writing, Progress("saving") as progress:
            async for piece in MaintenanceStub(channel, **connection.for_calls()).snapshot(SnapshotRequest()):
                size += writing.write(piece.blob)
                progress.update(size)
    return size


@app.command()
def status(file: File, *, json: Json = False) -> None:
    """Verify a file of 'snapshot save' or 'backup', and print what it holds.

    Example::

        orbit-net snapshot status keys.snapshot
    """
    known = summary(read_file(file)) | {"size": file.stat().st_size}
    print(json_format.dumps(known) if json else as_line(known))


@app.command()
def restore(
    file: File,
    *,
    config: ConfigFile = None,
    name: Annotated[str | None, typer.Option(help="The name of an EmbeddedNode, in place of --config.")] = None,
    data: Annotated[Path | None, typer.Option(metavar="FOLDER", help="The data folder of that node.")] = None,
    voters: Annotated[
        str | None, typer.Option(metavar="A,B,C", help="The voters of its group, for a backup of OrbitNodes.")
    ] = None,
    bump_revision: Bump = BUMP,
    json: Json = False,
) -> None:
    """Restore a file of 'backup' or 'snapshot save' into the empty data folder of a stopped node.

    --config restores an OrbitNode, and --name with --data an EmbeddedNode. Either takes the actors of the other kind of
    node, with their reminders and idempotency keys. An OrbitNode's state store must be empty.

    Run it for every node, with the same file, release, --voters and --bump-revision, and then start them. Their
    addresses may differ from those of the saved cluster. So may their names and number, unless a group's backup is
    restored into a group.

    Example::

        orbit-net snapshot restore cluster.backup --config a.toml
        orbit-net snapshot restore group.backup --name a --data data/a
        orbit-net snapshot restore cluster.backup --name a --data data/a --voters a,b,c
    """
    if name is None and data is None and voters is None:
        _restore_orbit_node(file, config, bump=bump_revision, json=json)
        return
    if name is None or data is None:
        raise CommandError("an EmbeddedNode needs both --name and --data; for an OrbitNode, pass only --config")
    node = NodeId(name)
    folder = DataFolder(data)
    known = _restore_embedded(file, node, folder, _voters_in(voters, node), bump=bump_revision)
    _print_restored(node.key, str(folder.path), known, json=json)


def _voters_in(option: str | None, node: NodeId) -> set[NodeId] | None:
    if option is None:
        return None
    names = [name.strip() for name in option.split(",")]
    if "" in names or len(set(names)) < len(names):
        raise CommandError("--voters must list each name once, with commas between them, as in --voters a,b,c")
    if node.key not in names:
        raise CommandError(f"--voters must include {node.key}: a node that is no voter needs no restore")
    return set(map(NodeId, names))


def _restore_embedded(
    file: Path, node: NodeId, folder: DataFolder, voters: set[NodeId] | None, *, bump: int
) -> Mapping[str, int]:
    """Write the folder of an ``EmbeddedNode``, and return the figures of the backup."""
    with ExitStack() as stack:
        with opened(file, stack) as source:
            backup: EmbeddedBackup | MovedActors
            if source.is_of_embedded:
                backup = collect_embedded(source)
            elif voters is None:
                raise CommandError(
                    f"{file} is no backup of EmbeddedNode instances. To move its actors into a group, name all voters "
                    "of that, as in --voters a,b,c. For an OrbitNode, pass --config in place of --name and --data"
                )
            else:
                backup = stack.enter_context(to_group(file, source))
        with Progress(f"writing {folder.path}"):
            if isinstance(backup, MovedActors):
                assert voters is not None
                restore_voter(backup, voters, node, folder, bump=bump)
                return backup.summary
            _check_same_voters(backup, voters)
            snapshot = with_bumped_revision(backup.snapshot, bump)
            restore_embedded(replace(backup, snapshot=snapshot), node, folder, bump=bump)
            return summary(backup)


def _check_same_voters(backup: EmbeddedBackup, voters: set[NodeId] | None) -> None:
    saved = set() if backup.raft is None else set(map(NodeId.parse, backup.raft.voters))
    if voters is not None and voters != saved:
        names = ",".join(sorted(voter.key for voter in saved)) or "none"
        raise CommandError(
            f"a backup of EmbeddedNode instances keeps its voters ({names}): restore it without --voters, and then "
            "add or remove nodes"
        )


def _print_restored(name: str, folder: str | None, known: Mapping[str, int], *, json: bool) -> None:
    if json:
        print(json_format.dumps({"node": name, "folder": folder, **known}))
    else:
        print(printable(f"Restored {name} in {folder}: {as_line(known)}"))


def _configured(config: Path | None, *, is_of_embedded: bool) -> NodeConfig:
    try:
        return NodeConfig.load(config)
    except ConfigurationError as error:
        if config is not None or not is_of_embedded:
            raise
        raise CommandError(
            "this is a backup of EmbeddedNode instances: pass one node's --name and its --data folder, or the --config "
            f"of an OrbitNode. The environment configures none: {error}"
        ) from error


def _check_clients(config: NodeConfig) -> None:
    """Refuse a move to a node that would admit the anonymous clients that a secured group rejects, unless by choice."""
    security = config.security
    if config.node.anonymous is not None:
        return
    if security is not None:
        is_open = not requires_certificates(security)
    else:  # beyond loopback, it starts only once the environment or the program gives it security
        is_open = not (config.node.insecure or anyio.run(is_local, config.listen))
    if is_open:
        raise CommandError(
            "unlike a secured EmbeddedNode, an OrbitNode admits clients without credentials by default. In [node], set "
            "anonymous = false, so that a client needs the secret, a certificate or the consent of authenticate=. If "
            "authorize checks each caller itself, or anyone may call, set anonymous = true"
        )


def _restore_orbit_node(file: Path, config: Path | None, *, bump: int, json: bool) -> None:
    with ExitStack() as stack:
        with opened(file, stack) as source:
            node = _configured(config, is_of_embedded=source.is_of_embedded)
            moved = None
            if source.parts is not None and source.is_of_embedded:
                _check_clients(node)
                backup, moved = from_group(source.checksum, source.parts, stack.enter_context(record_file()))
            elif has_sqlite():
                bulk = PairFile(stack.enter_context(record_file()))
                backup = collect_backup(file, source, stack.enter_context(record_file()), bulk)
            else:
                backup = collect_backup(file, source, [])
        with Progress(f"writing {node.folder}"):
            states = restore_folder(backup, node, bump=bump)
        known = moved  # the records of a moved group also have a tombstone for each deleted actor with keys
        if known is None:
            known = summary(backup) | {"states": states}
    _print_restored(node.node_id.key, node.folder, known, json=json)
    if json:
        return
    if "actors" in known:
        print(f"The actors are in the state store that this configuration selects: {store_kind(node).name.lower()}")
    if source.is_of_embedded:
        print("This is now the folder of an OrbitNode. To restore an EmbeddedNode, pass --name and --data instead")
    if not (backup.sections or backup.unsharded):
        print("The file has no transactional state. If the program has any, run 'orbit-net members accept-loss'")
