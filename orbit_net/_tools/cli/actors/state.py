"""``orbit-net state``: copy the state of durable actors between stores, or accept another store or a changed class."""

import json as json_format
import re
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import unquote

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._orbit_node.stores.identity import ID_FORM
from orbit_net._tools.cli.actors import state_actors, state_export, state_import, state_schemas
from orbit_net._tools.cli.config_option import ConfigFile
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.etcd.session import any_member
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import ConfigurationError
from orbit_net.proto.orbit.node import AcceptSchemaRequest
from orbit_net.proto.orbit.node.services import StateServiceStub

_CHANGE: Final = re.compile("([^/]+)/([0-9a-f]{12})")

app = typer.Typer(
    no_args_is_help=True,
    help="List, show, repair, check, migrate, export, import and copy the state of durable actors.",
)
state_actors.add_commands(app)
app.command()(state_schemas.check)
app.command()(state_schemas.migrate)
app.command()(state_export.export)
app.command(name="import")(state_import.import_)


@app.command()
def copy(
    source: Annotated[Path, typer.Argument(metavar="FROM", help="The configuration of a node with the old store.")],
    target: Annotated[Path, typer.Argument(metavar="TO", help="The configuration of a node with the new store.")],
    *,
    keep_source: Annotated[
        bool, typer.Option("--keep-source", help="Let nodes go on using the old store, as for a copy to test with.")
    ] = False,
    json: Json = False,
) -> None:
    """Copy the state and reminders of all durable actors to an empty store, and verify them.

    Stop the application first. The key space needs its nodes: run them without MODULE:OBJECT. The old store's
    actors stay, and an interrupted copy can be repeated. The environment applies to both configurations. Afterwards the
    nodes accept the new store, and reject the old one until 'state accept' takes it back.

    Example::

        orbit-net state copy a.toml a-postgres.toml
    """
    from orbit_net._tools.cli.actors import state_stores  # noqa: PLC0415 - it imports OrbitNode

    count, names = state_stores.copy(source, target, keep_source=keep_source)
    if json:
        print(json_format.dumps({"actors": count, "from": names[0], "to": names[1]}))
    else:
        print(printable(f"Copied {count} actors from {names[0]} to {names[1]}"))


@app.command()
def accept(
    identity: Annotated[
        str, typer.Argument(metavar="IDENTITY", help="From the node's message: the old store's identity, or TYPE/CODE.")
    ],
    connection: ConnectionOptions,
    *,
    target: Annotated[
        str, typer.Option(metavar="HOST:PORT", help="A running node, for TYPE/CODE.", show_default=False)
    ] = "",
    config: ConfigFile = None,
    file: state_schemas.SchemaFile = None,
    json: Json = False,
) -> None:
    """Accept what a node has refused: another state store, or a change of a class. Run it once for the whole cluster.

    With an identity, nodes use the configured store as it is, in place of the one that they have recorded. Nothing is
    copied: actors that the store lacks start empty. Running nodes follow within seconds.

    With TYPE/CODE, nodes start with exactly the changes that the message lists, and read the stored values as they
    are. The key space needs its nodes to run; if none starts, run them without MODULE:OBJECT.

    Example::

        orbit-net state accept 5f0c2a9e41d7b386 --config a.toml
        orbit-net state accept Wallet/9c1f02ab77e4 --config a.toml
        orbit-net state accept Wallet/9c1f02ab77e4 --plaintext --target localhost:7300
    """
    if (change := _CHANGE.fullmatch(identity)) is not None:
        actor_type, code = unquote(change[1]), change[2]
        if target:
            where = anyio.run(_accept_through, target, connection, AcceptSchemaRequest(type=actor_type, code=code))
        elif file is not None:
            where = _accept_in_file(file, actor_type, code)
        else:
            where = _accept_in_store(config, actor_type, code)
        fields = {"store": where, "type": actor_type, "code": code}
        text = f"Recorded in {where}: {actor_type} may start with the change whose refusal has the code {code}"
        print(json_format.dumps(fields) if json else printable(text))
        return
    if file is not None or target or not ID_FORM.fullmatch(identity):
        form = "TYPE/CODE" if file is not None or target else "16 hexadecimal digits or TYPE/CODE"
        raise CommandError(f"invalid identity {identity!r}: expected {form}, as in the message of the refusal")
    from orbit_net._tools.cli.actors import state_stores  # noqa: PLC0415 - it imports OrbitNode

    name, new = state_stores.accept_in_place_of(config, identity)
    if json:
        print(json_format.dumps({"store": name, "identity": new, "replaces": identity}))
    else:
        print(printable(f"Accepted {name}, with the identity {new}, in place of {identity}"))


async def _accept_through(target: str, connection: ConnectionOptions, request: AcceptSchemaRequest) -> str:
    async with any_member(target, connection) as channel:
        await StateServiceStub(channel, **connection.for_calls()).accept_schema(request)
        return f"the cluster of {channel.target}"


def _accept_in_store(config: Path | None, actor_type: str, code: str) -> str:
    from orbit_net._tools.cli.actors import state_stores  # noqa: PLC0415 - it imports OrbitNode

    try:
        return state_stores.accept_change(config, actor_type, code)
    except ConfigurationError as error:
        if config is not None:
            raise
        advice = "give --target for an EmbeddedNode, --file for a schema file, or --config for an OrbitNode"
        raise ConfigurationError(f"{error}; {advice}") from error


def _accept_in_file(file: Path, actor_type: str, code: str) -> str:
    from orbit_net._tools.cli.actors.state_comparison import read_file, write_file  # noqa: PLC0415 - slow to import

    schemas = read_file(file)
    if actor_type not in schemas.types:
        raise CommandError(f"{file} has no schema of {actor_type}")
    schemas.types[actor_type] = schemas.types[actor_type].approving(code)
    write_file(file, schemas)
    return str(file)
