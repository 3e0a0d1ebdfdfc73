"""The commands of ``orbit-net state`` that list, show and repair actors through a running node.

``list``, ``show``, ``put``, ``delete`` and ``cancel-reminder`` work even if the actor's class cannot load the stored
state. Of these five commands, only ``put`` needs a node that hosts the actor's type.

``list`` prints the actors that have state or reminders, sorted by their ID as text. It reads the store page by page, so
the output is not a snapshot of one moment.

- ``--prefix`` selects the actors whose string key starts with that text. It needs a ``TYPE``.
- ``--limit N`` stops after N actors, and prints the option ``--after ID`` with which you can continue.
- With ``--json``, each line has ``id``, ``type``, ``key``, ``version``, ``size`` in bytes, and ``next_reminder``.
- ``--failing`` selects the actors that have a reminder with two failures or more, and prints a line for each such
  reminder. With ``--json``, an actor's line has them in ``failing``, each with ``failures`` and ``last_failure``.

``show --json`` prints a document such as this::

    {
      "id": "Wallet/ann", "type": "Wallet", "key": "ann", "version": 7, "schema": 1,
      "state": {
        "balance": "15",
        "entries": [{"$type": "Refund", "amount": 5}],
        "opened": {"$type": "Europe/Berlin", "$value": "2026-01-02T09:00:00+01:00"}
      },
      "reminders": {
        "pay bob": {
          "method": "pay", "arguments": ["bob", "50"], "due": "2026-03-01T08:00:00.000Z",
          "every": 2592000.0, "failures": 3, "next_attempt": "2026-03-01T08:00:07.000Z",
          "last_failure": "insufficient funds"
        }
      },
      "problems": []
    }

Its fields are:

- ``version``: grows with each save, not always by one.
- ``schema``, ``state``: as stored, before any upgrade step; ``state`` is null if it was deleted or never changed.
- ``$type``: what JSON does not show: the class of a union member, a time zone, or ``tuple``. For a union member without
  fields, it is ``as`` followed by the member's annotation.
- ``$value``: the value that ``$type`` describes, if ``$type`` cannot be a field of the value itself. That applies to a
  number, a string, an array, and a dictionary whose ``$type`` starts with ``as``. An object that has its own field
  named ``$value`` is wrapped too.
- ``$keys``: beside ``$value``, the same as ``$type`` for the keys of a dictionary, such as their time zones.
- ``every``: a reminder's period, in seconds.
- ``last_failure``: the first 256 characters of the error that a caller of the reminder's method would get. It is kept
  until the reminder succeeds, for up to 16 reminders of an actor.
- ``problems``: the damaged parts of the record.
- ``raw``: the text of the record, if it has damaged parts.
"""

import json
import json as json_format
import os
import sys
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import isfinite
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import anyio
import typer

from orbit_net._actors.state.ids import id_of, reference_of
from orbit_net._base.log.escape import printable
from orbit_net._base.strict_json import LongNumber, number_of, read_json, unique_fields
from orbit_net._tools.cli.actors.actor_name import ActorName, KeyType, KeyTypeOption, reference_in
from orbit_net._tools.cli.actors.state_errors import NO_STATES
from orbit_net._tools.cli.actors.state_omissions import lost_fields, values_at_risk
from orbit_net._tools.cli.connection import ConnectionOptions
from orbit_net._tools.cli.encoding import argument_text, names_input, readable
from orbit_net._tools.cli.etcd.session import ClusterTarget, any_member
from orbit_net._tools.cli.failure import CommandError, print_lines
from orbit_net._tools.cli.parameters import Json
from orbit_net.errors import RpcError
from orbit_net.proto.orbit.node import (
    GetStateRequest,
    GetStateResponse,
    ListActorsRequest,
    ListedActor,
    ListedReminder,
    NewState,
    RepairStateRequest,
)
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
FIELDS: Final = ("id", "type", "key", "version", "schema", "state", "reminders", "problems", "raw")
_FLOAT_DIGITS: Final = 17
_EPOCH: Final = datetime.fromtimestamp(0, UTC)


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
    failing: Annotated[bool, typer.Option("--failing", help="Only reminders with two failures or more.")] = False,
    limit: Annotated[int | None, typer.Option(min=1, metavar="N", help="Stop after N actors.")] = None,
    after: Annotated[str, typer.Option(metavar="ID", help="Continue after this actor.", show_default=False)] = "",
    json: Json = False,
) -> None:
    """List the actors that have state or reminders, in the order of their IDs. None is activated.

    Example::

        orbit-net state list --plaintext localhost:50051 Wallet --prefix eu- --limit 100
    """
    if prefix and not actor_type:
        raise CommandError("--prefix needs a TYPE", 2)
    request = ListActorsRequest(
        type=argument_text(actor_type), prefix=argument_text(prefix), page_token=argument_text(after), failing=failing
    )
    heading = f"{'VERSION':>14}  {'BYTES':>7}  {'NEXT REMINDER':<24}  ACTOR"
    if failing:
        heading = "FAILURES  ACTOR, REMINDER AND LAST FAILURE"

    async def run() -> None:
        count, last = 0, ""
        async with _service(target, connection) as stub:
            while True:
                page = await stub.list_actors(request)
                for actor in page.actors:
                    if failing and not actor.failing:
                        raise CommandError("--failing needs a node of orbit_net 0.15 or later: name another one")
                    if count == limit:
                        print_lines([f"orbit-net: there are more actors; continue with --after '{last}'"])
                        return
                    if not (count or json):
                        print(heading)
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
        fields = naming(actor.id) | {"version": actor.version, "size": actor.size, "next_reminder": due}
        if actor.failing:
            fields["failing"] = {
                one.name: {"failures": one.failures, "last_failure": one.last_failure or None} for one in actor.failing
            }
        return json_text(fields)
    if actor.failing:
        return "\n".join(_failure_line(actor.id, one) for one in actor.failing)
    return printable(f"{actor.version:>14}  {actor.size:>7}  {due or '-':<24}  {_name(actor.id)}")


def _failure_line(actor: str, reminder: ListedReminder) -> str:
    reason = reminder.last_failure or "not recorded; see the log"
    return printable(f"{reminder.failures:>8}  {_name(actor)}  {reminder.name!r}: {reason}")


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
    print(json_text(document, 2) if json else printable("\n".join(_lines(document)), "\n"))


def _lines(document: dict[str, Any]) -> Iterator[str]:
    yield printable(f"actor:   {_name(document['id'])}")
    yield f"version: {document['version']}"
    if "state" in document:
        yield f"schema:  {document['schema']}"
        yield f"state:   {'none' if document['state'] is None else json_text(document['state'], 2)}"
    for name, one in document["reminders"].items():
        period = "" if one["every"] is None else f", every {one['every']:.15g} s"
        call = f"{one['method']}({json_text(one['arguments'])[1:-1]})"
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
    force: Annotated[
        bool, typer.Option("--force", help='Ignore the "version" of the document, as when you undo a repair.')
    ] = False,
    key_type: KeyTypeOption = KeyType.STRING,
    json: Json = False,
) -> None:
    """Replace an actor's whole state with the field "state" of a document, if the actor's class accepts it.

    The document's "version" is the default of --if-version, so a later change of the actor is not erased. An active
    actor is deactivated first. Its reminders and idempotency keys stay as they are stored, whatever the document has.

    Example::

        orbit-net state put --plaintext localhost:50051 Wallet/ann @ann.json
    """
    name = id_of(reference_in(actor, key_type))
    if force and if_version is not None:
        raise CommandError("--force excludes --if-version", 2)
    edited = read_document(document, name)
    is_implied = if_version is None and not force and edited.version is not None
    request = RepairStateRequest(id=name, if_version=edited.version if is_implied else if_version, put=edited.state)
    try:
        _repair(target, connection, request, "Replaced the state", json=json)
    except RpcError as error:
        if is_implied and error.status is Status.ABORTED:
            advice = "show the actor again and repeat your edit, or pass --force to erase its later changes"
            raise RpcError(
                error.status, f'{error.message}, which is the "version" of the document; {advice}'
            ) from error
        raise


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
            before = None if request.put is None else await _stored_state(stub, request.id)
            if before is not None and request.put is not None:
                print_lines(
                    "orbit-net: warning: fields that the document lacks get their defaults; "
                    f"{path} was {json_text(old)}"
                    for path, old in values_at_risk(before, read_json(request.put.json))
                )
            response = await stub.repair_state(request)
            if before is not None and request.put is not None:
                lost = lost_fields(before, read_json(request.put.json), await _stored_state(stub, request.id))
                print_lines(f"orbit-net: warning: the document omits {one}, so it was reset or removed" for one in lost)
            return response.version, response.discarded

    version, discarded = anyio.run(run)
    if json:
        print(json_text(naming(request.id) | {"version": version, "discarded": discarded}))
    else:
        print(printable(f"{done} of {_name(request.id)}; its record now has version {version}"))
    print_lines(f"orbit-net: discarded {part}, which could not be read" for part in discarded)


async def _stored_state(stub: StateServiceStub, actor: str) -> Any:
    """Return an actor's state, or None if it cannot be read, which must not prevent its repair."""
    try:
        response = await stub.get_state(GetStateRequest(id=actor))
        return read_json(response.json).get("state")
    except (RpcError, ValueError):
        return None


@asynccontextmanager
async def _service(target: str, connection: ConnectionOptions, actor: str = "") -> AsyncIterator[StateServiceStub]:
    """Yield the service of a node, and add the likely remedy to two of its errors."""
    async with any_member(target, connection) as channel:
        try:
            yield StateServiceStub(channel, **connection.for_calls())
        except RpcError as error:
            if error.status is Status.UNIMPLEMENTED:
                raise CommandError(f"{channel.target} {NO_STATES}") from error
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


def json_text(value: Any, indent: int | None = None) -> str:
    """Return JSON that a terminal can show."""
    return readable(lambda is_ascii: json_format.dumps(value, ensure_ascii=is_ascii, indent=indent))


def naming(actor: str) -> dict[str, Any]:
    """Return the fields that name the actor with this ID."""
    reference = reference_of(actor)
    return {"id": actor, "type": reference.addressable_type, "key": getattr(reference.key, "key", None)}


def time_text(milliseconds: int) -> str:
    """Return a time in ISO 8601. One beyond the year 9999 stays a number of milliseconds since the epoch."""
    try:
        return (_EPOCH + timedelta(milliseconds=milliseconds)).isoformat(timespec="milliseconds")[:-6] + "Z"
    except OverflowError:
        return str(milliseconds)


def document_of(actor: str, response: GetStateResponse) -> dict[str, Any]:
    """Return the document of a record."""
    return with_readable_times(naming(actor) | {"version": response.version} | read_json(response.json))


def with_readable_times(document: dict[str, Any]) -> dict[str, Any]:
    """Convert the times of a document's reminders to ISO 8601, and their periods to seconds, in place."""
    for reminder in document["reminders"].values():
        reminder.update({name: time_text(reminder[name]) for name in ("due", "next_attempt")})
        reminder["every"] = reminder["every"] and reminder["every"] / 1_000
    return document


class EditedDocument(NamedTuple):
    """A new state, and the version of the record from which it was edited, if that is known."""

    state: NewState
    version: int | None


def _how_to_put(document: Mapping[str, Any], actor: str) -> str:
    """Return the remedy for a document of another actor than the one that the command names."""
    named = naming(actor)
    if document.get("type") == named["type"] and str(document.get("key")) == str(named["key"]):
        return "its key has another type: pass the --key-type that 'state list' shows for it"
    return f'to put its state into {actor}, remove its fields "id" and "version"'


def read_document(source: str, actor: str) -> EditedDocument:
    """Return the content of a document, given as text, ``@FILE`` or ``-``. Raises :class:`CommandError`."""
    name, document = _parse(source)
    if not isinstance(document, dict) or "state" not in document:
        raise CommandError(f"""{name} must be an object with the field "state", as 'state show --json' prints it""", 2)
    if unknown := [field for field in document if field not in FIELDS]:
        raise CommandError(f'{name} has the unknown field {unknown[0]!r}; the fields of the state belong in "state"', 2)
    if document.get("id", actor) != actor:
        raise CommandError(f"{name} is that of {document['id']}; {_how_to_put(document, actor)}", 2)
    schema = document.get("schema", 0)
    if "schema" in document and (type(schema) is not int or not 0 < schema < 1 << 32):
        raise CommandError(f'the field "schema" of {name} is {schema!r}; it must be a positive integer', 2)
    version = document.get("version")
    if version is not None and (type(version) is not int or not 0 <= version < 1 << 63):
        raise CommandError(
            f"the field \"version\" of {name} is {version!r:.40}; it must be a number of 'state show'", 2
        )
    if document.get("reminders"):
        print_lines(['orbit-net: the field "reminders" is ignored; the actor keeps those that it has'])
    return EditedDocument(NewState(json=_with_all_digits(document["state"]), schema=schema), version)


def _with_all_digits(value: Any) -> str:
    """Return compact JSON with each number as it was given, since it may be meant for a ``Decimal``."""
    if isinstance(value, dict):
        return "{" + ",".join(f"{json.dumps(name)}:{_with_all_digits(one)}" for name, one in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ",".join(map(_with_all_digits, value)) + "]"
    return value.text if isinstance(value, LongNumber) else json.dumps(value)


def _parse(source: str) -> tuple[str, Any]:
    """Return the name of the input and its value. As bytes, it may be UTF-8, UTF-16 or UTF-32, with a BOM or none."""
    data: str | bytes
    is_file = names_input(source) and source not in ("-", "@")
    name = source[1:] if is_file else "the document"
    try:
        if is_file:
            data = Path(os.path.expanduser(name)).read_bytes()
        else:
            data = sys.stdin.buffer.read() if names_input(source) else argument_text(source)
        return name, json.loads(data, object_pairs_hook=unique_fields, parse_float=_float, parse_constant=_float)
    except OSError as error:
        raise CommandError(f"cannot read {name}: {error.strerror}") from error
    except UnicodeError as error:
        raise CommandError(f"{name} is neither UTF-8 nor UTF-16; save it as UTF-8", 2) from error
    except (ValueError, RecursionError) as error:
        hint = f"; to read the file, write @{source}" if os.path.isfile(source) else ""
        raise CommandError(f"{name} is not valid JSON: {error}{hint}", 2) from None


def _float(text: str) -> float:
    """Parse a number, unless it has more digits than any float: a node of 0.14.0 would round it for a ``Decimal``."""
    if not isfinite(float(text)):
        raise ValueError(f"{text[:40]} is not a finite number")
    number = number_of(text)
    if isinstance(number, LongNumber) and len(Decimal(text).as_tuple().digits) > _FLOAT_DIGITS:
        raise ValueError(f"the number {text[:40]} has too many digits for a float; write a Decimal as a string")
    return number
