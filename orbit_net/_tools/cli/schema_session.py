"""What ``list`` and ``describe`` have in common: a server or files, and a name in them."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from orbit_net._tools.cli.connection import ConnectionOptions, connect, open_channel
from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.schema import Schema, SchemaOptions, open_schema
from orbit_net._tools.cli.wire_codec import WireCodec

Answer = TypeVar("Answer")


async def schema_session(
    ask: Callable[[Schema, str | None], Awaitable[Answer]],
    target: str | None,
    name: str | None,
    options: SchemaOptions,
    connection: ConnectionOptions,
) -> Answer:
    """Return what ``ask`` answers, given what is known and the name that is asked about, None for all.

    As with grpcurl, there is no target where files are named: the first argument is the name then.
    """
    if options.proto or options.protoset:
        return await ask(open_schema(options, None, {}), name or target)
    if target is None:
        raise Failure("name a server, or files by --proto or --protoset", 2)
    async with open_channel(target, connection, codec=WireCodec()) as channel:
        await connect(channel)
        return await ask(open_schema(options, channel, connection.for_calls()), name)
