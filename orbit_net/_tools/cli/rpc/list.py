"""``orbit-net list``: list the services of a server, or the methods of a service."""

import json as json_format

import anyio

from orbit_net._base.log.escape import printable
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.parameters import Json, MaybeTarget, Name
from orbit_net._tools.cli.rpc.schema_session import schema_session
from orbit_net._tools.cli.schema import Schema, SchemaOptions


def run(
    target: MaybeTarget = None,
    name: Name = None,
    *,
    schema: SchemaOptions,
    connection: ConnectionOptions,
    json: Json = False,
) -> None:
    """List the services of a server, or the methods of a service.

    Example::

        orbit-net list --plaintext localhost:50051
        orbit-net list --plaintext localhost:50051 greeter.Greeter
        orbit-net list --proto protos/greeter.proto
    """
    names = anyio.run(schema_session, _names, target, name, schema, connection)
    if json:
        print(json_format.dumps(names))
    else:
        print("\n".join(map(printable, names)))


async def _names(schema: Schema, service: str | None) -> list[str]:
    if service is None:
        return list(await schema.services())
    found = await schema.require(service)
    if found.kind != "a service":
        raise CommandError(f"{service} is {found.kind}, not a service")
    return sorted(f"{service}.{method.name}" for method in found.proto.method)
