"""``orbit-net backup``: a consistent online backup of a whole cluster."""

import json as json_format
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import anyio
import typer

from orbit_net._operations.backup.file import BackupWriter
from orbit_net._orbit_node.homes.core import names
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.backup_files import as_line, read_file, replacing, summary
from orbit_net._tools.cli.etcd.embedded_backup import embedded_requests
from orbit_net._tools.cli.etcd.homes import ask_homes, response_of, survey
from orbit_net._tools.cli.etcd.progress import Progress
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import RPC_STATUS, CommandError
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node import BackupRequest, StatePart
from orbit_net.proto.orbit.node.services import HomesServiceStub

if TYPE_CHECKING:
    from orbit_net.client import ClientStream


_STEPS: Final = 3
"""Steps of ``HomesService.Backup`` that all nodes must finish before any of them resumes."""
_SILENCE: Final = 30.0
"""Seconds that a node may take for its next message."""


def run(
    target: ClusterTarget,
    file: Annotated[Path, typer.Argument(metavar="FILE", show_default=False)],
    *,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Save a running cluster: durable actors' state and reminders, transactional state, and Raft's state.

    With two-phase commit, every node that stores a shard or hosts participants must be up, and new transactions wait
    until it is copied in memory. FILE is replaced only by a complete backup that was verified. 'orbit-net snapshot
    restore' restores it.

    Example::

        orbit-net backup --plaintext localhost:50051 cluster.backup
    """
    with replacing(file) as writing:
        writer = BackupWriter(writing)
        has_raft = anyio.run(save, target, writer, connection)
        writer.finish()
        writing.flush()
        backup = read_file(Path(writing.name))
        if has_raft and backup.raft is None:
            raise CommandError("Raft had no leader during the backup: check 'orbit-net status', and repeat the command")
    known = summary(backup) | {"size": writer.size}
    print(json_format.dumps({"file": str(file), **known}) if json else f"Backup saved at {file}: {as_line(known)}")


async def save(target: str, writer: BackupWriter, connection: ConnectionOptions) -> bool:
    """Write the parts of all nodes; return whether the cluster has Raft."""
    async with any_member(target, connection) as channel:
        first = await response_of(channel, connection)
    if first is None:
        raise CommandError(
            f"{target} does not serve backups: this command needs an EmbeddedNode or an OrbitNode. A program that "
            "embeds RaftConsensus backs up its own state machine: see 'Running Raft' in the manual"
        )
    if first.embedded is None:
        requests = await _orbit_requests(target, connection)
    else:
        requests = await embedded_requests(first, connection)
    await _copy(requests, writer, connection)
    return first.raft


async def _orbit_requests(target: str, connection: ConnectionOptions) -> dict[str, BackupRequest]:
    """Return the first request for the address of each ``OrbitNode``."""
    first = await ask_homes(target, connection)
    running = await survey(first, connection)
    sharded = next((homes for homes in (first, *running.values()) if homes.sharded), None)
    if sharded is not None and (missing := {home.node for home in sharded.view.homes.values()} - running.keys()):
        raise CommandError(
            f"a backup needs every node that stores transactional state; no answer from {names(missing)}"
        )
    if first.view.node not in running:
        raise CommandError(
            f"the backup failed: {first.view.node.key} does not answer at {first.addresses[first.view.node]}"
        )
    return {first.addresses[node]: BackupRequest(actors=not number) for number, node in enumerate(running)}


async def _copy(requests: Mapping[str, BackupRequest], writer: BackupWriter, connection: ConnectionOptions) -> None:
    async with AsyncExitStack() as stack:
        streams = {}
        for address in requests:
            channel = await stack.enter_async_context(any_member(address, connection))
            stub = HomesServiceStub(channel, **connection.for_calls())
            streams[address] = await stack.enter_async_context(stub.backup())
        for step in range(_STEPS + 1):
            for address, stream in streams.items():
                with _naming(address):
                    await stream.send_message(requests[address], end=step == _STEPS)
            for address, stream in streams.items() if step < _STEPS else ():
                if await _receive(address, stream) is None:
                    raise CommandError(f"{address} ended the backup early")
        snapshots = 0
        with Progress("saving") as progress:
            for address, stream in streams.items():
                while (part := await _receive(address, stream)) is not None:
                    snapshots += part.raft is not None
                    # If the leader changed meanwhile there are two snapshots, and either is right.
                    if snapshots < 2 or part.view is not None or part.records or part.actors is not None:
                        writer.add(part)
                        progress.update(writer.size)


async def _receive(address: str, stream: "ClientStream[BackupRequest, StatePart]") -> StatePart | None:
    with anyio.move_on_after(_SILENCE), _naming(address):
        return await stream.recv_message()
    raise CommandError(f"the backup timed out: {address} sent nothing for {_SILENCE:g} s")


@contextmanager
def _naming(address: str) -> Iterator[None]:
    try:
        yield
    except RpcError as error:
        text = f"the backup failed at {address}, and has replaced no file: {error.message}"
        raise CommandError(text, RPC_STATUS + error.status.value) from error
