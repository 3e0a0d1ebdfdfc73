"""``orbit-net snapshot``: save a cluster's key-value store, and check and restore backups."""

import json as json_format
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._node.folder import DataFolder
from orbit_net._node.restore import restore_embedded
from orbit_net._operations.backup.embedded import EmbeddedBackup
from orbit_net._orbit_node.node.backup.content import Backup
from orbit_net._orbit_node.node.backup.recovery import BUMP
from orbit_net._orbit_node.node.backup.recovery import restore as restore_folder
from orbit_net._orbit_node.node.backup.revisions import with_bumped_revision
from orbit_net._orbit_node.node.store.backend import StoreKind, store_kind
from orbit_net._tools.cli.config_option import ConfigFile
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.backup_files import Bump, Progress, as_line, read_file, replacing, summary
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.parameters import Json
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
    bump_revision: Bump = BUMP,
    json: Json = False,
) -> None:
    """Restore a file of 'backup' or 'snapshot save' into the empty data folder of a stopped node.

    Run it for every node, with the same file, release and --bump-revision, and then start them. Their addresses may
    differ from those of the saved cluster, and for OrbitNodes also their names and number. Durable actors go to the
    node's state store, which must be empty.

    Example::

        orbit-net snapshot restore cluster.backup --config a.toml
        orbit-net snapshot restore group.backup --name a --data data/a
    """
    backup = read_file(file)
    if isinstance(backup, EmbeddedBackup):
        _restore_embedded(backup, *_embedded_node(config, name, data), bump=bump_revision, json=json)
    elif name is None and data is None:
        _restore_orbit_node(backup, NodeConfig.load(config), bump=bump_revision, json=json)
    else:
        raise CommandError(
            f"{file} is no backup of EmbeddedNode instances: pass --config in place of --name and --data"
        )


def _embedded_node(config: Path | None, name: str | None, data: Path | None) -> tuple[NodeId, DataFolder]:
    if name is not None and data is not None:
        return NodeId(name), DataFolder(data)
    if name is None and data is None and config is not None:
        node = NodeConfig.load(config)
        if node.peers or store_kind(node) is not StoreKind.SQLITE:
            raise CommandError(
                f"this is a backup of EmbeddedNode instances, but {config} configures an OrbitNode, which would start "
                "without its actors. Nothing was restored. For an EmbeddedNode, pass its --name and its --data folder"
            )
        if node.folder is not None:
            return node.node_id, DataFolder(node.folder)
    raise CommandError("this is a backup of EmbeddedNode instances: pass one node's --name and its --data folder")


def _restore_embedded(backup: EmbeddedBackup, node: NodeId, folder: DataFolder, *, bump: int, json: bool) -> None:
    with Progress(f"writing {folder.path}"):
        snapshot = with_bumped_revision(backup.snapshot, bump)
        restore_embedded(replace(backup, snapshot=snapshot), node, folder, bump=bump)
    _print_restored(node.key, str(folder.path), summary(backup), json=json)


def _print_restored(name: str, folder: str | None, known: dict[str, int], *, json: bool) -> None:
    if json:
        print(json_format.dumps({"node": name, "folder": folder, **known}))
    else:
        print(printable(f"Restored {name} in {folder}: {as_line(known)}"))


def _restore_orbit_node(backup: Backup, node: NodeConfig, *, bump: int, json: bool) -> None:
    with Progress(f"writing {node.folder}"):
        states = restore_folder(backup, node, bump=bump)
    known = summary(backup) | {"states": states}
    _print_restored(node.node_id.key, node.folder, known, json=json)
    if json:
        return
    if "actors" in known:
        print(f"The actors are in the state store that this configuration selects: {store_kind(node).name.lower()}")
    if not (backup.sections or backup.unsharded):
        print("The file has no transactional state. If the program has any, run 'orbit-net members accept-loss'")
