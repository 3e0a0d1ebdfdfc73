"""The file of ``state export`` and ``state import``: JSON Lines, with one actor on each line.

An export starts with the header ``{"orbit_net_export": 1}``, whose number is the format, and ends with a line such as
``{"count": 2}``. So a file that was cut off is recognised. A file with neither line is read too.

An actor's line has the fields of ``state show --json``:

- ``state`` is required. A field of the state that it omits gets its default.
- ``id`` names the actor, or else ``type`` and ``key`` do. They must agree. A key is a string, an integer or null.
- ``schema`` is the version of the state, by default that of the class.
- ``reminders`` replace those of the actor. Without this field, the actor keeps its own.
- ``version`` is ignored.
"""

from __future__ import annotations

import io
import json
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TextIO

from orbit_net._actors.state.ids import id_for, type_in
from orbit_net._actors.state.listing import plain_key
from orbit_net._actors.state.loads import MAX_ROW, Row, is_too_large
from orbit_net._base.log.escape import quoted
from orbit_net._base.strict_json import read_edited_json
from orbit_net._tools.cli.actors.state_actors import FIELDS
from orbit_net._tools.cli.failure import CommandError
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterator

_MARK: Final = "orbit_net_export"
_FORMAT: Final = 1
HEADER: Final = json.dumps({_MARK: _FORMAT})
_KNOWN: Final = frozenset(FIELDS)
_IF_EDITED: Final = "If you have changed its lines on purpose, remove both the header and the count"


def last_line(count: int) -> str:
    """Return the end of an export of ``count`` actors."""
    return json.dumps({"count": count})


class Line(NamedTuple):
    """The line of an actor, which only a node can validate further. ``number`` counts from 1."""

    number: int
    row: Row
    has_state: bool
    has_reminders: bool


class BadFile(CommandError):
    """A file that cannot be imported."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"nothing was imported: {reason}", 2)


def as_text(file: io.BufferedReader) -> TextIO:
    """Return the text of a file in UTF-8, UTF-16 or UTF-32, with any line endings."""
    # The decoder reads ahead, so it escapes an invalid byte, which is then found in its own line.
    return io.TextIOWrapper(file, json.detect_encoding(file.peek(4)[:4]), "surrogateescape")


def read_lines(file: TextIO, name: str) -> Iterator[Line]:
    """Yield the actors of a file. Raises :class:`BadFile`, also at the end, and :class:`OSError`."""
    has_header = False
    has_count = False
    count = 0
    for number, text in _texts(file, name):
        try:
            fields = _object_in(text)
            if has_count:
                raise ValueError("it follows the count, which ends an export; import each export separately")
            if _MARK in fields:
                _check_header(fields, is_first=not (count or has_header))
                has_header = True
            elif fields.keys() == {"count"}:
                _check_count(fields["count"], count, has_header=has_header)
                has_count = True
            else:
                count += 1
                yield _line(number, text, fields)
        except (ValueError, ConfigurationError) as error:
            raise BadFile(f"{name}, line {number}: {error}") from None
    if has_header and not has_count:
        raise BadFile(f"{name} is cut off: it has the header of an export, but does not end with a count. {_IF_EDITED}")
    if not (has_header or count):
        raise BadFile(f"{name} is empty")


def _texts(file: TextIO, name: str) -> Iterator[tuple[int, str]]:
    """Yield the lines that are not blank, with their numbers."""
    number = 0
    try:
        while text := file.readline(MAX_ROW + 1):
            number += 1
            text.encode()  # raises for an escaped byte
            if is_too_large(text):
                raise BadFile(f"{name}, line {number}: it has over {MAX_ROW} bytes, and must hold only one actor")
            if not text.isspace():
                yield number, text
    except UnicodeError:
        raise BadFile(
            f"{name}, line {max(number, 1)}: it is neither UTF-8 nor UTF-16; save the file as UTF-8"
        ) from None


def _object_in(text: str) -> dict[str, Any]:
    try:
        fields = read_edited_json(text)
    except json.JSONDecodeError as error:
        problem = f"{error.msg.removesuffix(' at')} at column {error.pos + 1}"
        raise ValueError(f"it is not valid JSON ({problem}); each line must hold one whole object") from None
    if not isinstance(fields, dict):
        raise ValueError("it is not a JSON object; each line must hold one actor")
    return fields


def _check_header(fields: dict[str, Any], *, is_first: bool) -> None:
    if not is_first:
        raise ValueError("the header of an export must be the first line; import each export separately")
    version = fields[_MARK]
    if type(version) is int and version > _FORMAT:
        raise ValueError("the export has a newer format: use the version of orbit_net that wrote it")
    if version != _FORMAT:
        raise ValueError(f"the header of an export must be {HEADER}")


def _check_count(given: object, count: int, *, has_header: bool) -> None:
    if not has_header:
        raise ValueError(f"the file ends with the count of an export, but lacks its header. {_IF_EDITED}")
    if given != count:
        raise ValueError(f"the count is {given!r:.40}, but the file has {count} actors. {_IF_EDITED}")


def _line(number: int, text: str, fields: dict[str, Any]) -> Line:
    if not fields.keys() <= _KNOWN:
        unknown = quoted(min(fields.keys() - _KNOWN), 200)
        raise ValueError(f'it has the unknown field {unknown}; beside "type" and "key", all belongs in "state"')
    actor = _actor_in(fields)
    if fields.get("problems"):
        raise ValueError(f'the record of {actor:.200} was damaged: correct the line, and remove its "problems"')
    if "state" not in fields:
        raise ValueError('it lacks the field "state"')
    return Line(number, Row(actor, text), fields["state"] is not None, bool(fields.get("reminders")))


def _has_key(actor: str, key: object) -> bool:
    """Return whether an ID has a key. Only the ID tells an integer of 32 bits from one of 64."""
    own = plain_key(actor)
    return key == getattr(own, "key", own)


def _actor_in(fields: dict[str, Any]) -> str:
    if "id" in fields:
        actor = fields["id"]
        actor_type = type_in(actor) if isinstance(actor, str) else None
        if actor_type is None:
            raise ValueError('its "id" is not the ID of an actor, such as "Order/o-17"; "type" and "key" are enough')
        if fields.get("type", actor_type) != actor_type:
            raise ValueError('its "id" is of another "type"; to change the type, remove "id"')
        if "key" in fields and not _has_key(actor, fields["key"]):
            raise ValueError('its "id" has another "key"; to change the key, remove "id"')
        return str(actor)
    if not isinstance(fields.get("type"), str):
        raise ValueError('it needs the name of a class in the field "type"')
    if "key" not in fields or type(fields["key"]) not in (str, int, type(None)):
        raise ValueError('it needs the field "key", with a string, an integer, or null for an actor without a key')
    return id_for(fields["type"], fields["key"])
