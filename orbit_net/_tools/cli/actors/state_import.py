"""``orbit-net state import``: stores the actors of a file through a running node.

The file is read once, while the node validates its lines. The valid batches wait in temporary files. So the command's
memory does not grow, it can read a pipe, and it writes exactly what was checked.
"""

import json as json_format
import marshal
import os
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from io import BufferedReader
from tempfile import TemporaryFile
from typing import IO, Annotated, TextIO, cast

import anyio
import typer

from orbit_net._actors.client.remote_loads import NO_LOADS, send_batch
from orbit_net._actors.state.loads import Batch, Batcher, Loaded, Row
from orbit_net._tools.cli.actors.export_file import BadFile, Line, as_text, read_lines
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.etcd.progress import Progress
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import RPC_STATUS, CommandError, print_lines
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status


class Reminders(StrEnum):
    """The choices for the reminders of a file."""

    KEEP = "keep"
    DROP = "drop"


def import_(
    target: ClusterTarget,
    file: Annotated[str, typer.Argument(metavar="FILE", help="JSON Lines as 'state export' writes them, or -.")],
    connection: ConnectionOptions,
    *,
    replace: Annotated[bool, typer.Option("--replace", help="Overwrite the actors that exist.")] = False,
    drop: Annotated[
        list[str] | None,
        typer.Option(metavar="TYPE.FIELD", help="Discard this field, which the class lacks. May be repeated."),
    ] = None,
    reminders: Annotated[
        Reminders | None, typer.Option(help="Whether to store the file's reminders, which then fire.")
    ] = None,
    json: Json = False,
) -> None:
    """Store the actors of a file, after the node's classes have accepted all of its lines.

    A line needs only "type", "key" and "state". An actor that exists is skipped, so an interrupted import can be
    repeated. If such an actor differs from its line, the command names it, and exits with 1.

    Example::

        orbit-net state import --plaintext localhost:50051 all.jsonl --reminders keep
    """
    dropped = [argument_text(name) for name in drop or ()]
    for name in dropped:
        if "." not in name:
            raise CommandError(f"--drop is {name!r}; it must name a type and a field, as in Order.note", 2)
    rules = Batch((), replace=replace, dropped_fields=dropped, ignore_reminders=reminders is Reminders.DROP)
    name = "standard input" if file == "-" else file
    try:
        with _opened(file) as data, as_text(data) as source, TemporaryFile() as first, TemporaryFile() as last:
            job = _Import(name, rules, reminders, _Spool(first), _Spool(last))
            anyio.run(job.run, target, connection, source)
    except ConnectionError:
        raise
    except OSError as error:
        raise CommandError(f"failed to import {name}: {error.strerror or error}") from error
    totals = job.totals
    unchanged = totals.rows - totals.written - totals.differing
    if json:
        print(json_format.dumps({"written": totals.written, "unchanged": unchanged, "differing": totals.differing}))
    else:
        print(f"Imported {totals.written} actors; {unchanged} were already stored, and {totals.differing} differ")
    if totals.differing:
        raise CommandError(f"{totals.differing} actors were skipped; --replace overwrites them")


def _opened(file: str) -> BufferedReader:
    if file == "-":
        return cast("BufferedReader", sys.stdin.buffer)
    return open(os.path.expanduser(file), "rb")


class _Spool:
    """Keeps batches in a ``file``."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file = file
        self._batcher = Batcher()
        self._batches = 0

    def add(self, row: Row) -> None:
        if self._batcher.add(row):
            self._flush()

    def _flush(self) -> None:
        if rows := self._batcher.take():
            # As one string, which is read with one call.
            marshal.dump(marshal.dumps(list(map(tuple, rows))), self._file)
            self._batches += 1

    def batches(self) -> Iterator[list[Row]]:
        self._flush()
        self._file.seek(0)
        for _ in range(self._batches):
            yield [Row(*row) for row in marshal.loads(marshal.load(self._file))]


@dataclass(slots=True)
class _Totals:
    rows: int = 0
    written: int = 0
    differing: int = 0


class _Import:
    """One run. Actors with reminders go to ``last``, since a reminder that fires may call the others."""

    def __init__(self, name: str, rules: Batch, reminders: Reminders | None, first: _Spool, last: _Spool) -> None:
        self.totals = _Totals()
        self._name = name
        self._rules = rules
        self._reminders = reminders
        self._first = first
        self._last = last

    async def run(self, target: str, connection: ConnectionOptions, source: TextIO) -> None:
        async with any_member(target, connection) as channel:
            stub = StateServiceStub(channel, **connection.for_calls())
            try:
                await self._check(stub, source)
            except RpcError as error:
                if error.status is not Status.UNIMPLEMENTED:
                    raise
                raise CommandError(f"{channel.target} {NO_LOADS}", RPC_STATUS + error.status.value) from error
            try:
                await self._write(stub)
            except RpcError as error:
                advice = f"The import has stopped after {self.totals.written} actors, and can be repeated"
                raise RpcError(error.status, f"{error.message}. {advice}") from error

    async def _check(self, stub: StateServiceStub, source: TextIO) -> None:
        batcher = Batcher()
        numbers: list[int] = []

        async def check_batch() -> None:
            rows = batcher.take()
            bad = (await send_batch(stub, self._rules._replace(rows=rows, check_only=True), None)).bad
            if bad is not None:
                where = f"{self._name}, line {numbers[bad.position]}, {rows[bad.position].actor:.200}"
                raise BadFile(f"{where}: {bad.reason}")
            numbers.clear()

        with Progress("checking") as progress:
            for line in read_lines(source, self._name):
                spool = self._spool_for(line)
                if spool is None:
                    continue
                spool.add(line.row)
                self.totals.rows += 1
                numbers.append(line.number)
                if batcher.add(line.row):
                    await check_batch()
                    progress.count(self.totals.rows)
            await check_batch()

    def _spool_for(self, line: Line) -> _Spool | None:
        """Return None for an actor that consists only of reminders that are dropped."""
        if not line.has_reminders:
            return self._first
        if self._reminders is None:
            raise BadFile(
                f"{self._name}, line {line.number}: {line.row.actor:.200} has reminders, which would fire in this "
                "cluster too. Pass --reminders keep, or --reminders drop"
            )
        if self._reminders is Reminders.KEEP:
            return self._last
        return self._first if line.has_state else None

    async def _write(self, stub: StateServiceStub) -> None:
        done = 0
        with Progress("importing") as progress:
            for spool in (self._first, self._last):
                for rows in spool.batches():
                    self._count(await send_batch(stub, self._rules._replace(rows=rows), None), rows)
                    done += len(rows)
                    progress.count(done, self.totals.rows)

    def _count(self, loaded: Loaded, rows: list[Row]) -> None:
        self.totals.written += loaded.written
        self.totals.differing += len(loaded.differing)
        print_lines(
            f"orbit-net: {actor} exists, perhaps from an earlier line, and differs" for actor in loaded.differing
        )
        if (bad := loaded.bad) is not None:
            raise CommandError(
                f"the import has stopped after {self.totals.written} actors: the node has accepted "
                f"{rows[bad.position].actor} in the check, and now rejects it: {bad.reason}"
            )
