"""Runs the JSON converter of betterproto or pure-Python protobuf-py in steps, by passing it the value in pieces.

A message is first converted with its long values emptied. Each piece of those is then converted as a document of its
own, at its original path, so that the library applies its usual rules and its limit on nesting::

    {"id": 1, "page": {"rows": [a, b, c]}}    the input
    {"id": 1, "page": {}}                     gives the message
    {"page": {"rows": [a, b]}}                gives its first rows
    {"page": {"rows": [c]}}                   gives the last

For input with several faults, the error may name another one than a conversion in one step does.

These parts are one piece: content below 16 levels of arrays and objects, an ``Any``, an unknown field, a field or oneof
that is given twice, betterproto's ``Struct`` or its map value with an empty key, and in betterproto 1 each element of a
list.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from orbit_net._rpc.codec.betterproto_messages import is_betterproto, own_field_name
from orbit_net._rpc.codec.foreign import foreign_name
from orbit_net._rpc.codec.json.values import Invalid
from orbit_net._rpc.codec.merging.buf import BufMerging
from orbit_net._rpc.codec.parsers import has_no_hooks, library_of
from orbit_net._rpc.codec.steps import PIECE, Steps

Convert = Callable[[Any], Any]
"""Returns what a JSON value becomes at one path of the message. Raises :class:`Invalid`."""

_JSON_HOOKS: Final = (
    "__init__",
    "from_dict",
    "_from_dict_init",
    "SerializeToString",
    "__bytes__",
    "dump",
    "FromString",
)
"""The methods of a betterproto class that converting calls, besides those of parsing."""
_DEEPEST: Final = 16
"""The levels of arrays and objects that are cut. Each repeats its path, so the cost grows with their square."""


class _Field(NamedTuple):
    """A field's attribute name in betterproto or descriptor in protobuf-py, and the name of its oneof or itself."""

    handle: Any
    slot: str


def converter_steps(cls: Any, convert: Convert, value: Any, long: Collection[int]) -> Steps:
    """Return ``convert(value)``, a ``cls``. ``long`` has the ``id`` of each array or object of more than a piece."""
    if long and isinstance(value, (list, dict)) and _supports(cls):
        return (yield from _long_value(convert, value, long, 0))
    return convert(value)


def _supports(cls: Any) -> bool:
    """Return whether the library's own Python code does all the work."""
    if is_betterproto(cls):
        return library_of(cls.parse) == "betterproto" and has_no_hooks(cls, _JSON_HOOKS)
    return library_of(cls.from_json) == library_of(cls.__init__) == "protobuf" and BufMerging.supports(cls)


def _long_value(convert: Convert, value: Any, long: Collection[int], depth: int) -> Steps:
    yield
    if depth >= _DEEPEST:
        return convert(value)
    try:
        result = convert(type(value)())
    except Invalid:
        return convert(value)
    items = _items_of(result)
    if isinstance(items, type(value)):
        yield from _fill(items, lambda piece: _items_of(convert(piece)), value, long, depth + 1)
        return result
    if isinstance(value, dict) and _is_ordinary_message(type(result)):
        return (yield from _message(type(result), convert, value, long, depth + 1))
    return convert(value)


def _items_of(result: Any) -> Any:
    """Return the list or dict in one of protobuf-py's dynamic values. Return any other object as it is."""
    match foreign_name(type(result)):
        case "google.protobuf.Value":
            return _items_of(result.kind.value)
        case "google.protobuf.Struct":
            return result.fields
        case "google.protobuf.ListValue":
            return result.values
    return result


def _is_ordinary_message(cls: Any) -> bool:
    if is_betterproto(cls):
        return "from_dict" not in vars(cls)
    name = foreign_name(cls)
    return bool(name) and name != "google.protobuf.Any"


def _fill(items: Any, convert: Convert, value: Any, long: Collection[int], depth: int) -> Steps:
    """Add the elements of an array to a list, or those of an object to a dict."""
    for keys in _pieces(value, long):
        yield
        first = keys[0]
        is_long = id(value[first]) in long
        if isinstance(value, list) and is_long and _probe(convert, [type(value[first])()]):
            items.append((yield from _long_value(partial(_convert_element, convert), value[first], long, depth)))
        elif isinstance(value, list):
            items.extend(convert([value[index] for index in keys]))
        elif is_long and (entry := _probe(convert, {first: type(value[first])()})):
            [key] = entry
            items[key] = yield from _long_value(partial(_convert_entry, convert, first), value[first], long, depth)
        else:
            items.update(convert({key: value[key] for key in keys}))


def _pieces(value: Any, long: Collection[int]) -> Iterator[list[Any]]:
    """Yield the indexes or keys of each piece of an array or object. A long element is a piece of its own."""
    keys: list[Any] = []
    total = 0
    for key in range(len(value)) if isinstance(value, list) else value:
        size = PIECE if id(value[key]) in long else len(repr((key, value[key])))
        if keys and total + size > PIECE:
            yield keys
            keys = []
            total = 0
        keys.append(key)
        total += size
    if keys:
        yield keys


def _probe(convert: Convert, emptied: Any) -> Any:
    """Convert an array or object with one emptied element. betterproto may drop that, and then it cannot be cut."""
    try:
        return convert(emptied)
    except Invalid:
        return None


def _message(cls: Any, convert: Convert, value: dict[str, Any], long: Collection[int], depth: int) -> Steps:
    fields = {}
    for key, inner in value.items():
        yield
        if (field := _find_field(cls, key)) is not None and (inner is not None or not is_betterproto(cls)):
            fields[key] = field
    slots = [field.slot for field in fields.values()]
    # Of two keys for one field or oneof, only the library knows which counts.
    cut = {key: field for key, field in fields.items() if id(value[key]) in long and slots.count(field.slot) == 1}
    try:
        message = convert(value | {key: type(value[key])() for key in cut})
    except Invalid:
        # A value of the wrong type may appear in the error, and must not appear emptied.
        for key, field in cut.items():
            yield from _long_value(partial(_convert_field, convert, key, field), value[key], long, depth)
        raise
    for key, field in cut.items():
        content = yield from _long_value(partial(_convert_field, convert, key, field), value[key], long, depth)
        if isinstance(field.handle, str):
            setattr(message, field.handle, content)
        else:
            message[field.handle] = content
    return message


def _find_field(cls: Any, key: str) -> _Field | None:
    if is_betterproto(cls):
        name = own_field_name(cls, key)
        for declared in dataclasses.fields(cls):
            if declared.name == name:
                return _Field(name, declared.metadata["betterproto"].group or name)
        return None
    found = [field for field in cls.desc().fields if key in (field.name, field.json_name)]
    if len(found) != 1:
        return None
    [field] = found
    oneof = getattr(field.value, "oneof", None)
    return _Field(field, (oneof or field).name)


def _convert_element(convert: Convert, piece: Any) -> Any:
    return convert([piece])[0]


def _convert_entry(convert: Convert, key: str, piece: Any) -> Any:
    [result] = convert({key: piece}).values()
    return result


def _convert_field(convert: Convert, key: str, field: _Field, piece: Any) -> Any:
    message = convert({key: piece})
    if isinstance(field.handle, str):
        return getattr(message, field.handle, None)
    return message[field.handle]
