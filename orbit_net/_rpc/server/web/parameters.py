"""Converts the path variables and query parameters of a REST call to the JSON value of its request.

HTTP clients write the same value in different forms, such as ``true``, ``t`` or ``1``, and ``90s`` or ``1m30s``. This
module accepts the common forms. A scalar in any other form goes unchanged to the JSON reader, which rejects it. An
unknown enum name is rejected here, because the JSON reader would ignore it.

JSON is in UTF-8. An unknown enum name is ignored like an unknown field, but fails the request with 400 in two cases:

- The name is in the URL. Ignoring it could drop a filter, or address another resource.
- The name is in the body of a PATCH request, and the server derives the update mask from that body. If the name were
  ignored, the field would be in the mask but have no value, so the update would clear it.

A ``Struct`` has no schema from which the server could take the types of its values. So for a ``Struct`` field named
``extra``, ``extra.a=1`` sets ``a`` to the string ``"1"``. Likewise, ``extra.a[0]=1`` makes ``a`` an object with the key
``"0"``, and not a list.

On a route with ``body: "*"``, the body is the whole request message, and query parameters follow different rules:

- If the path or the body sets a field that the query sets too, the path or the body wins.
- There is one exception: a default value in the body, such as ``false`` or ``0``, does not win over a different value
  in the query. The request fails instead. For example, ``?validateOnly=true`` with the body ``{"validateOnly": false}``
  gets 400. Some clients write every field into the body, and their ``false`` must not turn a dry run into a real
  change.
- A request gets 400 if it sets two members of one oneof, or if its query gives a scalar field twice.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import parse_qsl

from orbit_net._rpc.codec.failures import ParseError
from orbit_net._rpc.codec.fields import RANGES
from orbit_net._rpc.codec.functions import DEPTH
from orbit_net._rpc.codec.json.reader import load_json
from orbit_net._rpc.server.web.schema import special

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.server.web.schema import ApiSchema, Field

_HEAD: Final = re.compile(r"(\w*)[^.\[]*", re.ASCII)
_STEP: Final = re.compile(r"\.([^.\[\]]+)|\[([^\[\]]*)\]")
_BOOLEANS: Final = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_NOT_FINITE: Final = {"nan": "NaN"} | {
    sign + name: f"{sign}Infinity" for sign in ("", "-") for name in ("inf", "infinity")
}
_NUMBER: Final = re.compile(r"(?:[+ ]|(-))?(?=\.?\d)(\d*)(?:(\.\d+)|\.)?([eE][+ -]?\d+)?", re.ASCII)
_NANOSECONDS: Final = {"ns": 1, "us": 10**3, "µs": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3_600 * 10**9}
_TIME_SPAN: Final = re.compile(rf"(\d{{1,12}}(?:\.\d{{1,9}})?)({'|'.join(_NANOSECONDS)})", re.ASCII)
_DURATION: Final = re.compile(rf"(-?)(?:{_TIME_SPAN.pattern}){{1,6}}", re.ASCII)
_FREE_FORM: Final = ("Struct", "Value", "ListValue")
_SYSTEM: Final = (
    *("access_token", "alt", "api_key", "callback", "fields", "key", "oauth_token", "prettyPrint", "quotaUser"),
    *("uploadType", "upload_protocol", "userIp"),
)
"""Google's system parameters. Any name that starts with ``$`` is one too."""


def system_parameters(openapi_patch: Any) -> frozenset[str]:
    """Return the query parameters that need not be fields: Google's, and the API keys that the patch declares."""
    schemes = _members(_members(_members(openapi_patch).get("components")).get("securitySchemes")).values()
    return frozenset(
        [*_SYSTEM, *(str(each.get("name")) for each in map(_members, schemes) if each.get("in") == "query")]
    )


def _members(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def read_query(schema: ApiSchema, message: str, query: bytes, tolerated: frozenset[str] | None) -> dict[str, Any]:
    """Return the fields of ``message`` that a raw query sets, by JSON name. Raises :class:`ParseError`.

    A parameter that starts with a field is applied or rejected. Others are ignored, as unknown fields are.

    Args:
        schema: Has the message.
        message: Its full name.
        query: The raw query.
        tolerated: The only names to ignore besides those that start with ``$``, or None for any.
    """
    found: dict[str, Any] = {}
    for name, octets in parse_qsl(query.decode("latin-1"), keep_blank_values=True, encoding="latin-1"):
        head = _HEAD.match(name)
        assert head is not None
        first = head[0] if schema.field(message, head[0]) else head[1]
        if (field := schema.field(message, first)) is None:
            if tolerated is None or name in tolerated or name.startswith("$"):
                continue
            raise ParseError(f"unknown query parameter {name!r:.80}: {message} has no such field")
        try:
            _check_depth(name)
            rest, text = utf8(name[len(first) :], "a name"), utf8(octets, "its value")
            found[field.json_name] = _updated(schema, field, found.get(field.json_name), rest, text)
        except ParseError as error:
            reason = re.sub(r"^\w+: ", "", str(error))  # the parameter already names the field
            raise ParseError(f"invalid query parameter {name[:80]}: {reason}") from None
    return found


def _check_depth(name: str) -> None:
    if name.count(".") + name.count("[") >= DEPTH:
        raise ParseError("it is nested too deeply")


def _updated(schema: ApiSchema, field: Field, old: Any, rest: str, text: str) -> Any:
    """Return the value ``old`` of a field, or a new one, with a parameter whose name continues with ``rest``."""
    kind = special(field.target)
    if field.is_map:
        entry, entries = replace(field, key_type="", repeated=False), old or {}
        # The key of a scalar may have dots: labels.example.com/tier.
        key, rest = (rest[1:], "") if entry.is_text and rest.startswith(".") else _step(field, rest)
        if field.key_type != "string":
            key = str(_scalar(field.key_type, key)).lower()
        entries[key] = _updated(schema, entry, entries.get(key), rest, text)
        return entries
    if field.repeated:
        items = old or []
        index, rest = _step(field, rest) if rest else ("", "")
        if index == str(len(items)) or not (index or rest):
            items.append(None)
        elif not items or index != str(len(items) - 1):
            raise ParseError(f"{field.name} is repeated, and its next index is [{len(items)}]")
        items[-1] = _updated(schema, replace(field, repeated=False), items[-1], rest, text)
        return items
    if field.has_fields:
        (name, rest), members = _step(field, rest), old or {}
        if (inner := schema.field(field.target, name)) is None:
            raise ParseError(f"{field.target} has no field {name!r:.80}")
        members[inner.json_name] = _updated(schema, inner, members.get(inner.json_name), rest, text)
        return members
    if kind == "FieldMask" and re.fullmatch(r"(\.paths|\[paths\])?(\[\d*\])?", rest):
        return f"{old},{text}" if old else text
    if kind in _FREE_FORM and rest:
        return _with_member(field, old, rest, text)
    if rest and not (kind.endswith("Value") and rest in (".value", "[value]")):
        raise ParseError(f"{field.name} takes one value, as in {field.name}=VALUE")
    if old is not None:
        raise ParseError(f"{field.name} is given twice")
    return read_value(schema, field, text)


def _with_member(field: Field, old: Any, rest: str, text: str) -> Any:
    """Return free-form JSON with one more string."""
    if not rest and old is None:
        return text
    if rest == "[]" and isinstance(old, list | None):
        return [*(old or ()), text]
    if rest in ("", "[]") or not isinstance(old, dict | None):
        raise ParseError(f"a member of {field.name} is given twice")
    (key, rest), members = _step(field, rest), old or {}
    members[key] = _with_member(field, members.get(key), rest, text)
    return members


def _step(field: Field, rest: str) -> tuple[str, str]:
    """Split ``.name`` or ``[name]`` from the start of ``rest``."""
    if (step := _STEP.match(rest)) is None:
        example = "[KEY]" if field.is_map else "[INDEX]" if field.repeated else ".FIELD"
        raise ParseError(f"expected a name such as {field.name}{example}")
    return step[1] or step[2], rest[step.end() :]


def utf8(octets: str, subject: str) -> str:
    """Decode a text in which each character stands for one byte. Raises :class:`ParseError`."""
    try:
        return octets.encode("latin-1").decode()
    except UnicodeDecodeError:
        raise ParseError(f"{subject} in the URL is not UTF-8") from None


def read_value(schema: ApiSchema, field: Field, text: str) -> Any:
    """Return the JSON value of a single field in a URL. Raises :class:`ParseError`."""
    if field.type == "enum" and not schema.has_enum_value(field.target, text):
        # In a body an unknown name is ignored. Here that would silently drop a filter or address another resource.
        if not re.fullmatch(r"-?[0-9]{1,10}", text):
            raise ParseError(f"{field.name}: {text!r:.80} is not a value of the enum {field.target}")
        return int(text)
    kind = special(field.target)
    if not field.is_text:
        with suppress(ValueError):
            if (value := load_json(dict, text)) is not None or kind == "Value":
                return value
        if kind != "Value":
            raise ParseError(f"{field.name} takes a JSON object or array")
    return _scalar(kind.removesuffix("Value").lower() or field.type, text)


def _scalar(kind: str, text: str) -> Any:
    # An unescaped plus sign arrives as a space.
    if kind == "bool":
        return _BOOLEANS.get(text.lower(), text)
    if kind in RANGES or kind in ("float", "double"):
        if (number := _NUMBER.fullmatch(text)) is None:
            return _NOT_FINITE.get(text.lower().lstrip("+ "), text)
        sign, whole, fraction, exponent = number.groups("")
        return f"{sign}{whole.lstrip('0') or '0'}{fraction}{exponent.replace(' ', '+')}"
    if kind == "bytes":
        return text.replace(" ", "+")
    if kind == "timestamp":
        return (text[:11].replace(" ", "T") + text[11:].replace(" ", "+")).upper()
    if kind == "duration" and (duration := _DURATION.fullmatch(text)):
        total = sum(int(Decimal(count) * _NANOSECONDS[unit]) for count, unit in _TIME_SPAN.findall(text))
        return f"{duration[1]}{total // 10**9}.{total % 10**9:09d}s"
    return text


def default_of(schema: ApiSchema, field: Field) -> Any:
    """Return the JSON of a field that is not set."""
    if field.repeated:
        return {} if field.is_map else []
    if field.type == "message":
        return {} if field.has_fields else None
    if field.type == "enum":
        return next(iter(schema.enums.get(field.target, ())), 0)
    return {"string": "", "bytes": "", "bool": False}.get(field.type, "0" if field.type.endswith("64") else 0)


def not_set_in(schema: ApiSchema, message: str, target: Any, query: dict[str, Any]) -> dict[str, Any]:
    """Return the part of a query whose fields the JSON of a message does not set.

    A default value does not count: some clients write every field, and their ``false`` must not undo a dry run.
    """
    rest = {}
    for name, value in query.items():
        field = schema.field(message, name)
        assert field is not None
        present = lookup(target, [field])
        if not present or present == default_of(schema, field):
            rest[name] = value
        elif field.has_fields:
            rest[name] = not_set_in(schema, field.target, present, value)
    return rest


def merge(schema: ApiSchema, message: str, target: Any, query: dict[str, Any]) -> None:
    """Add the result of :func:`read_query` to the JSON of a message. Raises :class:`ParseError` if they disagree."""
    for name, value in query.items():
        field = schema.field(message, name)
        assert field is not None
        present = lookup(target, [field])
        if present is None:
            assign(target, [field], value)
        elif field.has_fields:
            merge(schema, field.target, present, value)
        elif present != value and not (isinstance(present, int | float | Decimal) and str(present) == value):
            raise ParseError(f"the query gives {field.name} another value than the path or the body")


def lookup(message: Any, fields: Sequence[Field]) -> Any:
    """Return a nested field of a JSON value, by either of its names, or None."""
    for field in fields:
        message = message.get(field.json_name, message.get(field.name)) if isinstance(message, dict) else None
    return message


def assign(message: Any, fields: Sequence[Field], value: Any) -> None:
    """Set a nested field in a JSON value, which may already have it under either of its names."""
    for depth, field in enumerate(fields, 1):
        if not isinstance(message, dict):
            raise ParseError(f"expected a JSON object for the message that has the field {field.name}")
        key = field.name if field.name in message else field.json_name
        if depth == len(fields):
            message[key] = value
        elif message.get(key) is None:
            message[key] = {}
        message = message[key]
