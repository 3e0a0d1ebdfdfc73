"""``orbit-net state export``: prints the actors of a backup, or of a running cluster, as JSON Lines.

A running cluster sends a backup, which is of one instant. That waits in a temporary file, so a slow reader of the
output holds nothing on a node.
"""

from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Annotated

import anyio
import typer

from orbit_net._actors.state.ids import id_for
from orbit_net._actors.state.store import SCHEMAS, is_actor
from orbit_net._tools.cli.actors.export_file import HEADER, last_line
from orbit_net._tools.cli.actors.state_actors import json_text, naming, with_readable_times
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.etcd.session import any_member
from orbit_net._tools.cli.failure import CommandError, print_lines
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node import ListActorsRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

if TYPE_CHECKING:
    from orbit_net._actors.state.store import Record


def export(
    connection: ConnectionOptions,
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="A node, or a comma-separated list to try.", show_default=False)
    ] = "",
    *,
    file: Annotated[
        Path | None, typer.Option(metavar="BACKUP", help="Read this file of 'orbit-net backup' instead of a TARGET.")
    ] = None,
    types: Annotated[
        list[str] | None, typer.Option("--type", metavar="TYPE", help="Only actors of this type. May be repeated.")
    ] = None,
) -> None:
    """Print the state and reminders of all actors at one instant, one actor on a line. 'state import' reads them.

    It needs the nodes and the rights that 'orbit-net backup' needs. Idempotency keys and participants are left out.

    Example::

        orbit-net state export --plaintext localhost:50051 > all.jsonl
    """
    if bool(target) == (file is not None):
        raise CommandError("give either a TARGET or --file BACKUP", 2)
    printer = _Printer({id_for(argument_text(name), None) for name in types or ()})
    if file is not None:
        _print_file(file, printer)
        printer.finish()
        return
    with TemporaryDirectory() as folder:
        saved = Path(folder, "backup")
        has_raft = _save(target, connection, saved)
        has_store = _print_file(saved, printer)
    if has_raft and not has_store:
        raise CommandError("Raft had no leader during the export: check 'orbit-net status', and repeat the command")
    if not has_store and anyio.run(_has_actors, target, connection):
        raise CommandError("the node keeps its actors only in memory, which no export or backup reads: set node.data")
    printer.finish()


async def _has_actors(target: str, connection: ConnectionOptions) -> bool:
    async with any_member(target, connection) as channel:
        try:
            page = await StateServiceStub(channel, **connection.for_calls()).list_actors(ListActorsRequest())
        except RpcError as error:
            if error.status in (Status.UNIMPLEMENTED, Status.FAILED_PRECONDITION):  # it has no store
                return False
            raise
    return bool(page.actors or page.next_page_token)


def _save(target: str, connection: ConnectionOptions, file: Path) -> bool:
    """Take a backup, and return whether the cluster has Raft."""
    from orbit_net._operations.backup.file import BackupWriter  # noqa: PLC0415 - the other commands need no backups
    from orbit_net._tools.cli.etcd.backup import save  # noqa: PLC0415

    try:
        with file.open("wb") as writing:
            writer = BackupWriter(writing)
            has_raft = anyio.run(save, target, writer, connection)
            writer.finish()
    except ConnectionError:
        raise
    except OSError as error:
        raise CommandError(f"failed to write the temporary file {file}: {error.strerror or error}") from error
    return has_raft


def _print_file(file: Path, printer: "_Printer") -> bool:
    """Print the actors of a backup, and return whether it has a store for them."""
    from orbit_net._operations.backup.file import open_backup  # noqa: PLC0415 - the other commands need no backups
    from orbit_net._tools.cli.actors.backup_actors import BackupActors  # noqa: PLC0415

    try:
        with open_backup(file) as backup:
            if backup.parts is None:
                raise CommandError(f"{file} is not a file of 'orbit-net backup'")
            actors = BackupActors(backup.parts)
            printer.print_all(actors)
    except ConnectionError:  # the reader of the output has exited
        raise
    except OSError as error:
        raise CommandError(f"failed to export {file}: {error.strerror or error}") from error
    if actors.has_participants:
        print_lines(["orbit-net: the states of transaction participants are left out; only a backup has them"])
    return actors.has_store


class _Printer:
    """Prints the actors of the ``selected`` types, which are IDs without a key, or of all types."""

    def __init__(self, selected: set[str]) -> None:
        self._selected = selected
        self._unseen = set(selected)
        self._count = 0
        self._damaged = 0

    def print_all(self, records: Iterable["Record"]) -> None:
        from orbit_net._actors.classes.records.inspection import read_contents, shown_fields  # noqa: PLC0415 - slow

        print(HEADER)
        for record in records:
            # A recorded schema shows that a type exists, although it may have no actors.
            actor_type = record.actor.removeprefix(SCHEMAS).partition("/")[0]
            self._unseen.discard(actor_type)
            if not is_actor(record.actor) or (self._selected and actor_type not in self._selected):
                continue
            parts = read_contents(record.data)
            if parts.state.get("state") is None and not (parts.reminders or parts.unreadable):  # a tombstone
                continue
            fields = with_readable_times(naming(record.actor) | shown_fields(parts, record.data))
            if parts.unreadable:
                print_lines(f"orbit-net: {record.actor}: {problem}" for problem in fields["problems"])
                self._damaged += 1
            else:
                del fields["problems"]
            print(json_text(fields))
            self._count += 1

    def finish(self) -> None:
        """Print the count, without which an import refuses the output."""
        if self._unseen:
            raise CommandError(f"there is no actor class {min(self._unseen)!r}: check its spelling")
        print(last_line(self._count))
        if self._damaged:
            raise CommandError(f'{self._damaged} actors have damaged records; their lines have "problems" and "raw"')
