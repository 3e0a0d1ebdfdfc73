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
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from orbit_net._rpc.codec.betterproto_messages import is_betterproto
from orbit_net._rpc.codec.foreign import foreign_name
from orbit_net._rpc.codec.json.uncompiled import own_field_name
from orbit_net._rpc.codec.json.values import Invalid
from orbit_net._rpc.codec.merging.buf import BufMerging
from orbit_net._rpc.codec.parsers import has_no_hooks, library_of
from orbit_net._rpc.codec.steps import PIECE, Steps

if TYPE_CHECKING:
    from orbit_net._rpc.codec.json.scanner import Long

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
_MAX_ITEMS: Final = PIECE // 12 + 1
"""The items in one piece. An item costs the same however short its text is: even ``{}`` becomes a message."""


class _Field(NamedTuple):
    """A field's attribute name in betterproto or descriptor in protobuf-py, and the name of its oneof or itself."""

    handle: Any
    slot: str


def converter_steps(cls: Any, convert: Convert, value: Any, long: Mapping[int, Long] | None) -> Steps:
    """Return ``convert(value)``, a ``cls``. ``long`` has each array or object of more than a piece, by its ``id``."""
    if long and isinstance(value, (list, dict)) and _supports(cls):
        return (yield from _long_value(convert, value, long, 0))
    return convert(value)


def _supports(cls: Any) -> bool:
    """Return whether the library's own Python code does all the work."""
    if is_betterproto(cls):
        return library_of(cls.parse) == "betterproto" and has_no_hooks(cls, _JSON_HOOKS)
    return library_of(cls.from_json) == library_of(cls.__init__) == "protobuf" and BufMerging.supports(cls)


def _long_value(convert: Convert, value: Any, long: Mapping[int, Long], depth: int, result: Any = None) -> Steps:
    """Return ``convert(value)``. ``result`` is what the emptied value has become, if the caller has converted that."""
    yield
    if depth >= _DEEPEST:
        return convert(value)
    if result is None:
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


def _fill(items: Any, convert: Convert, value: Any, long: Mapping[int, Long], depth: int) -> Steps:
    """Add the elements of an array to a list, or those of an object to a dict."""
    if isinstance(value, list):
        return _fill_list(items, convert, value, long, depth)
    return _fill_dict(items, convert, value, long, depth)


def _fill_list(items: Any, convert: Convert, value: list[Any], long: Mapping[int, Long], depth: int) -> Steps:
    probes: dict[type, Any] = {}
    for piece in _pieces(value, long):
        yield
        first = piece[0]
        if len(piece) > 1 or id(first) not in long:
            items.extend(convert(piece))
            continue
        kind = type(first)
        emptied = probes[kind] if kind in probes else _probe(convert, [kind()])
        # A failure, or the class of an ordinary message, is the same for all elements. Any other result is filled.
        if not emptied or _is_reusable(emptied[0]):
            probes[kind] = emptied
        if emptied:
            items.append((yield from _long_value(partial(_convert_element, convert), first, long, depth, emptied[0])))
        else:
            items.extend(convert(piece))


def _is_reusable(result: Any) -> bool:
    return _items_of(result) is result and _is_ordinary_message(type(result))


def _fill_dict(items: Any, convert: Convert, value: dict[str, Any], long: Mapping[int, Long], depth: int) -> Steps:
    for keys in _pieces(value, long):
        yield
        first = keys[0]
        inner = value[first]
        if len(keys) == 1 and id(inner) in long and (entry := _probe(convert, {first: type(inner)()})):
            [(key, emptied)] = entry.items()
            items[key] = yield from _long_value(partial(_convert_entry, convert, first), inner, long, depth, emptied)
        else:
            items.update(convert({key: value[key] for key in keys}))


def _pieces(value: Any, long: Mapping[int, Long]) -> Iterator[list[Any]]:
    """Yield the elements of an array or the keys of an object, piece by piece."""
    cuts = long[id(value)].cuts if id(value) in long else []
    rest = iter(value)
    for start, stop in pairwise([0, *cuts, len(value)]):
        for index in range(start, stop, _MAX_ITEMS):
            if piece := list(islice(rest, min(_MAX_ITEMS, stop - index))):
                yield piece


def _probe(convert: Convert, emptied: Any) -> Any:
    """Convert an array or object with one emptied element. betterproto may drop that, and then it cannot be cut."""
    try:
        return convert(emptied)
    except Invalid:
        return None


def _message(cls: Any, convert: Convert, value: dict[str, Any], long: Mapping[int, Long], depth: int) -> Steps:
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
        emptied = _field_of(message, field)
        content = yield from _long_value(partial(_convert_field, convert, key, field), value[key], long, depth, emptied)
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
    return _field_of(convert({key: piece}), field)


def _field_of(message: Any, field: _Field) -> Any:
    if isinstance(field.handle, str):
        return getattr(message, field.handle, None)
    return message[field.handle]
