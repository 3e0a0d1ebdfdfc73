"""``orbit-net call``: call any method of a gRPC server without generated code, like grpcurl."""

import json as json_format
from collections.abc import AsyncGenerator, AsyncIterable, Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from enum import StrEnum
from typing import Annotated, Any

import anyio
import typer
from google.rpc.status_pb2 import Status as RpcStatus  # type: ignore[import-untyped]

from orbit_net._rpc.http2.metadata import encode_binary
from orbit_net._tools.cli.connection import ConnectionOptions, WireCodec, connect, open_channel
from orbit_net._tools.cli.failure import RPC_STATUS, CommandError, print_lines, status_lines
from orbit_net._tools.cli.option import option
from orbit_net._tools.cli.parameters import Json, Target
from orbit_net._tools.cli.schema import DescribedMethod, Schema, SchemaOptions, find_method, open_schema
from orbit_net._tools.cli.schema.message_formats import JsonFormat, MessageFormat, TextFormat, parsed
from orbit_net._tools.cli.schema.requests import requests_in
from orbit_net.client import ClientStream, MetadataLike
from orbit_net.errors import RpcError


class Format(StrEnum):
    """The text format of messages."""

    JSON = "json"
    TEXT = "text"


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageOptions:
    """How requests are read and replies are shown."""

    emit_defaults: bool = option(False, "show fields that have their default value, too")
    allow_unknown_fields: bool = option(False, "ignore unknown fields in requests")
    rpc_header: list[str] | None = option(None, "like --header, but only for the call", metavar="HEADER")
    reflect_header: list[str] | None = option(None, "like --header, but only for reflection", metavar="HEADER")
    verbose: bool = option(False, "print headers and trailers on standard error", "-v", "--verbose")
    format: Format = option(Format.JSON, "json, or text for protobuf's text format", metavar="FORMAT")


def run(
    target: Target,
    method: Annotated[str, typer.Argument(metavar="METHOD", help="package.Service/Method")],
    *,
    data: Annotated[
        str | None, typer.Option("-d", "--data", metavar="DATA", help="The requests: JSON, @FILE, or - to read them.")
    ] = None,
    messages: MessageOptions,
    schema: SchemaOptions,
    connection: ConnectionOptions,
    json: Json = False,
) -> int:
    """Call a method of any gRPC server.

    A client-streaming method takes any number of JSON documents. Each is sent as soon as it is read, and each response
    is printed as it arrives. At a terminal, end the input with Ctrl-D.

    The exit status is 64 plus the gRPC status code if the call fails, and 1 if no call was made.

    Example::

        orbit-net call --plaintext localhost:50051 greeter.Greeter/Say -d '{"name": "Ada"}'
        orbit-net call --plaintext localhost:50051 greeter.Greeter/Chat -d -
        orbit-net call --plaintext localhost:50051 greeter.Greeter/Say -d @hello.json --proto protos/greeter.proto
    """
    return anyio.run(_call, target, method, data, messages, schema, connection, json)


async def _call(
    target: str,
    name: str,
    data: str | None,
    messages: MessageOptions,
    files: SchemaOptions,
    connection: ConnectionOptions,
    json: bool,
) -> int:
    async with open_channel(target, connection, codec=WireCodec()) as channel:
        await connect(channel)
        options = connection.for_calls(messages.rpc_header)
        schema = open_schema(files, channel, connection.for_calls(messages.reflect_header))
        method = await find_method(schema, name)
        form = _format(schema, messages, json=json)
        log = print_lines if messages.verbose else _keep_quiet
        log(["", "Resolved method descriptor:", method.text, ""])
        log(["Request metadata to send:", *_shown(options.get("metadata")), ""])
        try:
            async with channel.request(method.path, method.cardinality, bytes, bytes, **options) as call:
                await _converse(call, method, requests_in(data, method.request_type, form), form, log)
        except RpcError as error:
            await _report(error, schema, json=json)
            return RPC_STATUS + error.status.value
    return 0


def _format(schema: Schema, options: MessageOptions, *, json: bool) -> MessageFormat:
    if options.format is Format.TEXT:
        return TextFormat(schema)
    return JsonFormat(
        schema,
        emits_defaults=options.emit_defaults,
        takes_unknown=options.allow_unknown_fields,
        is_pretty=not json,
    )


async def _converse(
    call: ClientStream[bytes, bytes],
    method: DescribedMethod,
    requests: AsyncGenerator[Any, None],
    form: MessageFormat,
    log: Callable[[Iterable[str]], None],
) -> None:
    """Send the requests while the replies are shown."""
    received = 0
    try:
        if method.cardinality.client_streaming:
            await call.send_request()
            call.start_sender(_encoded(requests))
        else:
            await call.send_message(await _only(requests, method.name), end=True)
        await call.recv_initial_metadata()
        log(["Response headers received:", *_shown(call.initial_metadata), ""])
        async for reply in call:
            received += 1
            text = await form.write(method.reply(reply))
            log(["Response contents:"])
            print(text, flush=True)
    finally:
        if call.trailing_metadata is not None:
            log(["", "Response trailers received:", *_shown(call.trailing_metadata)])
            log([f"Sent {_count(call.sent, 'request')} and received {_count(received, 'response')}"])


async def _encoded(requests: AsyncGenerator[Any, None]) -> AsyncIterable[bytes]:
    async with aclosing(requests):
        async for request in requests:
            yield request.SerializeToString()


async def _only(requests: AsyncGenerator[Any, None], method: str) -> bytes:
    """Return the one request of a method that does not take a stream, an empty message if there is none."""
    found = [request async for request in _encoded(requests)]
    if len(found) > 1:
        raise CommandError(f"{method} takes one request, but {len(found)} were given")
    return found[0] if found else b""


async def _report(error: RpcError, schema: Schema, *, json: bool) -> None:
    """Print a failed call's status and error details on standard error."""
    data = error.details if isinstance(error.details, bytes) else b""
    status = parsed(RpcStatus, data)
    status.code, status.message = error.status.value, error.message or ""
    details = [await JsonFormat(schema).write(detail) for detail in await _details(schema, status)]
    if json:
        told = {"code": status.code, "message": status.message, "details": [*map(json_format.loads, details)]}
        print_lines([json_format.dumps(told)])
    else:
        print_lines(status_lines(error, details))


async def _details(schema: Schema, status: Any) -> Iterable[Any]:
    # Convert to the Any class of the schema's pool, which knows more types than the default pool.
    kind = await schema.message_class("google.protobuf.Any")
    return [kind.FromString(detail.SerializeToString()) for detail in status.details]


def _shown(metadata: MetadataLike | None) -> Iterable[str]:
    pairs = metadata.items() if isinstance(metadata, Mapping) else metadata or ()
    shown = [(name, encode_binary(value).decode() if isinstance(value, bytes) else value) for name, value in pairs]
    return [f"{name}: {value}" for name, value in shown] or ["(empty)"]


def _count(number: int, what: str) -> str:
    return f"{number} {what}{'' if number == 1 else 's'}"


def _keep_quiet(_: Iterable[str]) -> None:
    """Print nothing."""
