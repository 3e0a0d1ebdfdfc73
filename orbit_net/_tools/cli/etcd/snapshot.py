"""``orbit-net snapshot``: save a cluster's key-value store, and check and restore backups."""

import json as json_format
from pathlib import Path
from typing import Annotated

import anyio
import typer

from orbit_net._actors.node.backup.recovery import BUMP
from orbit_net._actors.node.backup.recovery import restore as restore_folder
from orbit_net._actors.node.store.backend import store_kind
from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.backup_files import Bump, ConfigFile, Progress, as_line, read_file, replacing, summary
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.parameters import Json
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
def restore(file: File, *, config: ConfigFile = None, bump_revision: Bump = BUMP, json: Json = False) -> None:
    """Restore a file of 'backup' or 'snapshot save' into the empty data folder of a stopped node.

    Run it for every node in [peers], with the same file and options, and then start them. Their names, addresses and
    number may differ from those of the saved cluster. Durable actors go to the node's state store, which must be empty.

    Example::

        orbit-net snapshot restore cluster.backup --config a.toml
    """
    node = NodeConfig.load(config)
    backup = read_file(file)
    with Progress(f"writing {node.folder}"):
        states = restore_folder(backup, node, bump=bump_revision)
    known = summary(backup) | {"states": states}
    if json:
        print(json_format.dumps({"node": node.node.name, "folder": node.folder, **known}))
        return
    print(printable(f"Restored {node.node.name} in {node.folder}: {as_line(known)}"))
    if "actors" in known:
        print(f"The actors are in the state store that this configuration selects: {store_kind(node).name.lower()}")
    if not (backup.sections or backup.unsharded):
        print("The file has no transactional state. If the program has any, run 'orbit-net members accept-loss'")
