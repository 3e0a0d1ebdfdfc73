"""The schema file: the schemas of an application's types, as text for version control. No I/O.

The current schema of a type has one line for each field, so a diff shows what has changed. Each earlier schema is
written on a single line. To keep the file short, an earlier schema is left out if a later one merely adds
methods or parameters to it.

The file has two more sorts of entry, which a file of orbit_net 0.4.0 lacks:

- Each upgrade step that must convert a replaced field has one line.
- Each public method has one line for its parameters, and one for its result. These lines are the main part of the
  type's *interface*.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, NamedTuple

from orbit_net._actors.classes.schema.history import FORMAT, Entry, History, read_entry, read_steps
from orbit_net._actors.classes.schema.interfaces import broken_calls
from orbit_net._actors.classes.schema.schemas import digest
from orbit_net._base.strict_json import unique_fields

if TYPE_CHECKING:
    from collections.abc import Mapping

    from orbit_net._actors.classes.schema.schemas import ActorSchema, Interface


class Schemas(NamedTuple):
    """The content of a file, by the names of the types. Those without state have only an interface."""

    types: dict[str, History]
    interfaces: dict[str, Interface]


def read_schemas(data: bytes) -> Schemas:
    """Parse a file in UTF-8, UTF-16 or UTF-32, with a BOM or none. Raises :class:`ValueError`."""
    try:
        stored = json.loads(data, object_pairs_hook=unique_fields)
    except UnicodeError:
        raise ValueError("it is neither UTF-8 nor UTF-16; save it as UTF-8") from None
    except (json.JSONDecodeError, RecursionError) as error:
        conflict = "; resolve its merge conflict, and keep the fields of both sides" * (b"<<<<<<<" in data)
        raise ValueError(f"it is not valid JSON: {error}{conflict}") from None
    try:
        if stored["format"] != FORMAT:
            raise ValueError(f"it has format {stored['format']!r:.20}, and this release reads only {FORMAT}")
        interfaces = stored.get("interfaces", {})
        for one in interfaces.values():  # so that a malformed one raises here
            broken_calls(one, one)
            del one["reminders"]
        return Schemas({name: _history(one) for name, one in stored["types"].items()}, interfaces)
    except (TypeError, LookupError, AttributeError):
        raise ValueError("it is not a schema file, as 'state check --write' creates it") from None


def _history(stored: Mapping[str, Any]) -> History:
    current = read_entry(stored["current"], ())
    earlier = (read_entry(one["shape"], one["accepted"]) for one in stored.get("earlier", ()))
    return History(
        (*earlier, current),
        digest(current.schema),
        approved=tuple(stored.get("approved", ())),
        steps=read_steps(stored),
    )


def with_current(history: History, schema: ActorSchema) -> History:
    """Return the history of a file with a new current schema."""
    entries = (*(one for one in history.entries if one.schema != schema), Entry(schema))
    return History(entries, digest(schema), steps=history.steps).without_redundant(keeps_states=True)


def write_schemas(schemas: Schemas) -> str:
    """Return the text of a file. Equal histories give equal text."""
    stored: dict[str, Any] = {}
    for name, history in schemas.types.items():
        *earlier, current = history.entries
        others = {"earlier": [one.to_json() for one in earlier], "approved": list(history.approved)}
        stored[name] = (
            {"current": current.schema} | {key: one for key, one in others.items() if one} | history.step_fields()
        )
    # The format lists the methods that may have reminders. Those are all methods of a type with state.
    methods = {name: sorted(one["current"]["methods"]) for name, one in stored.items()}
    interfaces = {name: one | {"reminders": methods.get(name, [])} for name, one in schemas.interfaces.items()}
    return _text({"format": FORMAT, "types": stored, "interfaces": interfaces}, ()) + "\n"


def _text(value: Any, path: tuple[str, ...]) -> str:
    """Return JSON with a line for each field, parameter, enum member and earlier schema."""
    part = path[2:]  # below "types" and the name of a type
    is_leaf = part[:2] == ("current", "state") or len(part) == (5 if part[:2] == ("current", "classes") else 4)
    if is_leaf or (part[:1] != ("current",) and len(part) > 1) or not value or not isinstance(value, (dict, list)):
        return json.dumps(value, sort_keys=True)
    if isinstance(value, dict):
        lines, ends = [f"{json.dumps(name)}: {_text(value[name], (*path, name))}" for name in sorted(value)], "{}"
    else:
        lines, ends = [_text(one, (*path, "")) for one in value], "[]"
    indent = "\n" + "  " * len(path)
    return f"{ends[0]}{indent}  {f',{indent}  '.join(lines)}{indent}{ends[1]}"
