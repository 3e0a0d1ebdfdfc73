"""The converters of classes with fields: dataclasses, named tuples, typed dictionaries and protobuf messages. No I/O.

With ``stored=True``, a converter refuses to encode an object if decoding the result would give different values. For
example, a dataclass's constructor may round prices, while the program has assigned 1.234 directly to the field
``price``. Decoding would call the constructor and give 1.23, so the converter rejects the object. The converters for an
actor's state use this option.

With ``sent=True``, such an object is accepted, and arrives with 1.23. But an object is rejected if its constructor
changes it on every reading, as one does that adds the shipping to a field ``total``.
"""

from __future__ import annotations

import dataclasses
import inspect
from collections import Counter
from contextlib import suppress
from copy import deepcopy
from functools import cache, partial
from operator import eq
from types import GenericAlias, MemberDescriptorType, UnionType
from typing import TYPE_CHECKING, Annotated, Any, Final, Self, Union, get_args, get_origin, get_type_hints

import betterproto2

from orbit_net._actors.actor_type import StoredAs, name_of, signature_of
from orbit_net._actors.classes.encoding.alike import is_alike
from orbit_net._actors.classes.encoding.attributes import is_kept, shared_attributes
from orbit_net._actors.classes.encoding.compiled import compiled
from orbit_net._actors.classes.encoding.conversion import (
    IGNORE_UNKNOWN,
    Converter,
    Layout,
    Mismatch,
    checked,
    is_same,
    unexpected,
    visiting,
    visitor,
    within,
)
from orbit_net._actors.classes.encoding.message_fields import Parsed, without_dropped_names
from orbit_net._actors.classes.encoding.tags import INLINE, is_reshaped, member_of, tag_of
from orbit_net._base.log.escape import quoted
from orbit_net._rpc.codec.foreign import google_json_format
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Iterator, Mapping

_MISSING: Final[Any] = dataclasses.MISSING
_SECOND_OF_ONEOF: Final = "another field of its oneof is set too"
_CHANGES_EACH_TIME: Final = (
    "changes it each time, and the receiver would run that constructor again; compute the field from the others, "
    "or declare it with field(init=False)"
)
_QUALIFIERS: Final = frozenset({"Final", "ReadOnly", "Required", "NotRequired"})
"""By name, because typing_extensions has its own on some versions of Python."""


def is_message(kind: Any) -> bool:
    """Return whether an annotation is a protobuf message class, of this library or of Google's."""
    return isinstance(kind, type) and (issubclass(kind, betterproto2.Message) or hasattr(kind, "SerializeToString"))


def hints_of(annotated: Any, *, include_extras: bool = False) -> dict[str, Any]:
    """Return the evaluated annotations of a class or function. Raises :class:`ConfigurationError`."""
    try:
        hints = get_type_hints(annotated, include_extras=include_extras)
    except (NameError, TypeError, AttributeError) as error:
        raise ConfigurationError(
            f"cannot evaluate the annotations of {annotated.__qualname__}: {error}; "
            "their names must exist at module level, outside 'if TYPE_CHECKING'"
        ) from None
    if not isinstance(annotated, type):
        return hints
    return {name: _with_self(hint, annotated) for name, hint in hints.items()}


def _with_self(hint: Any, kind: type) -> Any:
    """Return an annotation with ``kind`` in place of ``Self``."""
    if hint is Self:
        return kind
    arguments = get_args(hint)
    replaced = tuple(_with_self(one, kind) for one in arguments)
    if replaced == arguments:
        return hint
    generic: Any = Union if get_origin(hint) is UnionType else get_origin(hint)
    return generic[replaced if len(replaced) > 1 else replaced[0]]


def without_aliases(annotation: Any) -> Any:
    """Return the type behind any ``NewType``, ``type`` statement, ``Annotated`` and qualifier such as ``Final``.

    A ``Counter`` gets the type of its values. Raises :class:`ConfigurationError` for an alias that contains itself.
    """
    annotation = _aliased(annotation)
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin is Annotated or _qualifier(annotation):
        return without_aliases(arguments[0])
    if origin is Counter and len(arguments) == 1:
        return GenericAlias(Counter, (arguments[0], int))
    return annotation


def _qualifier(hint: Any) -> str | None:
    name = getattr(get_origin(hint), "_name", None)
    return name if name in _QUALIFIERS else None


def _aliased(annotation: Any) -> Any:
    """Return the annotation behind any ``NewType`` and ``type`` statement."""
    if get_origin(annotation) is not None:  # ``Annotated`` has the attributes of its type
        return annotation
    if _is_alias(annotation):
        _check_alias(annotation, ())
        return _aliased(annotation.__value__)
    return _aliased(annotation.__supertype__) if hasattr(annotation, "__supertype__") else annotation


def _is_alias(annotation: Any) -> bool:
    return type(annotation).__name__ == "TypeAliasType"


def _check_alias(annotation: Any, outer: tuple[Any, ...]) -> None:
    """Raise :class:`ConfigurationError` for a ``type`` statement that has no value, or that contains itself."""
    if not _is_alias(annotation):
        for one in get_args(annotation):
            _check_alias(one, outer)
        return
    name = annotation.__name__
    if annotation in outer:
        raise ConfigurationError(f"the type alias {name} contains itself; use a dataclass that contains itself, or Any")
    try:
        value = annotation.__value__
    except NameError as error:
        raise ConfigurationError(f"cannot evaluate the type alias {name}: {error}") from None
    _check_alias(value, (*outer, annotation))


def stored_names(kind: Any, fields: Iterable[str]) -> dict[str, str]:
    """Return the name of each field of a dataclass, ``TypedDict`` or ``NamedTuple`` in the store and between nodes.

    That is the name in its ``Annotated[..., stored_as(name)]``, or else its own. Raises :class:`ConfigurationError` if
    two have the same.
    """
    hints = hints_of(kind, include_extras=True)
    owners: dict[str, str] = {}
    for field in fields:
        place = f"{kind.__name__}.{field}"
        name, *others = set(_former_names(hints.get(field), place)) or {field}
        if others:
            raise ConfigurationError(f"{place} has several stored names; keep only the one that the store has")
        if name == INLINE != field:
            raise ConfigurationError(f"{place} cannot be stored as {INLINE!r}, which names the class of an object")
        if owners.setdefault(name, field) != field:
            raise ConfigurationError(
                f"{kind.__name__}.{owners[name]} and {place} are both stored as {name!r}; "
                "give the new field another name, or an unused one in stored_as"
            )
    return {field: name for name, field in owners.items()}


def _former_names(hint: Any, place: str, *, is_item: bool = False) -> Iterator[str]:
    """Yield the names of ``stored_as`` in an annotation, also inside ``| None`` and ``NotRequired``."""
    hint = _aliased(hint)
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is Annotated:
        for mark in arguments[1:]:
            if isinstance(mark, StoredAs):
                if is_item:
                    raise ConfigurationError(f"stored_as must annotate the whole field {place}, and not its items")
                yield mark.name
        arguments = arguments[:1]
    elif isinstance(origin, type) and origin is not UnionType:
        is_item = True
    for one in arguments:
        yield from _former_names(one, place, is_item=is_item)


def _check_tag(layout: Layout, value: Any) -> None:
    if (tag := tag_of(value)) not in (None, layout.name) and not is_reshaped(value) and not member_of(value):
        raise renamed(str(tag), layout.name)


def renamed(tag: str, expected: str) -> Mismatch:
    """Return the error for a value that was written as a class which its annotation does not have."""
    advice = f"if that class was renamed, mark it with @stored_as({quoted(tag)})"
    return Mismatch(f"expected {expected}, but it was written as {quoted(tag)}; {advice}")


def _object_reader(
    layout: Layout, fields: Mapping[str, Converter], keys: Mapping[str, str], required: Collection[str]
) -> Callable[[Any], tuple[dict[str, Any], dict[str, Any] | None]]:
    """Return a function from a JSON object to the values of its known fields, and the JSON of the others or None.

    ``keys`` has the key in that object of each field.
    """
    readers = [(name, keys[name], f".{keys[name]}", one.plain, one.decode) for name, one in fields.items()]
    name, needed, known = layout.kind.__name__, frozenset(required), {*keys.values(), INLINE}

    def read(value: Any) -> tuple[dict[str, Any], dict[str, Any] | None]:
        if type(value) is not dict:
            if not isinstance(value, dict):
                raise unexpected(f"an object for {name}", value)
            if layout.fields is not None:
                _check_tag(layout, value)
        given, unknown = {}, None
        for field, key, segment, plain, decode in readers:
            if key in value:
                one = value[key]
                given[field] = one if type(one) is plain else within(segment, decode, one)
        if len(given) != len(value):
            if layout.fields is not None:
                _check_tag(layout, value)
            unknown = {key: one for key, one in value.items() if key not in known} or None
            if unknown and visitor.get() is None:
                raise Mismatch(f"{name} has no field {quoted(next(iter(unknown)))}")
        if len(given) != len(readers) and not needed <= given.keys():
            missing = next(keys[one] for one in required if one not in given)
            raise Mismatch(f"the field {missing!r} of {name} is missing")
        return given, unknown

    return read


def _defaults(
    fields: Mapping[str, Converter], keys: Mapping[str, str], makers: Mapping[str, Callable[[], Any]]
) -> Callable[[], dict[str, Any]]:
    @cache
    def defaults() -> dict[str, Any]:
        found = {}
        for name, make in makers.items():
            with suppress(Mismatch):  # such as None for an int, which no JSON can equal
                found[keys[name]] = fields[name].encode(make())
        return found

    return defaults


def of_dataclass(kind: Any, fields: Mapping[str, Converter], *, stored: bool, sent: bool, has_any: bool) -> Converter:
    """Return the converter of a dataclass, given those of its fields. ``sent`` is for arguments and results.

    With ``has_any``, a part may lack an annotation. Such a part is the same object in the value and in its JSON.
    """
    declared = dataclasses.fields(kind)
    makers: dict[str, Any] = {
        one.name: partial(deepcopy, one.default) if one.default_factory is _MISSING else one.default_factory
        for one in declared
        if one.default is not _MISSING or one.default_factory is not _MISSING
    }
    keys = stored_names(kind, fields)
    layout = Layout(kind, name_of(kind), tuple(keys.values()), _defaults(fields, keys, makers))
    read = _object_reader(layout, fields, keys, [one.name for one in declared if one.init and one.name not in makers])
    later = [one.name for one in declared if not one.init]
    writers = [(name, keys[name], f".{name}", one.plain, one.encode) for name, one in fields.items()]
    names, has_dict = frozenset(fields), any("__dict__" in vars(one) for one in kind.__mro__)
    shared = shared_attributes(kind) if stored else {}
    # Assignments bypass the constructor, which may reject or change them on reading.
    reads_back = has_own_constructor(kind) or bool(shared)
    checks_attributes = stored and has_dict

    def encode(value: Any) -> Any:
        if type(value) is not kind:  # a subclass would lose its class and its own fields
            raise unexpected(kind.__name__, value)
        written = {}
        for name, key, segment, plain, write in writers:
            one = getattr(value, name, _MISSING)
            written[key] = one if type(one) is plain else within(segment, write, one)
        active = visitor.get()
        if reads_back or (checks_attributes and not names.issuperset(value.__dict__)):
            if active is None:
                verify(value, written)
            else:
                visiting(IGNORE_UNKNOWN, verify, value, written)
        if active is not None:
            active.encoded(layout, value, written)
        return written

    def verify(value: Any, written: Any) -> None:
        copy = decode(isolated(written))
        if stored:
            check_unchanged(value, copy, eq, "would change it on reading")
            check_attributes(value, copy)
        elif sent and not is_same(value, copy):
            # A constructor that normalises or recomputes a field leaves its own result alone.
            rewritten = {key: within(segment, write, getattr(copy, name)) for name, key, segment, _, write in writers}
            check_unchanged(copy, decode(isolated(rewritten)), is_alike, _CHANGES_EACH_TIME)

    def isolated(written: Any) -> Any:
        return deepcopy(written) if sent and has_any else written  # the constructor may change a part in place

    def check_unchanged(value: Any, copy: Any, is_equal: Callable[[Any, Any], bool], problem: str) -> None:
        for name, _, segment, _, write in writers:
            mine, other = getattr(value, name), getattr(copy, name, _MISSING)
            if not is_equal(mine, other) and within(segment, write, mine) != within(segment, write, other):
                raise Mismatch(f"the constructor of {kind.__name__} {problem}", segment)

    def check_attributes(value: Any, copy: Any) -> None:
        for name in sorted({*(value.__dict__ if has_dict else ()), *shared} - names):
            if not is_kept(value, name, copy):
                problem = f"it is not a field of {kind.__name__}, so it would not be saved; give it a type annotation"
                raise Mismatch(problem, f".{name}")

    def decode(value: Any) -> Any:
        given, unknown = read(value)
        assigned = {name: given.pop(name) for name in later if name in given} if later else None
        try:
            made = kind(**given)
        except Exception as error:  # from __post_init__
            raise Mismatch(f"{kind.__name__}() raised {type(error).__name__}", raised=error) from error
        if assigned:
            for name, field in assigned.items():
                object.__setattr__(made, name, field)
        if shared and has_dict:
            for name in shared.keys() - vars(made).keys():
                vars(made)[name] = deepcopy(shared[name])
        if (active := visitor.get()) is not None:
            active.decoded(layout, made, unknown)
        return made

    general = Converter(encode, decode, layout=layout)
    if reads_back or later or not fields:
        return general
    return compiled(general, fields, checks_attributes=checks_attributes)


def has_own_constructor(kind: Any) -> bool:
    """Return whether creating a dataclass may do anything but assign its arguments to its fields."""
    fields = dataclasses.fields(kind)
    members = (inspect.getattr_static(kind, one.name, None) for one in fields)
    code = getattr(kind.__init__, "__code__", None)
    return (
        hasattr(kind, "__post_init__")
        or code is None
        or not code.co_filename.startswith("<string>")  # not generated
        or kind.__new__ is not object.__new__
        or signature_of(kind).parameters.keys() != {one.name for one in fields if one.init}
        or (kind.__setattr__ is not object.__setattr__ and not kind.__dataclass_params__.frozen)
        or any(inspect.isdatadescriptor(one) and not isinstance(one, MemberDescriptorType) for one in members)
    )


def of_named_tuple(kind: Any, fields: Mapping[str, Converter]) -> Converter:
    """Return the converter of a ``NamedTuple``, an array whose last items may be missing if they have defaults."""
    makers = {name: partial(deepcopy, default) for name, default in kind._field_defaults.items()}
    keys = stored_names(kind, fields)
    layout = Layout(kind, name_of(kind), tuple(keys.values()), _defaults(fields, keys, makers))
    items = [(f"[{index}]", one) for index, one in enumerate(fields.values())]
    count = len(items)

    def encode(value: Any) -> Any:
        if not isinstance(value, (list, tuple)) or len(value) != count:
            raise unexpected(f"{count} items", value)
        written = [
            one if type(one) is item.plain else within(segment, item.encode, one)
            for (segment, item), one in zip(items, value, strict=True)
        ]
        if (active := visitor.get()) is not None:
            active.encoded(layout, value, written)
        return written

    def decode(value: Any) -> Any:
        active = visitor.get()
        is_array = isinstance(value, (list, tuple))
        if not is_array or len(value) < count - len(makers) or (len(value) > count and active is None):
            raise unexpected(f"{count} items", value)
        if type(value) is not list:
            _check_tag(layout, value)
        given = [
            one if type(one) is item.plain else within(segment, item.decode, one)
            for (segment, item), one in zip(items, value, strict=False)
        ]
        if len(given) < count:
            given += [makers[name]() for name in kind._fields[len(given) :]]
        made = kind._make(given)
        if active is not None:
            active.decoded(layout, made, list(value[count:]) or None)
        return made

    return Converter(encode, decode, layout=layout)


def is_typed_dict(kind: type) -> bool:
    """Return whether a class is a ``TypedDict``. Python's own test misses those of typing_extensions."""
    return issubclass(kind, dict) and hasattr(kind, "__required_keys__")


def required_keys(kind: Any, *, stored: bool = True) -> list[str]:
    """Return the required keys of a ``TypedDict``. Python's own set ignores the qualifiers in a string annotation.

    A key that only such a string makes ``Required`` is optional if ``stored``: records and schemas have it that way.
    """
    required = []
    for name, hint in hints_of(kind, include_extras=True).items():
        qualifiers = _qualifiers(hint)
        is_required = name in kind.__required_keys__ or ("Required" in qualifiers and not stored)
        if is_required and "NotRequired" not in qualifiers:
            required.append(name)
    return required


def _qualifiers(hint: Any) -> list[str | None]:
    is_wrapped = get_origin(hint) is Annotated or _qualifier(hint)
    return [_qualifier(hint), *_qualifiers(get_args(hint)[0])] if is_wrapped else []


def of_typed_dict(kind: Any, fields: Mapping[str, Converter], *, stored: bool) -> Converter:
    """Return the converter of a ``TypedDict``. Its values have no class, so they are never tagged."""
    layout = Layout(kind, "")
    required = required_keys(kind, stored=stored)
    keys = stored_names(kind, fields)
    read = _object_reader(layout, fields, keys, required)
    writers = {keys[name]: one._replace(decode=one.encode) for name, one in fields.items()}
    write = _object_reader(layout, writers, {key: name for name, key in keys.items()}, [keys[one] for one in required])

    def encode(value: Any) -> Any:
        if isinstance(value, dict) and not value.keys() <= fields.keys():
            raise Mismatch(f"{kind.__name__} has no field {quoted(next(one for one in value if one not in fields))}")
        written = write(value)[0]
        if (active := visitor.get()) is not None:
            active.encoded(layout, value, written)
        return written

    def decode(value: Any) -> Any:
        made, unknown = read(value)
        if (active := visitor.get()) is not None:
            active.decoded(layout, made, unknown)
        return made

    return Converter(encode, decode, layout=layout)


def of_message(kind: Any, *, stored: bool) -> Converter:
    """Return the converter of a protobuf message to and from ProtoJSON."""
    layout = Layout(kind, name_of(kind))
    values = (dict, list, str, int, float, bool)  # well-known types are not objects
    if issubclass(kind, betterproto2.Message):
        to_json, from_json = kind.to_dict, kind.from_dict
        names = [one.name for one in dataclasses.fields(kind) if not one.name.startswith("_")]
        _reject_stored_names(kind)
    else:
        google = google_json_format()
        to_json, names = google.MessageToDict, []

        def from_json(value: Any, **options: bool) -> Any:
            return google.ParseDict(value, kind(), **options)

    def fields_to_json(fields: dict[str, Any]) -> Any:
        message = kind()
        vars(message).update(fields)  # the constructor would drop a second member of a oneof
        return to_json(message)

    write = checked(kind.__name__, (kind,), to_json)
    write_fields = checked(kind.__name__, (dict,), fields_to_json)
    read = checked(kind.__name__, values, from_json, None)
    read_known = checked(kind.__name__, values, partial(from_json, ignore_unknown_fields=True), None)

    def encode(value: Any) -> Any:
        try:
            written = write(value)
        except Mismatch:
            if names and type(value) is kind:
                _located(write_fields, {name: getattr(value, name) for name in names})
            raise
        if isinstance(written, dict) and INLINE in written and stored:
            raise Mismatch(f"the key {INLINE!r} of the {kind.__name__} would be read as the name of its class")
        if stored:
            _located(read, written)  # assignments to a message are not checked
            for name in getattr(value, "__dict__", ()) if names else ():
                if name not in names and not name.startswith("_"):
                    raise Mismatch(f"it is not a field of {kind.__name__}, so it would not be saved", f".{name}")
            if not names:
                written = _sorted(written)  # equal messages must give equal text, and Google's maps have no order
        if (active := visitor.get()) is not None:
            active.encoded(layout, value, written)
        return written

    def decode(value: Any) -> Any:
        if type(value) is not dict or INLINE in value:
            _check_tag(layout, value)
            if isinstance(value, dict):
                value = {name: one for name, one in value.items() if name != INLINE}
        active, unknown = visitor.get(), None
        try:
            made = read(value) if active is not None else _located(read, value)
        except Mismatch:
            if active is None:
                raise
            made = _located(read_known, value)
            if active is not IGNORE_UNKNOWN:
                known = write(made)
                unknown = Parsed(value, known)
                _located(read_known, without_dropped_names(value, known))
        if active is not None:
            active.decoded(layout, made, unknown)
        return made

    return Converter(encode, decode, layout=layout)


def _reject_stored_names(kind: Any) -> None:
    try:
        hints = hints_of(kind, include_extras=True)
    except ConfigurationError:  # generated code, which has none
        return
    for field, hint in hints.items():
        if any(_former_names(hint, place := f"{kind.__name__}.{field}")):
            raise ConfigurationError(f"{place} is a protobuf field, which stored_as cannot rename; use json_name")


def _located(convert: Callable[[Any], Any], value: Any) -> Any:
    """Convert the fields of a message. An error names the first one with which that fails."""
    try:
        return convert(value)
    except Mismatch as error:
        fields = {}
        for name, one in value.items() if isinstance(value, dict) else ():
            segment, fields[name] = f".{name:.80}", one
            for given, problem in (({name: one}, f"with this field, {error.problem}"), (fields, _SECOND_OF_ONEOF)):
                try:
                    convert(given)
                except Mismatch:
                    raise Mismatch(problem, segment) from None
        raise


def _sorted(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: _sorted(value[name]) for name in sorted(value)}
    return [_sorted(one) for one in value] if isinstance(value, list) else value
