"""Converts annotated Python values to JSON values and back, checking them in both directions. No I/O.

The check on writing matters as much as that on reading: state that could not be read again must never be saved.
"""

from __future__ import annotations

import collections.abc
import dataclasses
from base64 import b64decode, b64encode
from collections import defaultdict, deque
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from math import isfinite
from types import NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Any,
    Final,
    Literal,
    NamedTuple,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)
from uuid import UUID

import betterproto2

from orbit_net._base.strict_json import read_json, write_json
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping


class Mismatch(ValueError):
    """A value does not fit its annotation. The message gives its path and type, but never the value."""

    def __init__(self, problem: str, path: str = "") -> None:
        super().__init__(problem)
        self.problem = problem
        self.path = path

    def __str__(self) -> str:
        return f"{self.path}: {self.problem}" if self.path else self.problem


class Converter(NamedTuple):
    """The two directions for one annotation. Both raise :class:`Mismatch`."""

    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]


def within(step: str, convert: Callable[[Any], Any], value: Any) -> Any:
    """Convert a part of a value, and prepend ``step`` to the path of a mismatch."""
    try:
        return convert(value)
    except Mismatch as error:
        raise Mismatch(error.problem, step + error.path) from None
    except RecursionError:
        raise Mismatch("the value is circular, or nested too deeply", step) from None


def stored_json(value: Any) -> str:
    """Return the JSON of a part of a record, leaving room for the three levels of nesting around it."""
    try:
        return write_json([[[value]]])[3:-3]
    except ValueError as error:
        raise Mismatch(str(error)) from None


def _unexpected(expected: str, value: Any) -> Mismatch:
    return Mismatch(f"expected {expected}, got {'None' if value is None else type(value).__name__}")


def _checked(
    name: str, kinds: tuple[type, ...], convert: Callable[[Any], Any] | None = None, excluded: type | None = bool
) -> Callable[[Any], Any]:
    """Return a function that accepts instances of ``kinds`` except those of ``excluded``, and converts them."""

    def check(value: Any) -> Any:
        if not isinstance(value, kinds) or type(value) is excluded:
            raise _unexpected(name, value)
        try:
            return value if convert is None else convert(value)
        except Exception as error:  # constructors and parsers raise many kinds, whose texts quote the value
            raise Mismatch(f"the {type(value).__name__} is not a valid {name}") from error

    return check


def _plain(name: str, *kinds: type, convert: Callable[[Any], Any] | None = None) -> Converter:
    check = _checked(name, kinds, convert, None if bool in kinds else bool)
    return Converter(check, check)


def _text(
    kind: type, write: Callable[[Any], str], read: Callable[[str], Any], excluded: type | None = None
) -> Converter:
    return Converter(_checked(kind.__name__, (kind,), write, excluded), _checked(kind.__name__, (str,), read))


def _float(value: float) -> float:
    if not isfinite(value):
        raise ValueError
    return float(value)


def _decimal(value: Any) -> Decimal:
    number = Decimal(repr(value) if isinstance(value, float) else value)
    if not number.is_finite():
        raise ValueError
    return number


def _json(value: Any) -> Any:
    """Check that a value without an annotation is JSON."""
    try:
        write_json(value)
    except (TypeError, ValueError) as error:
        raise Mismatch(f"{error}; without a type annotation, a value must be JSON") from None
    return value


_ANY: Final = Converter(_json, lambda value: value)
_SCALARS: Final[Mapping[Any, Converter]] = {
    Any: _ANY,
    object: _ANY,
    None: _plain("None", NoneType),
    NoneType: _plain("None", NoneType),
    bool: _plain("bool", bool),
    int: _plain("int", int),
    float: _plain("float", float, int, convert=_float),
    str: _plain("str", str),
    bytes: Converter(
        _checked("bytes", (bytes, bytearray), lambda value: b64encode(value).decode()),
        _checked("base64 string", (str,), lambda text: b64decode(text, validate=True)),
    ),
    Decimal: Converter(
        _checked("Decimal", (Decimal, int), lambda value: str(_decimal(value))),
        _checked("Decimal", (str, int, float), _decimal),
    ),
    UUID: _text(UUID, str, UUID),
    datetime: _text(datetime, datetime.isoformat, datetime.fromisoformat),
    date: _text(date, date.isoformat, date.fromisoformat, datetime),
    time: _text(time, time.isoformat, time.fromisoformat),
    timedelta: Converter(
        _checked("timedelta", (timedelta,), timedelta.total_seconds),
        _checked("number of seconds", (int, float), lambda seconds: timedelta(seconds=seconds)),
    ),
}
_COLLECTIONS: Final[Mapping[Any, type]] = {
    list: list,
    tuple: tuple,
    set: set,
    frozenset: frozenset,
    collections.abc.Sequence: list,
    collections.abc.MutableSequence: list,
    collections.abc.Set: frozenset,
    collections.abc.MutableSet: set,
}
_MAPPINGS: Final = (dict, collections.abc.Mapping, collections.abc.MutableMapping)
_LOSSY: Final = {deque: "list", defaultdict: "dict"}
"""Containers with settings that an annotation does not give, and their replacements."""


def hints_of(annotated: Any) -> dict[str, Any]:
    """Return the evaluated annotations of a class or function. Raises :class:`ConfigurationError`."""
    try:
        return get_type_hints(annotated)
    except (NameError, TypeError, AttributeError) as error:
        raise ConfigurationError(
            f"cannot evaluate the annotations of {annotated.__qualname__}: {error}; "
            "their names must exist at module level, outside 'if TYPE_CHECKING'"
        ) from None


def is_message(kind: Any) -> bool:
    """Return whether an annotation is a protobuf message class, of this library or of Google's."""
    return isinstance(kind, type) and (issubclass(kind, betterproto2.Message) or hasattr(kind, "SerializeToString"))


class Converters:
    """Compiles annotations. With ``lenient``, unknown fields of objects are ignored instead of rejected."""

    def __init__(self, *, lenient: bool = False) -> None:
        self._lenient = lenient
        self._classes: dict[type, Converter] = {}

    def of(self, annotation: Any) -> Converter:
        """Return the converter of an annotation. Raises :class:`ConfigurationError` if it is not supported."""
        while hasattr(annotation, "__supertype__") or type(annotation).__name__ == "TypeAliasType":
            annotation = getattr(annotation, "__supertype__", None) or annotation.__value__
        origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
        if origin in _SCALARS:
            return _SCALARS[origin]
        if origin in (Union, UnionType):
            return self._union(arguments)
        if origin is Literal:
            return _literal(arguments)
        if origin is tuple and arguments and arguments[-1] is not ...:
            return _fixed([self.of(one) for one in arguments], tuple)
        if origin in _COLLECTIONS:
            return _collection(_COLLECTIONS[origin], self.of(arguments[0] if arguments else Any))
        if origin in _MAPPINGS:
            key, value = arguments or (str, Any)
            return _mapping(self.of(str if key is Any else key), self.of(value))
        if origin in _LOSSY or arguments or not isinstance(origin, type):
            raise _unsupported(annotation)
        if origin not in self._classes:
            known = self._classes  # the placeholder serves a class that contains itself
            known[origin] = Converter(lambda one: known[origin].encode(one), lambda one: known[origin].decode(one))
            known[origin] = self._class(origin)
        return self._classes[origin]

    def _class(self, kind: Any) -> Converter:
        name = kind.__name__
        if issubclass(kind, Enum):
            values = (str, int, float, bool)
            if not all(isinstance(member.value, values) for member in kind):
                raise ConfigurationError(f"the values of the enum {name} must be strings or numbers")
            return Converter(_checked(name, (kind,), lambda member: member.value), _checked(name, values, kind, None))
        if is_message(kind):
            return _message(kind, lenient=self._lenient)
        if dataclasses.is_dataclass(kind):
            return self._dataclass(kind)
        if is_typeddict(kind):
            fields = {field: self.of(hint) for field, hint in hints_of(kind).items()}
            required, lenient = kind.__required_keys__, self._lenient
            writers = {field: one.encode for field, one in fields.items()}
            readers = {field: one.decode for field, one in fields.items()}
            return Converter(_object(name, writers, required), _object(name, readers, required, lenient=lenient))
        if issubclass(kind, tuple) and hasattr(kind, "_fields"):
            hints = hints_of(kind)
            return _fixed([self.of(hints.get(field, Any)) for field in kind._fields], kind._make)
        raise _unsupported(kind)

    def _dataclass(self, kind: Any) -> Converter:
        hints, fields, missing = hints_of(kind), dataclasses.fields(kind), dataclasses.MISSING
        converters = {field.name: self.of(hints[field.name]) for field in fields}
        required = [one.name for one in fields if one.init and one.default is missing is one.default_factory]
        later = [field.name for field in fields if not field.init]
        readers = {name: one.decode for name, one in converters.items()}
        read = _object(kind.__name__, readers, required, lenient=self._lenient)
        writers = [(name, f".{name}", one.encode) for name, one in converters.items()]
        validates = hasattr(kind, "__post_init__") or not kind.__dataclass_params__.init

        def encode(value: Any) -> Any:
            if type(value) is not kind:  # a subclass would lose its class and its own fields
                raise _unexpected(kind.__name__, value)
            written = {name: within(step, write, getattr(value, name)) for name, step, write in writers}
            if validates:  # assignments bypass the constructor, which may reject them on reading
                decode(written)
            return written

        def decode(value: Any) -> Any:
            given = read(value)
            assigned = {name: given.pop(name) for name in later if name in given}
            try:
                made = kind(**given)
            except Exception as error:  # from __post_init__
                raise Mismatch(f"{kind.__name__}() raised {type(error).__name__}") from error
            for name, field in assigned.items():
                object.__setattr__(made, name, field)
            return made

        return Converter(encode, decode)

    def _union(self, members: tuple[Any, ...]) -> Converter:
        others = [self.of(member) for member in members if member is not NoneType]
        names = " | ".join(getattr(member, "__name__", str(member)) for member in members)
        encode, decode = others[0] if len(others) == 1 else _first_of(others, names)
        if NoneType not in members:
            return Converter(encode, decode)
        return Converter(
            lambda value: None if value is None else encode(value),
            lambda value: None if value is None else decode(value),
        )


def _unsupported(annotation: Any) -> ConfigurationError:
    instead = _LOSSY.get(get_origin(annotation) or annotation)
    advice = instead or "a dataclass, a protobuf message, an enum, a scalar or a container of these"
    return ConfigurationError(f"the type {annotation!r} cannot be converted to JSON; use {advice}")


def _first_of(members: list[Converter], names: str) -> Converter:
    def first(direction: int, value: Any) -> Any:
        for member in members:
            try:
                return member[direction](value)
            except Mismatch:
                continue
        raise _unexpected(names, value)

    def encode(value: Any) -> Any:
        written = first(0, value)
        if first(1, written) != value:
            raise Mismatch(f"the {type(value).__name__} would be read as an earlier member of {names}")
        return written

    return Converter(encode, lambda value: first(1, value))


def _literal(values: tuple[Any, ...]) -> Converter:
    if not all(type(one) in (str, int, bool, NoneType) for one in values):
        raise ConfigurationError(f"the values of Literal{list(values)} must be strings, integers, booleans or None")

    def check(value: Any) -> Any:
        if not any(type(value) is type(one) and value == one for one in values):
            raise Mismatch(f"expected one of {', '.join(map(repr, values))}")
        return value

    return Converter(check, check)


def _items(convert: Callable[[Any], Any], values: Any) -> list[Any]:
    converted: list[Any] = []
    try:
        for value in values:
            converted.append(convert(value))  # noqa: PERF401 - the length is the index of a mismatch
    except Mismatch as error:
        raise Mismatch(error.problem, f"[{len(converted)}]{error.path}") from None
    return converted


def _collection(kind: type, item: Converter) -> Converter:
    unordered = kind in (set, frozenset)
    accepted = (set, frozenset) if unordered else (list, tuple)
    make = _checked(kind.__name__, (list,), kind)

    def encode(value: Any) -> Any:
        if not isinstance(value, accepted):
            raise _unexpected(kind.__name__, value)
        items = _items(item.encode, value)
        return sorted(items, key=write_json) if unordered else items  # equal sets must give equal text

    def decode(value: Any) -> Any:
        if not isinstance(value, list):
            raise _unexpected("an array", value)
        return make(_items(item.decode, value))

    return Converter(encode, decode)


def _fixed(items: list[Converter], make: Callable[[Any], Any]) -> Converter:
    def convert(direction: int, value: Any) -> list[Any]:
        if not isinstance(value, (list, tuple)) or len(value) != len(items):
            raise _unexpected(f"{len(items)} items", value)
        return [within(f"[{index}]", item[direction], value[index]) for index, item in enumerate(items)]

    return Converter(lambda value: convert(0, value), lambda value: make(convert(1, value)))


def _mapping(key: Converter, item: Converter) -> Converter:
    """A key that is not a string in JSON is written as its JSON text."""

    def read_key(text: str) -> Any:
        try:
            return key.decode(text)
        except Mismatch as error:
            try:
                return key.decode(read_json(text))
            except ValueError:
                raise error from None

    def write_key(value: Any) -> str:
        written = key.encode(value)
        text = written if isinstance(written, str) else write_json(written)
        if text is not value and read_key(text) != value:
            raise Mismatch(f"the {type(value).__name__} would be read as another key")
        return text

    def convert(keys: Callable[[Any], Any], values: Callable[[Any], Any], given: Any) -> Any:
        if not isinstance(given, collections.abc.Mapping):
            raise _unexpected("a mapping", given)
        return {within("[key]", keys, one): within("[…]", values, value) for one, value in given.items()}

    return Converter(lambda one: convert(write_key, item.encode, one), lambda one: convert(read_key, item.decode, one))


def _object(
    name: str, fields: Mapping[str, Callable[[Any], Any]], required: Collection[str], *, lenient: bool = False
) -> Callable[[Any], Any]:
    def convert(value: Any) -> Any:
        if not isinstance(value, dict):
            raise _unexpected(f"an object for {name}", value)
        if not lenient and not value.keys() <= fields.keys():
            raise Mismatch(f"{name} has no field {next(one for one in value if one not in fields)!r:.80}")
        for field in required:
            if field not in value:
                raise Mismatch(f"the field {field!r} of {name} is missing")
        return {field: within(f".{field}", one, value[field]) for field, one in fields.items() if field in value}

    return convert


def _message(kind: Any, *, lenient: bool) -> Converter:
    """Convert a protobuf message to and from ProtoJSON."""
    name, values = kind.__name__, (dict, list, str, int, float, bool)  # well-known types are not objects
    if issubclass(kind, betterproto2.Message):
        return Converter(
            _checked(name, (kind,), kind.to_dict),
            _checked(name, values, lambda value: kind.from_dict(value, ignore_unknown_fields=lenient), None),
        )
    google = import_module("google.protobuf.json_format")
    return Converter(
        _checked(name, (kind,), google.MessageToDict),
        _checked(name, values, lambda value: google.ParseDict(value, kind(), lenient), None),
    )
