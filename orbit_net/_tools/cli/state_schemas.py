"""The commands of ``orbit-net state`` that compare classes with stored schemas, and migrate actors."""

import json as json_format
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Final, NamedTuple

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._cluster.actors.actor_type import is_typed, name_of
from orbit_net._cluster.actors.durable.schema import ActorSchema
from orbit_net._cluster.actors.durable.schema_file import read_schemas, with_current, write_schemas
from orbit_net._cluster.actors.durable.shape_guard import Review
from orbit_net._cluster.actors.durable.shape_history import History
from orbit_net._cluster.actors.durable.shapes import ActorShape, shape_of
from orbit_net._cluster.node.application import call_factory, find_application, is_lifespan
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.etcd_session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import CommandError, print_lines
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import ConfigurationError, RpcError
from orbit_net.node import OrbitNode
from orbit_net.proto.orbit.node import CheckSchemaRequest, MigrateStateRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

SchemaFile = Annotated[
    Path | None, typer.Option("--file", metavar="FILE", help="A schema file, instead of the cluster's state store.")
]
_PROGRESS: Final = 1.0
"""Seconds between two lines of progress."""
_TOO_OLD: Final = "is not a node, or runs orbit_net 0.3.0 or earlier, which records no schemas"


class _Result(NamedTuple):
    errors: list[str]
    warnings: list[str]


def check(
    application: Annotated[
        str, typer.Argument(metavar="MODULE:OBJECT", help="An actor class or a list of them, as for 'serve'.")
    ],
    connection: ConnectionOptions,
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="A member of the running cluster.", show_default=False)
    ] = "",
    *,
    file: SchemaFile = None,
    write: Annotated[bool, typer.Option("--write", help="Create or update the file, if the check passes.")] = False,
    json: Json = False,
) -> int:
    """Check whether classes can be deployed: compare them with a running cluster's schemas, or with a schema file.

    The exit status is 0 if a node would start, even with warnings, and 1 if the classes would silently change or hide
    stored values. Any other status means that the check could not be made.

    Example::

        orbit-net state check bank:ACTORS --file schemas.json --write
        orbit-net state check bank:ACTORS --plaintext localhost:50051
    """
    if bool(target) == (file is not None) or (write and file is None):
        raise CommandError("give either a TARGET, or --file with or without --write", 2)
    shapes = _shapes_of(application)
    found = anyio.run(_check_cluster, target, connection, shapes) if file is None else _check_file(file, shapes, write)
    if json:
        print(json_format.dumps({"types": sorted(shapes), **found._asdict()}))
    else:
        lines = [*(f"warning: {one}" for one in found.warnings), *(f"error: {one}" for one in found.errors)]
        verdict = "Incompatible" if found.errors else "Compatible"
        lines.append(f"{verdict} with {file or target}: {', '.join(sorted(shapes))}")
        print("\n".join(map(printable, lines)))
    return int(bool(found.errors))


def _shapes_of(application: str) -> dict[str, ActorShape]:
    """Import an application, and return the shapes of its classes with state."""
    try:
        found = call_factory(find_application(application), None)
        if is_lifespan(found):
            raise ConfigurationError(f"{application} is a lifespan; name a list of its actor classes instead")
        if isinstance(found, OrbitNode):
            classes = found.actors._durable().classes  # noqa: SLF001 - not public
        else:
            given = found if isinstance(found, list | tuple) else [found]
            classes = {name_of(one): one for one in given if isinstance(one, type) and is_typed(one)}
        schemas = {name: ActorSchema.of(one) for name, one in classes.items()}
        shapes = {name: shape_of(one) for name, one in schemas.items() if one.stateful}
    except Exception as error:  # from the application's module too, and status 1 would mean that it is incompatible
        cause = error if isinstance(error, ConfigurationError) else f"{type(error).__name__}: {error}"
        raise CommandError(f"cannot load {application}: {cause}", 2) from error
    if not shapes:
        raise CommandError(f"{application} has no Actor class with state", 2)
    return shapes


async def _check_cluster(target: str, connection: ConnectionOptions, shapes: Mapping[str, ActorShape]) -> _Result:
    result = _Result([], [])
    try:
        async with any_member(target, connection) as channel:
            stub = StateServiceStub(channel, **connection.for_calls())
            for name, shape in sorted(shapes.items()):
                response = await stub.check_schema(CheckSchemaRequest(type=name, json=json_format.dumps(shape)))
                result.errors.extend(response.errors)
                result.warnings.extend(response.warnings)
    except CommandError as error:
        raise CommandError(str(error), 2) from error
    except RpcError as error:
        if error.status is Status.UNIMPLEMENTED:
            raise CommandError(f"{target} {_TOO_OLD}", 2) from error
        raise
    return result


def _check_file(file: Path, shapes: Mapping[str, ActorShape], write: bool) -> _Result:
    recorded = {} if write and not file.exists() else read_file(file)
    result, updated = _Result([], []), dict(recorded)
    for name, shape in sorted(shapes.items()):
        history = recorded.get(name, History())
        found = Review(None, history, history.findings(shape)).after_approval(shape)
        result.errors.extend(found.errors(name, f"--file {file}"))
        result.warnings.extend(found.warnings(name))
        updated[name] = with_current(found.history, shape)
    result.warnings.extend(
        f"{name} is in {file}, but not among the classes; if it was renamed, decorate it with @stored_as({name!r}), "
        "and if its actors are deleted, remove it from the file"
        for name in sorted(recorded.keys() - shapes.keys())
    )
    if not result.errors and write_schemas(updated) != write_schemas(recorded):
        if write:
            write_file(file, updated)
        else:
            result.warnings.append(f"{file} is out of date, so later changes may go unnoticed; update it with --write")
    return result


def read_file(file: Path) -> dict[str, History]:
    """Return the histories in a schema file. Raises :class:`CommandError`."""
    try:
        return read_schemas(file.read_bytes())
    except FileNotFoundError:
        raise CommandError(f"{file} does not exist; create it with 'state check --write'", 2) from None
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}", 2) from None
    except ValueError as error:
        raise CommandError(f"cannot read {file}: {error}", 2) from None


def write_file(file: Path, types: Mapping[str, History]) -> None:
    """Replace a schema file atomically. Raises :class:`CommandError`."""
    real = file.resolve()
    temporary = real.with_name(f".{real.name}.{os.getpid()}")
    try:
        temporary.write_bytes(write_schemas(types).encode())
        temporary.replace(real)
    except OSError as error:
        temporary.unlink(missing_ok=True)
        raise CommandError(f"cannot write {file}: {error.strerror}", 2) from None


def migrate(
    target: ClusterTarget,
    actor_type: Annotated[str, typer.Argument(metavar="TYPE", help="The actor type.")],
    connection: ConnectionOptions,
    *,
    json: Json = False,
) -> int:
    """Save the state of all actors of a type as its current class does, and retire its earlier schemas.

    TARGET must host the type, and all nodes that do must run the same class. Actors that are up to date are only read,
    so run it again to resume. The exit status is 1 if an actor could not be migrated.

    Example::

        orbit-net state migrate --plaintext localhost:50051 Wallet
    """
    request, totals = MigrateStateRequest(type=argument_text(actor_type)), {"checked": 0, "migrated": 0, "failed": 0}

    def counts() -> str:
        return ", ".join(f"{count} {name}" for name, count in totals.items())

    async def run() -> int:
        async with any_member(target, connection) as channel:
            stub, shown = StateServiceStub(channel, **connection.for_calls()), -_PROGRESS + anyio.current_time()
            while True:
                page = await stub.migrate_state(request)
                totals["checked"] += page.checked
                totals["migrated"] += page.migrated
                totals["failed"] += len(page.failures)
                print_lines(f"orbit-net: {failure}" for failure in page.failures)
                if not page.next_page_token:
                    return page.earlier_schemas
                request.page_token = page.next_page_token
                if anyio.current_time() - shown >= _PROGRESS:
                    shown = anyio.current_time()
                    print(printable(f"{actor_type}: {counts()} so far"), file=sys.stderr, flush=True)

    try:
        earlier = anyio.run(run)
    except RpcError as error:
        if error.status is Status.UNIMPLEMENTED:
            raise CommandError(f"{target} {_TOO_OLD}") from error
        raise
    if json:
        print(json_format.dumps({"type": actor_type, **totals, "earlier_schemas": earlier}))
    elif totals["failed"]:
        print(printable(f"{actor_type}: {counts()}. No schema was retired: repair these actors, and run this again"))
    elif earlier:
        reason = "actors still store removed fields, which upgrade_state can erase, or reminders in an earlier form"
        print(printable(f"{actor_type}: {counts()}. Earlier schemas that stay: {earlier}, because {reason}"))
    else:
        print(printable(f"{actor_type}: {counts()}. No earlier schema is left"))
    return int(bool(totals["failed"]))
