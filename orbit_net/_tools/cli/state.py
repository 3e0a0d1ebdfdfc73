"""``orbit-net state``: copy the state and reminders of durable actors between stores, or accept another store."""

import json as json_format
from pathlib import Path
from typing import Annotated, Final

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._cluster.node.state import StoreKind, new_store, sqlite_file, store_kind
from orbit_net._cluster.state.copying import copy as copy_records
from orbit_net._cluster.state.identity import ID_FORM, accept_store
from orbit_net._tools.cli import state_actors
from orbit_net._tools.cli.backup_files import ConfigFile
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.parameters import Json
from orbit_net.node import NodeConfig

_NOTICE: Final = 1.5
"""Seconds in which a running node notices that its store is being copied. It checks once per second."""

app = typer.Typer(no_args_is_help=True, help="List, show, repair and copy the state of durable actors.")
state_actors.add_commands(app)


@app.command()
def copy(
    source: Annotated[Path, typer.Argument(metavar="FROM", help="The configuration of a node with the old store.")],
    target: Annotated[Path, typer.Argument(metavar="TO", help="The configuration of a node with the new store.")],
    *,
    json: Json = False,
) -> None:
    """Copy the state and reminders of all durable actors to an empty store, and verify them.

    Stop the application first. The key space needs its nodes: run them without MODULE:OBJECT. The old store's
    actors stay, and an interrupted copy can be repeated. The environment applies to both configurations. Afterwards the
    nodes accept the new store, and once they have used it, they reject the old one.

    Example::

        orbit-net state copy a.toml a-postgres.toml
    """
    old, new = NodeConfig.load(source), NodeConfig.load(target)
    if store_kind(old) is StoreKind.SQLITE and sqlite_file(old) is None:
        raise CommandError(f"there is nothing to copy: {old.folder} holds no state store")
    count, names = anyio.run(_copy, old, new)
    if json:
        print(json_format.dumps({"actors": count, "from": names[0], "to": names[1]}))
    else:
        print(printable(f"Copied {count} actors from {names[0]} to {names[1]}"))


async def _copy(old: NodeConfig, new: NodeConfig) -> tuple[int, tuple[str, str]]:
    async with new_store(old) as source, new_store(new) as target:
        return await copy_records(source, target, notice=_NOTICE), (source.backend.name, target.backend.name)


@app.command()
def accept(
    identity: Annotated[
        str, typer.Argument(metavar="IDENTITY", help="The identity of the old store, from the node's message.")
    ],
    *,
    config: ConfigFile = None,
    json: Json = False,
) -> None:
    """Let nodes use the configured store as it is, in place of the store that they have recorded.

    Nothing is copied: actors that the store lacks start empty. Run it once for the whole cluster. Running nodes follow
    within seconds. The key space needs its nodes to run.

    Example::

        orbit-net state accept 5f0c2a9e41d7b386 --config a.toml
    """
    if not ID_FORM.fullmatch(identity):
        raise CommandError(f"invalid identity {identity!r}: it has 16 hexadecimal digits, and is in the node's message")
    name, new = anyio.run(_accept, NodeConfig.load(config), identity)
    if json:
        print(json_format.dumps({"store": name, "identity": new, "replaces": identity}))
    else:
        print(printable(f"Accepted {name}, with the identity {new}, in place of {identity}"))


async def _accept(config: NodeConfig, replaced: str) -> tuple[str, str]:
    async with new_store(config) as store:
        return store.backend.name, (await accept_store(store, replaced)).id
