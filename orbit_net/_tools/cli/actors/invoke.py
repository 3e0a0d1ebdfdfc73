"""``orbit-net invoke``: invoke a method of an actor through any node of the cluster."""

import json as json_format
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._base.strict_json import read_json
from orbit_net._base.validation import shown
from orbit_net._tools.cli.actors.actor_name import ActorName, KeyType, KeyTypeOption, reference_in
from orbit_net._tools.cli.connection import ConnectionOptions, connect, open_channel
from orbit_net._tools.cli.encoding import argument_text, names_input, readable
from orbit_net._tools.cli.failure import CommandError, print_lines
from orbit_net._tools.cli.parameters import Json, Target
from orbit_net._tools.cli.schema.requests import open_input
from orbit_net.errors import ConfigurationError, ConnectionLost, RpcError
from orbit_net.model import (
    Content,
    Invocation,
    InvocationFailure,
    InvocationValue,
    Message,
    MessageConverter,
    NodeIdConverter,
    Unicast,
)
from orbit_net.model import (
    Failure as Undelivered,
)
from orbit_net.proto.orbit.shared import ConnectionInfoRequestProto, NodeIdProto
from orbit_net.proto.orbit.shared.services import ConnectionServiceStub
from orbit_net.status import Status

_NUMBER = 1
_SHOWN = 100
"""Characters of invalid arguments that an error repeats."""
_NOTICE_AFTER = 2.0
"""Seconds."""


def run(
    target: Target,
    actor: ActorName,
    method: Annotated[str, typer.Argument(metavar="METHOD", help="The method to invoke.")],
    connection: ConnectionOptions,
    arguments: Annotated[
        str, typer.Argument(metavar="JSON", help="The arguments: an object or an array, @FILE, or - to read them.")
    ] = "[]",
    *,
    key_type: KeyTypeOption = KeyType.STRING,
    json: Json = False,
) -> None:
    """Invoke a method of an actor, and print the result as JSON. TARGET is any node of the cluster.

    The invocation is not retried: after an error, the method may have run. With --json the result is one line.

    Example::

      orbit-net invoke --plaintext localhost:50051 Account/ann deposit '{"amount": 5}'
    """
    reference = reference_in(actor, key_type)
    text = anyio.run(_read, arguments) if names_input(arguments) else argument_text(arguments)
    try:
        given = read_json(text)
        invocation = Invocation(reference, method, text)
    except ConfigurationError as error:
        raise CommandError(str(error), 2) from None
    except ValueError as error:
        raise CommandError(f"the arguments {shown(text, _SHOWN)} are not valid JSON: {error}", 2) from None
    if not isinstance(given, dict | list):
        text = text.strip() if len(text) <= _SHOWN else f"{text[:_SHOWN].strip()}…"
        raise CommandError(f"the arguments are {text}; they must be an object or an array: '[{text}]'", 2)
    value = _value(anyio.run(_ask, target, connection, invocation, f"{actor} to return from {method}"))
    print(readable(lambda is_ascii: json_format.dumps(value, ensure_ascii=is_ascii, indent=None if json else 2)))


async def _read(source: str) -> str:
    async with _waiting_for(f"the end of {source[1:] or 'standard input'}"):
        return "".join([piece async for piece in open_input(source)])


async def _ask(target: str, connection: ConnectionOptions, invocation: Invocation, result: str) -> Content:
    """Send the invocation to the node, which forwards it if the actor is elsewhere, and return the response."""
    async with open_channel(target, connection) as channel:
        async with _waiting_for(f"a connection to {channel.target}"):
            await connect(channel)
            stub = ConnectionServiceStub(channel, **connection.for_calls())
            info = await stub.get_connection_info(ConnectionInfoRequestProto())
        node = NodeIdConverter.from_proto(info.node_id or NodeIdProto())
        async with _waiting_for(f"{result}, through {node}"), stub.open_stream() as stream:
            await stream.send_message(MessageConverter.to_proto(Message(_NUMBER, invocation, target=Unicast(node))))
            async for answer in stream:
                if answer.message_id == _NUMBER:
                    return MessageConverter.from_proto(answer).content
    raise ConnectionLost(f"{node} ended the stream without a response")


@asynccontextmanager
async def _waiting_for(what: str) -> AsyncIterator[None]:
    """Name what the block waits for: on standard error if it takes long, and in the error if it times out."""

    async def notify() -> None:
        await anyio.sleep(_NOTICE_AFTER)
        print_lines([printable(f"orbit-net: waiting for {what}")])

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(notify)
        try:
            yield
        except RpcError as error:
            if error.status is Status.DEADLINE_EXCEEDED:
                raise RpcError(error.status, f"timed out waiting for {what}") from error
            raise
        finally:
            tasks.cancel_scope.cancel()


def _value(answer: Content) -> Any:
    match answer:
        case InvocationValue(value):
            try:
                return read_json(value)
            except ValueError as error:
                raise CommandError(f"the result is not valid JSON: {error}") from None
        case InvocationFailure(description):
            raise CommandError(description)
        case Undelivered(description):
            raise CommandError(f"the invocation did not reach the actor: {description}")
    raise CommandError(f"the invocation got an unexpected response of the type {type(answer).__name__}")
