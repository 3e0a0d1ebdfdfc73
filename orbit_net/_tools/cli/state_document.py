"""The JSON document that ``orbit-net state show --json`` prints, and that ``state put`` reads."""

import json
import os
import sys
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from math import isfinite
from pathlib import Path
from typing import Any, Final

from orbit_net._base.strict_json import read_json
from orbit_net._cluster.state.ids import reference_of
from orbit_net._tools.cli.encoding import argument_text
from orbit_net._tools.cli.failure import Failure, print_lines
from orbit_net._tools.cli.requests import names_input
from orbit_net.proto.orbit.node import GetStateResponse, NewState

_FIELDS: Final = ("id", "type", "key", "version", "schema", "state", "reminders", "problems", "raw")
_FLOAT_DIGITS: Final = 17
_EPOCH: Final = datetime.fromtimestamp(0, UTC)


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
    """Return the document of a record. Times are in ISO 8601, and periods in seconds."""
    document: dict[str, Any] = naming(actor) | {"version": response.version} | read_json(response.json)
    for reminder in document["reminders"].values():
        reminder.update({name: time_text(reminder[name]) for name in ("due", "next_attempt")})
        reminder["every"] = reminder["every"] and reminder["every"] / 1_000
    return document


def read_new_state(source: str, actor: str) -> NewState:
    """Return the state in a document, given as text, ``@FILE`` or ``-``. Raises :class:`Failure`."""
    name, document = _parse(source)
    if not isinstance(document, dict) or "state" not in document:
        raise Failure(f"""{name} must be an object with the field "state", as 'state show --json' prints it""", 2)
    if unknown := [field for field in document if field not in _FIELDS]:
        raise Failure(f'{name} has the unknown field {unknown[0]!r}; the fields of the state belong in "state"', 2)
    if document.get("id", actor) != actor:
        raise Failure(f'{name} is that of {document["id"]}; to put its state into {actor}, remove its field "id"', 2)
    schema = document.get("schema", 0)
    if "schema" in document and (type(schema) is not int or not 0 < schema < 1 << 32):
        raise Failure(f'the field "schema" of {name} is {schema!r}; it must be a positive integer', 2)
    if document.get("reminders"):
        print_lines(['orbit-net: the field "reminders" is ignored; the actor keeps those that it has'])
    return NewState(json=json.dumps(document["state"], separators=(",", ":")), schema=schema)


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
        return name, json.loads(data, object_pairs_hook=_object, parse_float=_float, parse_constant=_float)
    except OSError as error:
        raise Failure(f"cannot read {name}: {error.strerror}") from error
    except UnicodeError as error:
        raise Failure(f"{name} is neither UTF-8 nor UTF-16; save it as UTF-8", 2) from error
    except (ValueError, RecursionError) as error:
        hint = f"; to read the file, write @{source}" if os.path.isfile(source) else ""
        raise Failure(f"{name} is not valid JSON: {error}{hint}", 2) from None


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, value in pairs:
        if name in fields:
            raise ValueError(f"an object has the field {name!r} twice")
        fields[name] = value
    return fields


def _float(text: str) -> float:
    """Parse a number, unless that would change it: it may be meant for a ``Decimal``."""
    number = float(text)
    if not isfinite(number):
        raise ValueError(f"{text[:40]} is not a finite number")
    if len(Decimal(text).as_tuple().digits) > _FLOAT_DIGITS and Decimal(repr(number)) != Decimal(text):
        raise ValueError(f"the number {text[:40]} has too many digits for a float; write a Decimal as a string")
    return number
