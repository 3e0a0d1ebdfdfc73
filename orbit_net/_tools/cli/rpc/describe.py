"""``orbit-net describe``: print the .proto definition of a service, method, message, enum or field."""

import json as json_format
from functools import partial
from typing import Annotated

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.parameters import Json, MaybeTarget, Name
from orbit_net._tools.cli.rpc.schema_session import schema_session
from orbit_net._tools.cli.schema import Schema, SchemaOptions, Symbol, proto_text, template


def run(
    target: MaybeTarget = None,
    name: Name = None,
    *,
    msg_template: Annotated[
        bool, typer.Option("--msg-template", help="Also print a JSON template of a message.")
    ] = False,
    schema: SchemaOptions,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """Print the .proto definition of a service, method, message, enum or field; by default, of all services.

    Comments appear if the descriptors have them, which is rare with server reflection.

    Example::

        orbit-net describe --plaintext localhost:50051 greeter.Greeter
        orbit-net describe --plaintext localhost:50051 greeter.Hello --msg-template
        orbit-net describe --proto protos/greeter.proto greeter.Greeter.Say
    """
    describe = partial(_describe, has_template=msg_template)
    for symbol, filled in anyio.run(schema_session, describe, target, name, schema, connection):
        text = proto_text(symbol)
        if json:
            found = {"name": symbol.name, "kind": symbol.kind.partition(" ")[2], "proto": text}
            print(json_format.dumps(found if filled is None else found | {"template": json_format.loads(filled)}))
        else:
            print(f"{printable(symbol.name)} is {symbol.kind}:\n{text}")
            if filled is not None:
                print(f"\nMessage template:\n{filled}")


async def _describe(schema: Schema, name: str | None, *, has_template: bool) -> list[tuple[Symbol, str | None]]:
    """Return the symbols to print, each message with its JSON template if requested."""
    names = await schema.services() if name is None else [name.removeprefix(".").replace("/", ".")]
    symbols = [await schema.with_options(await schema.require(each)) for each in names]
    return [
        (symbol, await template(schema, symbol.name) if has_template and symbol.kind == "a message" else None)
        for symbol in symbols
    ]
