"""The commands of ``orbit-net state`` that list, show and repair actors through a running node."""

import json as json_format
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Annotated, Any

import anyio
import typer

from orbit_net._base.log.escape import printable
from orbit_net._cluster.state.ids import id_of
from orbit_net._tools.cli.actor_name import ActorName, KeyType, KeyTypeOption, reference_in
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.etcd_session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import Failure, print_lines
from orbit_net._tools.cli.parameters import Json
from orbit_net._tools.cli.readable_json import readable
from orbit_net._tools.cli.state_document import document_of, naming, read_new_state, time_text
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node import GetStateRequest, ListActorsRequest, ListedActor, RepairStateRequest
from orbit_net.proto.orbit.node.services import StateServiceStub
from orbit_net.status import Status

IfVersion = Annotated[
    int | None,
    typer.Option(
        "--if-version",
        metavar="VERSION",
        min=0,
        max=(1 << 63) - 1,
        help="Change nothing unless the record has the version that 'state show' printed; 0 for no record.",
    ),
]


def add_commands(app: typer.Typer) -> None:
    """Register the commands."""
    app.command(name="list")(list_)
    for command in (show, put, delete, cancel_reminder):
        app.command()(command)


def list_(
    target: ClusterTarget,
    connection: ConnectionOptions,
    actor_type: Annotated[
        str, typer.Argument(metavar="TYPE", help="Only actors of this type.", show_default=False)
    ] = "",
    *,
    prefix: Annotated[str, typer.Option(help="Only string keys that start with this.", show_default=False)] = "",
    limit: Annotated[int | None, typer.Option(min=1, metavar="N", help="Stop after N actors.")] = None,
    after: Annotated[str, typer.Option(metavar="ID", help="Continue after this actor.", show_default=False)] = "",
    json: Json = False,
) -> None:
    """List the actors that have state or reminders, in the order of their IDs. None is activated.

    Example::

        orbit-net state list --plaintext localhost:50051 Wallet --prefix eu- --limit 100
    """
    if prefix and not actor_type:
        raise Failure("--prefix needs a TYPE", 2)
    request = ListActorsRequest(
        type=argument_text(actor_type), prefix=argument_text(prefix), page_token=argument_text(after)
    )

    async def run() -> None:
        count, last = 0, ""
        async with _service(target, connection) as stub:
            while True:
                page = await stub.list_actors(request)
                for actor in page.actors:
                    if count == limit:
                        print_lines([f"orbit-net: there are more actors; continue with --after '{last}'"])
                        return
                    if not (count or json):
                        print(f"{'VERSION':>10}  {'BYTES':>7}  {'NEXT REMINDER':<24}  ACTOR")
                    print(_row(actor, json=json))
                    count, last = count + 1, actor.id
                request.page_token = page.next_page_token
                if not page.next_page_token:
                    if actor_type and not (count or json):
                        print_lines([f"orbit-net: no stored actor of the type {actor_type!r} matches"])
                    return

    anyio.run(run)


def _row(actor: ListedActor, *, json: bool) -> str:
    due = None if actor.due is None else time_text(actor.due)
    if json:
        return _json(naming(actor.id) | {"version": actor.version, "size": actor.size, "next_reminder": due})
    return printable(f"{actor.version:>10}  {actor.size:>7}  {due or '-':<24}  {_name(actor.id)}")


def show(
    target: ClusterTarget,
    actor: ActorName,
    connection: ConnectionOptions,
    *,
    key_type: KeyTypeOption = KeyType.STRING,
    json: Json = False,
) -> None:
    """Show an actor's stored state and reminders, even if they cannot be loaded. The actor is not activated.

    Example::

        orbit-net state show --plaintext localhost:50051 Wallet/ann --json > ann.json
    """
    request = GetStateRequest(id=id_of(reference_in(actor, key_type)))

    async def run() -> dict[str, Any]:
        async with _service(target, connection, request.id) as stub:
            return document_of(request.id, await stub.get_state(request))

    document = anyio.run(run)
    print(_json(document, 2) if json else printable("\n".join(_lines(document)), "\n"))


def _lines(document: dict[str, Any]) -> Iterator[str]:
    yield printable(f"actor:   {_name(document['id'])}")
    yield f"version: {document['version']}"
    if "state" in document:
        yield f"schema:  {document['schema']}"
        yield f"state:   {'none' if document['state'] is None else _json(document['state'], 2)}"
    for name, one in document["reminders"].items():
        period = "" if one["every"] is None else f", every {one['every']:.15g} s"
        call = f"{one['method']}({_json(one['arguments'])[1:-1]})"
        yield printable(f"reminder {name!r}: {call}, due {one['due']}{period}")
        if one["failures"]:
            yield f"  failures: {one['failures']}, next attempt {one['next_attempt']}"
            yield printable(f"  last failure: {one['last_failure'] or 'not recorded; see the log'}")
    yield from (printable(f"problem: {problem}") for problem in document["problems"])
    if "raw" in document:
        yield printable(f"raw:     {document['raw']}")


def put(
    target: ClusterTarget,
    actor: ActorName,
    document: Annotated[
        str, typer.Argument(metavar="JSON", help="A document as 'state show --json' prints it, @FILE, or - to read it.")
    ],
    connection: ConnectionOptions,
    *,
    if_version: IfVersion = None,
    key_type: KeyTypeOption = KeyType.STRING,
    json: Json = False,
) -> None:
    """Replace an actor's whole state with the field "state" of a document, if the actor's class accepts it.

    An active actor is deactivated first. Its reminders and idempotency keys stay as they are stored, whatever the
    document has.

    Example::

        orbit-net state put --plaintext localhost:50051 Wallet/ann @ann.json --if-version 7
    """
    name = id_of(reference_in(actor, key_type))
    request = RepairStateRequest(id=name, if_version=if_version, put=read_new_state(document, name))
    _repair(target, connection, request, "Replaced the state", json=json)


def delete(
    target: ClusterTarget,
    actor: ActorName,
    connection: ConnectionOptions,
    *,
    if_version: IfVersion = None,
    key_type: KeyTypeOption = KeyType.STRING,
    json: Json = False,
) -> None:
    """Delete an actor's state and reminders, even if they cannot be loaded or no node hosts its type.

    An active actor is deactivated first. Its idempotency keys stay.

    Example::

        orbit-net state delete --plaintext localhost:50051 Wallet/ann
    """
    request = RepairStateRequest(id=id_of(reference_in(actor, key_type)), if_version=if_version, delete=True)
    _repair(target, connection, request, "Deleted the state and reminders", json=json)


def cancel_reminder(
    target: ClusterTarget,
    actor: ActorName,
    name: Annotated[str, typer.Argument(metavar="NAME", help="The reminder.")],
    connection: ConnectionOptions,
    *,
    if_version: IfVersion = None,
    key_type: KeyTypeOption = KeyType.STRING,
    json: Json = False,
) -> None:
    """Cancel one reminder of an actor. An active actor is deactivated first.

    Example::

        orbit-net state cancel-reminder --plaintext localhost:50051 Wallet/ann 'pay bob'
    """
    name = argument_text(name)
    request = RepairStateRequest(id=id_of(reference_in(actor, key_type)), if_version=if_version, cancel_reminder=name)
    _repair(target, connection, request, f"Cancelled the reminder {name!r}", json=json)


def _repair(target: str, connection: ConnectionOptions, request: RepairStateRequest, done: str, *, json: bool) -> None:
    async def run() -> tuple[int, list[str]]:
        async with _service(target, connection, request.id) as stub:
            response = await stub.repair_state(request)
            return response.version, response.discarded

    version, discarded = anyio.run(run)
    if json:
        print(_json(naming(request.id) | {"version": version, "discarded": discarded}))
    else:
        print(printable(f"{done} of {_name(request.id)}; its record now has version {version}"))
    print_lines(f"orbit-net: discarded {part}, which could not be read" for part in discarded)


@asynccontextmanager
async def _service(target: str, connection: ConnectionOptions, actor: str = "") -> AsyncIterator[StateServiceStub]:
    """Yield the service of a node, and add the likely remedy to two of its errors."""
    async with any_member(target, connection) as channel:
        try:
            yield StateServiceStub(channel, **connection.for_calls())
        except RpcError as error:
            if error.status is Status.UNIMPLEMENTED:
                raise Failure(f"{channel.target} is not a node, or runs orbit_net 0.2.0 or earlier") from error
            if error.status is Status.NOT_FOUND and actor.partition("/")[2].removeprefix("-").isdecimal():
                raise RpcError(error.status, f"{error.message}; for an integer key, add --key-type int") from error
            raise


def _name(actor: str) -> str:
    """Return an actor as the commands take it, with the option that it needs."""
    _, kind, key = naming(actor).values()
    name = kind if key is None else f"{kind}/{key}"
    if "/" in kind or printable(name) != name:
        return f"{actor} --key-type id"
    return f"{name} --key-type {'int32' if '##' in actor else 'int'}" if isinstance(key, int) else name


def _json(value: Any, indent: int | None = None) -> str:
    return readable(lambda is_ascii: json_format.dumps(value, ensure_ascii=is_ascii, indent=indent))
