"""The commands of ``orbit-net state`` that compare classes with stored schemas, and migrate actors.

Against a running cluster, ``state check`` reads up to 1,000 actors or 16 MiB of each type with the new class. A change
that could make actors unreadable passes if all were read and none is affected. The previous release has the schema with
which a node started last, and the methods of the node that is called. The methods of reminders come from the stored
reminders. Types that only other nodes host are ignored.

Against a file, it reads no actors, and assumes that every recorded schema still has some. The previous release is what
the last ``--write`` recorded, and every type in the file must be in the application. Any method may have reminders,
so a change that would make them fail is a warning, and one with the verdict *stops* is an error.

Actor classes that do not derive from ``Actor`` are not checked.

``state check`` also runs the upgrade steps on made-up data. It fails if a step is retired, returns something that is
not JSON, leaves a renamed field under its old name, or sets a key that the class lacks.
"""

import json as json_format
import sys
from pathlib import Path
from typing import Annotated, Final

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.actors.state_errors import NO_STATES
from orbit_net._tools.cli.config_option import ConfigFile
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import CommandError, print_lines
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node import MigrateStateRequest, MigrateStateResponse
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

SchemaFile = Annotated[
    Path | None, typer.Option("--file", metavar="FILE", help="A schema file, instead of the cluster's state store.")
]
_PROGRESS: Final = 1.0
"""Seconds between two lines of progress."""


def check(
    application: Annotated[str, typer.Argument(metavar="MODULE:OBJECT", help="The application, as for 'serve'.")],
    connection: ConnectionOptions,
    target: Annotated[
        str, typer.Argument(metavar="TARGET", help="A member of the running cluster.", show_default=False)
    ] = "",
    *,
    file: SchemaFile = None,
    write: Annotated[bool, typer.Option("--write", help="Create or update the file, if the check passes.")] = False,
    strict: Annotated[bool, typer.Option("--strict", help="Fail on warnings too.")] = False,
    config: ConfigFile = None,
    json: Json = False,
) -> int:
    """Check whether classes can be deployed: compare them with a running cluster's schemas, or with a schema file.

    The exit status is 1 if stored actors would be misread, unreadable or left behind under another name. What breaks
    callers of the previous release, or a rollback, is a warning. Any status but 0 and 1 means that the check could not
    be made. A factory is called with --config, or else with the configuration of a single node.

    Example::

        orbit-net state check bank:ACTORS --file schemas.json --write
        orbit-net state check bank:ACTORS --plaintext localhost:50051
    """
    from orbit_net._tools.cli.actors.state_classes import definitions_of  # noqa: PLC0415 - it imports OrbitNode
    from orbit_net._tools.cli.actors.state_comparison import check_file, check_target  # noqa: PLC0415

    if bool(target) == (file is not None) or (write and file is None):
        raise CommandError("give either a TARGET, or --file with or without --write", 2)
    definitions = definitions_of(application, config)
    if file is None:
        found = anyio.run(check_target, target, connection, definitions)
    else:
        found = check_file(file, definitions, write=write, strict=strict)
    errors, warnings = ([one for lines in part.values() for one in lines] for part in (found.errors, found.warnings))
    types, at_fault = sorted(name for name, one in definitions.items() if one.stateful), found.at_fault(strict=strict)
    if json:
        print(json_format.dumps({"types": types, "errors": errors, "warnings": warnings}))
    else:
        lines = [*(f"warning: {one}" for one in warnings), *(f"error: {one}" for one in errors)]
        lines += [f"note: only {count} actors of {name} were read" for name, count in found.sampled.items()]
        verdict = "Incompatible" if at_fault else "Compatible"
        lines.append(f"{verdict} with {file or target}: {', '.join(at_fault or types)}")
        print("\n".join(map(printable, lines)))
    return int(bool(at_fault))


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

    async def run() -> MigrateStateResponse:
        async with any_member(target, connection) as channel:
            stub, shown = StateServiceStub(channel, **connection.for_calls()), -_PROGRESS + anyio.current_time()
            while True:
                page = await stub.migrate_state(request)
                totals["checked"] += page.checked
                totals["migrated"] += page.migrated
                totals["failed"] += len(page.failures)
                print_lines(f"orbit-net: {failure}" for failure in page.failures)
                if not page.next_page_token:
                    return page
                request.page_token = page.next_page_token
                if anyio.current_time() - shown >= _PROGRESS:
                    shown = anyio.current_time()
                    print(printable(f"{actor_type}: {counts()} so far"), file=sys.stderr, flush=True)

    try:
        last_page = anyio.run(run)
    except RpcError as error:
        if error.status is Status.UNIMPLEMENTED:
            raise CommandError(f"{target} {NO_STATES}") from error
        raise
    earlier = last_page.earlier_schemas
    if json:
        print(json_format.dumps({"type": actor_type, **totals, "earlier_schemas": earlier}))
    elif totals["failed"]:
        print(printable(f"{actor_type}: {counts()}. No schema was retired: repair these actors, and run this again"))
    elif earlier:
        reason = (
            "actors still store removed fields, or reminders in an earlier form. Look at such a field with "
            "'state show' before an upgrade step erases it: it may hold a value that was never converted"
        )
        print(printable(f"{actor_type}: {counts()}. Earlier schemas that stay: {earlier}, because {reason}"))
    else:
        version = f": the nodes run schema_version {last_page.schema_version}" if last_page.schema_version else ""
        print(printable(f"{actor_type}: {counts()}. No earlier schema is left{version}"))
    return int(bool(totals["failed"]))
