"""Compiles annotations to converters between Python values and JSON values, which check both directions. No I/O.

Values are checked when they are written, and not only when they are read. That keeps an actor from saving a state that
would later be read back as something else.
"""

from __future__ import annotations

import collections.abc
import dataclasses
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from datetime import time
from decimal import Decimal
from enum import Enum
from functools import cache, partial
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, Final, Literal, Union, get_args, get_origin

from orbit_net._actors.actor_type import name_of
from orbit_net._actors.classes.encoding.classes import (
    has_own_constructor,
    hints_of,
    is_message,
    is_typed_dict,
    of_dataclass,
    of_message,
    of_named_tuple,
    of_typed_dict,
    stored_names,
    without_aliases,
)
from orbit_net._actors.classes.encoding.conversion import (
    IGNORE_UNKNOWN,
    Converter,
    Inline,
    Layout,
    Mismatch,
    below,
    checked,
    is_same,
    unexpected,
    visiting,
    visitor,
    within,
)
from orbit_net._actors.classes.encoding.scalars import SCALARS, SENT_SCALARS, STORED_SCALARS
from orbit_net._actors.classes.encoding.tags import UNTAGGED, TaggedKey, tag_of, tagged, tagged_key, tags_of, with_tags
from orbit_net._actors.classes.encoding.unions import UnionConverter, type_change
from orbit_net._base.strict_json import read_json, write_json
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence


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
_MAX_LISTED: Final = 10
_MAPPINGS: Final[Mapping[Any, type]] = {
    dict: dict,
    Counter: Counter,
    OrderedDict: OrderedDict,
    collections.abc.Mapping: dict,
    collections.abc.MutableMapping: dict,
}
_LOSSY: Final = {deque: "list", defaultdict: "dict"}
"""Containers with settings that an annotation does not give, and their replacements."""


class Converters:
    """Compiles annotations.

    With ``exact``, writing rejects a value that would be read as another value or type than its annotation says, and
    the result is for a converter without options. ``stored`` is for state, and also checks attributes and constructors.
    ``sent`` is for arguments and results. It is like ``exact``, but converts an ``int`` for a ``float``, and a value
    without an annotation, as JSON does.

    Without options, the JSON goes into the digests of idempotency keys, so it must stay the same in later releases.
    """

    def __init__(self, *, stored: bool = False, exact: bool = False, sent: bool = False) -> None:
        self._stored = stored
        self._exact = exact or stored
        self._sent = sent or exact
        self._scalars = SCALARS
        if self._exact:
            self._scalars = STORED_SCALARS
        elif sent:
            self._scalars = SENT_SCALARS
        self._classes: dict[type, Converter] = {}
        self._unfinished: set[type] = set()
        self._has_any = False
        self.has_decimals = False
        self.is_unbounded = False
        """Whether the nesting of a value is not limited by the annotations so far."""

    @property
    def has_classes(self) -> bool:
        """Whether any annotation so far had a class with fields."""
        return any(one.layout is not None for one in self._classes.values())

    @property
    def has_constructors(self) -> bool:
        """Whether any annotation so far had a dataclass whose constructor does more than assign its fields."""
        kinds = (kind for kind in self._classes if dataclasses.is_dataclass(kind) and not is_message(kind))
        return any(map(has_own_constructor, kinds))

    def of(self, annotation: Any, *, in_union: bool = False) -> Converter:
        """Return the converter of an annotation. Raises :class:`ConfigurationError` if it is not supported."""
        annotation = without_aliases(annotation)
        origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
        self.is_unbounded |= origin in (Any, object) or origin in self._unfinished or is_message(origin)
        self._has_any |= origin in (Any, object)
        self.has_decimals |= origin is Decimal
        if origin in self._scalars:
            return self._scalars[origin]
        if origin in (Union, UnionType):
            return self._union(arguments, in_union=in_union)
        if origin is Literal:
            return _literal(arguments)
        if origin is tuple and arguments and arguments[-1] is not ...:
            return _fixed([self.of(one, in_union=in_union) for one in arguments])
        if origin in _COLLECTIONS:
            return _collection(_COLLECTIONS[origin], self.of(arguments[0] if arguments else Any, in_union=in_union))
        if origin in _MAPPINGS:
            key, value = arguments or (str, Any)
            keys = self.of(str if key is Any else key)
            has_rivals = (self._exact or self._sent) and _has_union(key)
            return _mapping(_MAPPINGS[origin], keys, self.of(value, in_union=in_union), has_rivals=has_rivals)
        if origin in _LOSSY or arguments or not isinstance(origin, type):
            raise _unsupported(annotation)
        known = self._classes
        if origin not in known:
            known[origin] = Converter(  # this placeholder serves a class that contains itself
                lambda one: known[origin].encode(one), lambda one: known[origin].decode(one), layout=_outline(origin)
            )
            self._unfinished.add(origin)
            known[origin] = self._class(origin)
            self._unfinished.remove(origin)
        return _tagging(known[origin]) if in_union else known[origin]

    def _class(self, kind: Any) -> Converter:
        name = kind.__name__
        if issubclass(kind, Enum):
            values = (str, int, float, bool)
            if not all(isinstance(member.value, values) for member in kind):
                raise ConfigurationError(f"the values of the enum {name} must be strings or numbers")
            decode = checked(name, values, kind, None, form=_listed([member.value for member in kind]))
            return Converter(checked(name, (kind,), lambda member: member.value), decode)
        if is_message(kind):
            return of_message(kind, stored=self._stored)
        if is_typed_dict(kind):
            fields = {field: self.of(hint) for field, hint in hints_of(kind).items()}
            return of_typed_dict(kind, fields, stored=self._stored)
        names = _field_names(kind)
        if names is None:
            raise _unsupported(kind)
        hints = hints_of(kind)
        fields = {field: self.of(hints.get(field, Any)) for field in names}
        if dataclasses.is_dataclass(kind):
            for one in dataclasses.fields(kind) if self._stored else ():
                fields[one.name] = _like_default(fields[one.name], one.default_factory)
            return of_dataclass(kind, fields, stored=self._stored, sent=self._sent, has_any=self._has_any)
        return of_named_tuple(kind, fields)

    def _union(self, members: tuple[Any, ...], *, in_union: bool) -> Converter:
        kinds = [member for member in members if member is not NoneType]
        if self._stored and int in kinds:  # a float or Decimal before it would take its values
            first = next(index for index, kind in enumerate(kinds) if kind in (int, float, Decimal))
            kinds.insert(first, kinds.pop(kinds.index(int)))
        others = [self.of(kind, in_union=in_union or len(kinds) > 1) for kind in kinds]
        encode, decode, plain, *_ = others[0]
        if len(others) > 1:
            names = " | ".join(getattr(member, "__name__", str(member)) for member in members)
            labels = [*map(_label, kinds)]
            union = UnionConverter(others, labels, names, stored=self._stored, exact=self._exact, sent=self._sent)
            encode, decode = union.encode, union.decode
        if NoneType not in members:
            return Converter(encode, decode, plain)
        return Converter(
            lambda value: None if value is None else encode(value),
            lambda value: None if value is None else decode(value),
            plain or NoneType,
        )


def _has_union(annotation: Any) -> bool:
    annotation = without_aliases(annotation)
    return get_origin(annotation) in (Union, UnionType) or any(map(_has_union, get_args(annotation)))


def _label(annotation: Any) -> str:
    """Return the name of a union's member in a tag, which does not depend on modules or on the order of members."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Union, UnionType):
        return " | ".join(sorted(map(_label, arguments)))
    if origin is Literal:
        return "Literal"
    if origin is not None:
        return f"{_label(origin)}[{', '.join(map(_label, arguments))}]"
    return name_of(annotation) if isinstance(annotation, type) else getattr(annotation, "__name__", "...")


def _field_names(kind: Any) -> tuple[str, ...] | None:
    """Return the attribute names of the fields of a dataclass or ``NamedTuple``; None for any other class."""
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return getattr(kind, "_fields", None) if issubclass(kind, tuple) else None


def _outline(kind: Any) -> Layout | None:
    """Return the layout of a class that may contain itself, before its fields are compiled."""
    names = None if is_message(kind) else _field_names(kind)
    return None if names is None else Layout(kind, name_of(kind), tuple(stored_names(kind, names).values()))


def _like_default(converter: Converter, factory: Any) -> Converter:
    """Return the converter of a field of the state, which reads a dictionary as the kind that its default is."""
    if factory in (dataclasses.MISSING, dict, list, set) or converter.layout is not None:
        return converter
    default, decode = cache(factory), converter.decode
    return converter._replace(decode=lambda value: _like(default, decode(value)))


def _like(factory: Callable[[], Any] | None, value: Any) -> Any:
    """Return a dictionary as a ``defaultdict``, ``Counter`` or ``OrderedDict`` if ``factory`` makes one."""
    if factory is None or type(value) is not dict:
        return value
    model = factory()
    if type(model) is defaultdict:
        inner = model.default_factory
        return defaultdict(inner, {key: _like(inner, one) for key, one in value.items()})
    return type(model)(value) if type(model) in (Counter, OrderedDict) else value


def _tagging(converter: Converter) -> Converter:
    """Return a converter that tags the JSON of a class with its name."""
    encode = converter.encode
    layout = converter.layout
    if layout is None or not layout.name:
        return converter

    def write(value: Any) -> Any:
        written = encode(value)
        return tagged(written, layout.name) if isinstance(written, (dict, list)) else written

    return converter._replace(encode=write)


def _unsupported(annotation: Any) -> ConfigurationError:
    instead = _LOSSY.get(get_origin(annotation) or annotation)
    if dataclasses.is_dataclass(get_origin(annotation)):
        instead = "a dataclass that is not generic"
    advice = instead or "a dataclass, a protobuf message, an enum, a scalar or a container of these"
    return ConfigurationError(f"the type {annotation!r} cannot be converted to JSON; use {advice}")


def _listed(values: list[Any]) -> str:
    shown = ", ".join(map(repr, values[:_MAX_LISTED]))
    return f"one of {shown}, …" if len(values) > _MAX_LISTED else f"one of {shown}"


def _literal(members: tuple[Any, ...]) -> Converter:
    values = [one.value if isinstance(one, Enum) else one for one in members]
    if not all(type(one) in (str, int, bool, NoneType) for one in values):
        raise ConfigurationError(
            f"the values of Literal{list(members)} must be strings, integers, booleans, None or enum members with these"
        )
    if len({(type(one), one) for one in values}) < len(values):
        raise ConfigurationError(f"two values of Literal{list(members)} have the same JSON")

    def convert(sources: Sequence[Any], targets: Sequence[Any], value: Any) -> Any:
        if type(value) in UNTAGGED:
            value = UNTAGGED[type(value)](value)
        for source, target in zip(sources, targets, strict=True):
            if type(value) is type(source) and value == source:
                return target
        raise Mismatch(f"expected one of {', '.join(map(repr, sources))}")

    return Converter(partial(convert, members, values), partial(convert, values, members))


def _items(convert: Callable[[Any], Any], plain: type | None, values: Any) -> list[Any]:
    if plain is not None and {plain}.issuperset(map(type, values)):
        return list(values)
    converted: list[Any] = []
    try:
        converted += map(convert, values)  # item by item, so the length is the index of a mismatch
    except Mismatch as error:
        raise below(f"[{len(converted)}]", error) from None
    return converted


def _distinct(made: Collection[Any], given: Collection[Any]) -> Any:
    """Return a set or mapping, unless it has lost items that may differ only in fields which this node lacks."""
    if len(made) != len(given) and (active := visitor.get()) is not None and active.keeps_unknown():
        raise Mismatch("two items differ only in fields that this node's class does not have")
    return made


def _collection(kind: type, item: Converter) -> Converter:
    unordered = kind in (set, frozenset)
    accepted = (set, frozenset) if unordered else (list, tuple)
    make = checked(kind.__name__, (list,), kind)
    write, read, plain, *_ = item

    def encode(value: Any) -> Any:
        if not isinstance(value, accepted):
            raise unexpected(kind.__name__, value)
        items = _items(write, plain, value) if value else []
        return sorted(items, key=write_json) if unordered else items  # equal sets must give equal text

    def decode(value: Any) -> Any:
        if not isinstance(value, (list, tuple)):
            raise unexpected("an array", value)
        items = _items(read, plain, value) if value else []
        return items if kind is list else _distinct(make(items), items)

    if kind is list and plain is not None:
        return Converter(
            encode, decode, inline=Inline("type({0}) is list and {1}(map(type, {0}))", "{0}.copy()", plain)
        )
    return Converter(encode, decode)


def _fixed(items: list[Converter]) -> Converter:
    segments = [(f"[{index}]", item.plain, item[:2]) for index, item in enumerate(items)]

    def convert(direction: int, value: Any) -> list[Any]:
        if not isinstance(value, (list, tuple)) or len(value) != len(items):
            raise unexpected(f"{len(items)} items", value)
        return [
            one if type(one) is plain else within(segment, both[direction], one)
            for (segment, plain, both), one in zip(segments, value, strict=True)
        ]

    return Converter(lambda value: convert(0, value), lambda value: tuple(convert(1, value)))


def _mapping(kind: type, key: Converter, item: Converter, *, has_rivals: bool) -> Converter:
    """A key that is not a string in JSON is written as its JSON text. ``has_rivals`` is for keys with a union."""
    plain_key, plain = str if key.plain is str else None, item.plain

    def read_key(text: str) -> Any:
        if key is SCALARS[int] and text.isascii() and text.isdigit() and len(text) < 20:
            return int(text)
        if type(text) is TaggedKey:
            if isinstance(text.tree, list):
                with suppress(ValueError):  # the annotation has changed since
                    return key.decode(with_tags([read_json(text)], text.tree)[0])
            text = with_tags(str(text), text.tree)
        try:
            return key.decode(text)
        except Mismatch as error:
            try:
                return key.decode(read_json(text))
            except ValueError:
                raise error from None

    def write_key(value: Any) -> str:
        if type(value) is int and key is SCALARS[int] and value.bit_length() < 64:
            return str(value)
        written = key.encode(value)
        try:
            text = str.__str__(written) if isinstance(written, str) else write_json(written)
        except ValueError as error:
            raise Mismatch(str(error)) from None
        if isinstance(value, time) and tag_of(written) is not None:
            raise Mismatch("the time would lose its time zone as a key")
        # Not "text is value": on PyPy, the plain copy of a tagged string is identical with the original.
        if type(written) is str and written is value:
            return text
        read = read_key(text)
        if read != value:
            raise Mismatch(f"the {type(value).__name__} would be read as another key")
        if type(written) is not str and (tree := tags_of(written, tuples=False)) and not is_same(read, value):
            text = tagged_key(text, tree if isinstance(written, str) else [tree])
            read = read_key(text)
        # An int for a float is converted on purpose, which decoding its JSON value shows.
        if has_rivals and not is_same(read, value) and is_same(visiting(IGNORE_UNKNOWN, key.decode, written), value):
            raise type_change(value, read, "the key's union")
        return text

    def convert(keys: Callable[[Any], Any], values: Callable[[Any], Any], given: Any) -> Any:
        if type(given) is not dict and not isinstance(given, collections.abc.Mapping):
            raise unexpected("a mapping", given)
        made = {
            (one if type(one) is plain_key else within("[key]", keys, one)): (
                value if type(value) is plain else within("[…]", values, value)
            )
            for one, value in given.items()
        }
        return _distinct(made, given)

    encode = partial(convert, write_key, item.encode)
    decode = partial(convert, read_key, item.decode)
    return Converter(encode, decode if kind is dict else lambda given: kind(decode(given)))
