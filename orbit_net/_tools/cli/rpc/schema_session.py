"""Loads protobuf descriptors for ``orbit-net list`` and ``describe``, by server reflection or from local files."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from orbit_net._tools.cli.connection import ConnectionOptions, WireCodec, connect, open_channel
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.schema import Schema, SchemaOptions, open_schema

Answer = TypeVar("Answer")


async def schema_session(
    ask: Callable[[Schema, str | None], Awaitable[Answer]],
    target: str | None,
    name: str | None,
    options: SchemaOptions,
    connection: ConnectionOptions,
) -> Answer:
    """Open the schema and return ``await ask(schema, name)``.

    As in grpcurl, there is no target when files are given, so the first argument is then the name.
    """
    if options.proto or options.protoset:
        return await ask(open_schema(options, None, {}), name or target)
    if target is None:
        raise CommandError("specify a server, or files with --proto or --protoset", 2)
    async with open_channel(target, connection, codec=WireCodec()) as channel:
        await connect(channel)
        return await ask(open_schema(options, channel, connection.for_calls()), name)
