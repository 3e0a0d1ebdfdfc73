"""Describes the stored form of an ``Actor`` class as JSON: its *schema*. No I/O.

A schema has these parts:

- the ``version`` of the class;
- the type of its ``state``;
- the parameters of the ``methods`` that a reminder could call;
- the ``classes`` to which the state and those parameters refer.

A schema that a release up to 0.12.0 has recorded may also have ``"hook": false``, which no rule reads.

A schema has no default values and no module names. Each type in it is written in one of these forms::

    "int"    {"list": T}    {"set": T}    {"tuple": [T, …]}    {"dict": [K, V]}
    {"union": [T, …]}    {"literal": [1, "a"]}    {"class": "key in classes"}

Schemas are stored, so the description of an unchanged class must stay the same in later releases.
"""

from __future__ import annotations

import dataclasses
import inspect
import json
from collections.abc import Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from enum import Enum
from functools import reduce
from hashlib import blake2b
from operator import or_
from types import NoneType, UnionType
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias, Union, get_args, get_origin, get_type_hints

import betterproto2

from orbit_net._actors.actor_type import MethodParameters, is_typed, name_of
from orbit_net._actors.classes.definition import state_type_of
from orbit_net._actors.classes.encoding.classes import (
    hints_of,
    is_message,
    required_keys,
    stored_names,
    without_aliases,
)
from orbit_net._actors.classes.encoding.scalars import SCALARS
from orbit_net._rpc.codec.fields import SCALAR_NAMES, fields_of
from orbit_net.errors import ConfigurationError
from orbit_net.message import WellKnownBase

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from orbit_net._actors.classes.definition import ActorDefinition
    from orbit_net._rpc.codec.fields import Kind

ActorSchema: TypeAlias = dict[str, Any]
Interface: TypeAlias = dict[str, Any]
"""The parameters of all public ``methods``, their ``results``, and the ``classes`` of both."""

STATE_SHAPE: Final = "state"
_HOOKS: Final = ("on_activate", "on_deactivate")
_WELL_KNOWN: Final = "google.protobuf"


def digest(value: Any) -> str:
    """Return 12 hexadecimal digits that identify a JSON value."""
    return blake2b(json.dumps(value, sort_keys=True).encode(), digest_size=6).hexdigest()


def schema_of(definition: ActorDefinition) -> ActorSchema:
    """Return the schema of a class with state."""
    describer, actor_class = _Describer(), definition.actor_class
    state = describer.type(state_type_of(actor_class))
    methods = {name: describer.parameters(one.function, one.signature) for name, one in _methods(definition).items()}
    return {"version": definition.version, "state": state, "methods": methods, "classes": describer.classes}


def _methods(definition: ActorDefinition) -> dict[str, MethodParameters]:
    found = {}
    for name in dir(definition.actor_class):
        if name not in _HOOKS and inspect.iscoroutinefunction(
            inspect.getattr_static(definition.actor_class, name, None)
        ):
            with suppress(ConfigurationError):  # a private method that no reminder can call
                found[name] = definition.method(name).parameters
    return found


def interface_of(definition: ActorDefinition) -> Interface:
    """Return the interface of a class."""
    describer, methods = _Describer(), _methods(definition)
    public = {name: one for name, one in methods.items() if not name.startswith("_")}
    return {
        "methods": {
            name: describer.parameters(one.function, one.signature, named=True) for name, one in public.items()
        },
        "results": {
            name: describer.type(get_type_hints(one.function).get("return", Any)) for name, one in public.items()
        },
        "classes": describer.classes,
    }


def shape_of_result(definition: ActorDefinition, function: Callable[..., Any]) -> str:
    """Return :data:`STATE_SHAPE` if a method returns the state or None, and otherwise a digest of its result's type.

    A result that contains the state changes with each version, since an upgrade step may have changed only its values.
    """
    describer, state_type = _Describer(), state_type_of(definition.actor_class)
    result = describer.type(get_type_hints(function).get("return", Any))
    classes, has_state = dict(describer.classes), describer.has(state_type)
    state = describer.type(state_type)
    if result in (state, {"union": [state, "None"]}):
        return STATE_SHAPE
    return digest([result, classes, definition.version if has_state else 0])


def states_in(definition: ActorDefinition, annotations: Iterable[Any]) -> dict[str, int]:
    """Return the name and version of each actor class of this program whose state some annotations contain.

    Several actor classes may have the state type of ``definition``. Of those, only ``definition`` counts.
    """
    describer, own_state = _Describer(), state_type_of(definition.actor_class)
    for one in annotations:
        describer.type(one)
    versions: dict[str, int] = {}
    left: list[Any] = [next(filter(is_typed, reversed(definition.actor_class.__mro__)))]  # Actor itself
    while left:
        actor_class = left.pop()
        left += actor_class.__subclasses__()
        state = state_type_of(actor_class)
        if state is not own_state and describer.has(state):
            name = name_of(actor_class)
            versions[name] = max(actor_class.schema_version, versions.get(name, 0))
    if describer.has(own_state):
        versions[name_of(definition.actor_class)] = definition.version
    return versions


def states_in_result(definition: ActorDefinition, function: Callable[..., Any]) -> dict[str, int]:
    """Return :func:`states_in` for the result of a method."""
    return states_in(definition, [get_type_hints(function).get("return", Any)])


def states_in_parameters(definition: ActorDefinition, function: Callable[..., Any]) -> dict[str, int]:
    """Return :func:`states_in` for the parameters of a method."""
    hints, names = get_type_hints(function), list(inspect.signature(function).parameters)[1:]
    return states_in(definition, [hints.get(name, Any) for name in names])


def field_names(schema: ActorSchema) -> set[str]:
    """Return the stored names of the fields of the state itself."""
    state = schema["state"]
    return set(schema["classes"][state["class"]]["fields"] if isinstance(state, dict) else ())


def state_part(schema: ActorSchema) -> Any:
    """Return a schema without its methods, and without the classes that only they use."""
    used: dict[str, Any] = {}
    left = [schema["state"]]
    while left:
        one = left.pop()
        if isinstance(one, list):
            left += one
        elif isinstance(one, dict) and "class" not in one:
            left += one.values()
        elif isinstance(one, dict) and one["class"] not in used:
            found = used[one["class"]] = schema["classes"][one["class"]]
            left += [field["type"] for field in found.get("fields", {}).values()]
    return [schema["version"], schema["state"], used]


def _field(kind: Any, **marks: Any) -> dict[str, Any]:
    return {"type": kind} | {name: one for name, one in marks.items() if one is not None and one is not False}


class _Describer:
    """Describes annotations that :class:`Converters` has accepted."""

    def __init__(self) -> None:
        self.classes: dict[str, Any] = {}
        self._keys: dict[Any, str] = {}

    def has(self, kind: Any) -> bool:
        """Return whether a class, or a subclass of it, has been described."""
        if is_message(kind) and not issubclass(kind, betterproto2.Message):
            return kind.DESCRIPTOR in self._keys
        return any(isinstance(one, type) and kind in one.__mro__ for one in self._keys)

    def type(self, annotation: Any) -> Any:
        annotation = without_aliases(annotation)
        origin, arguments = get_origin(annotation) or annotation, get_args(annotation)
        if origin in SCALARS:
            return "Any" if origin in (Any, object) else "None" if origin in (None, NoneType) else origin.__name__
        if origin in (Union, UnionType):
            members = [self.type(one) for one in arguments]
            flat = [part for one in members for part in (one.get("union", [one]) if isinstance(one, dict) else [one])]
            return {"union": sorted(flat, key=lambda one: one == "None")}
        if origin is Literal and any(isinstance(one, Enum) for one in arguments):
            # As its enum, so that the rules notice a member that gets another's value.
            kinds = tuple(type(one) if isinstance(one, Enum) else Literal[one] for one in arguments)
            return self.type(reduce(or_, kinds))
        if origin is Literal:
            return {"literal": sorted(arguments, key=repr)}
        if origin is tuple and arguments and arguments[-1] is not ...:
            return {"tuple": [self.type(one) for one in arguments]}
        if (described := self._user_class(origin)) is not None:
            return described
        if issubclass(origin, Mapping):
            key, value = arguments or (str, Any)
            return {"dict": [self.type(str if key is Any else key), self.type(value)]}
        if issubclass(origin, (Sequence, AbstractSet)):
            return {"list" if issubclass(origin, Sequence) else "set": self.type(arguments[0] if arguments else Any)}
        raise ConfigurationError(f"cannot describe the stored form of the type {annotation!r}")

    def parameters(
        self, function: Callable[..., Any], signature: inspect.Signature, *, named: bool = False
    ) -> dict[str, Any]:
        """Describe the parameters that a reminder can pass, which are the positional ones, or with ``named`` all."""
        hints = get_type_hints(function)
        return {
            one.name: _field(
                self.type(hints.get(one.name, Any)),
                position=position if one.kind < one.KEYWORD_ONLY else None,
                required=one.default is one.empty and one.kind not in (one.VAR_POSITIONAL, one.VAR_KEYWORD),
                repeated=one.kind in (one.VAR_POSITIONAL, one.VAR_KEYWORD),
            )
            for position, one in enumerate(list(signature.parameters.values())[1:])
            if named or one.kind < one.KEYWORD_ONLY
        }

    def _class(self, identity: Any, name: str, describe: Callable[[Any], dict[str, Any]]) -> Any:
        """Return the reference to a class, which is described on its first use."""
        if identity not in self._keys:
            key, number = name, 1
            while key in self.classes:
                number += 1
                key = f"{name} {number}"
            self._keys[identity], self.classes[key] = key, {}
            self.classes[key] = describe(identity) | ({} if key == name else {"name": name})
        return {"class": self._keys[identity]}

    def _user_class(self, kind: Any) -> Any:
        if issubclass(kind, Enum):
            return self._class(kind, kind.__name__, _enum)
        if is_message(kind):
            if not issubclass(kind, betterproto2.Message):
                return self._google_message(kind.DESCRIPTOR, name_of(kind))
            if issubclass(kind, WellKnownBase) or (kind.__module__.endswith(_WELL_KNOWN) and "to_dict" in vars(kind)):
                return f"{_WELL_KNOWN}.{kind.__name__}"
            return self._class(kind, name_of(kind), self._message)
        if dataclasses.is_dataclass(kind) or hasattr(kind, "_fields") or hasattr(kind, "__required_keys__"):
            return self._class(kind, name_of(kind), self._with_fields)
        return None

    def _with_fields(self, kind: Any) -> dict[str, Any]:
        hints, positions = hints_of(kind), {}
        if dataclasses.is_dataclass(kind):
            form, missing = "dataclass", dataclasses.MISSING
            required = {
                one.name: one.init and one.default is missing and one.default_factory is missing
                for one in dataclasses.fields(kind)
            }
        elif issubclass(kind, tuple):
            form, names = "NamedTuple", kind._fields
            required = {name: name not in kind._field_defaults for name in names}
            positions = {name: position for position, name in enumerate(names)}
        else:
            form, required = "TypedDict", dict.fromkeys(hints, False) | dict.fromkeys(required_keys(kind), True)
        fields = {
            stored: _field(self.type(hints.get(name, Any)), position=positions.get(name), required=required[name])
            for stored, name in sorted((stored, name) for name, stored in stored_names(kind, required).items())
        }
        return {"kind": form, "fields": fields}

    # --- protobuf --------------------------------------------------------------------------------

    def _message(self, kind: Any) -> dict[str, Any]:
        fields = {}
        for one in fields_of(kind):
            described = self._proto_type(one.kind)
            if one.key is not None:
                described = {"dict": [self._proto_type(one.key), described]}
            elif one.repeated:
                described = {"list": described}
            has_presence = one.presence and one.kind.type != "message"
            fields[one.json_name] = _field(described, number=one.number, oneof=one.group, presence=has_presence)
        return {"kind": "message", "fields": fields}

    def _proto_type(self, kind: Kind) -> Any:
        if kind.wrapper:
            return f"{_WELL_KNOWN}.{kind.cls.__name__}"
        if kind.type == "enum":
            return self._class((kind.cls, "proto"), kind.cls.__name__, lambda _: _proto_enum(kind.cls))
        return self.type(kind.cls) if kind.type == "message" else f"proto.{kind.type}"

    def _google_message(self, descriptor: Any, name: str) -> Any:
        if descriptor.file.package == _WELL_KNOWN and not descriptor.file.name.endswith("descriptor.proto"):
            return descriptor.full_name
        return self._class(descriptor, name, self._google_fields)

    def _google_fields(self, descriptor: Any) -> dict[str, Any]:
        fields = {}
        for one in sorted(descriptor.fields, key=lambda one: one.number):
            described: Any
            if one.message_type is not None and one.message_type.GetOptions().map_entry:
                described = {"dict": [self._google_type(part) for part in one.message_type.fields]}
            else:
                is_repeated = one.is_repeated if hasattr(one, "is_repeated") else one.label == one.LABEL_REPEATED
                described = {"list": self._google_type(one)} if is_repeated else self._google_type(one)
            group = one.containing_oneof
            fields[one.json_name] = _field(
                described,
                number=one.number,
                oneof=None if group is None or group.name == f"_{one.name}" else group.name,
                presence=one.has_presence and one.message_type is None,
            )
        return {"kind": "message", "fields": fields}

    def _google_type(self, field: Any) -> Any:
        if field.message_type is not None:
            return self._google_message(field.message_type, field.message_type.name)
        if field.enum_type is not None:
            members = {one.name: one.number for one in field.enum_type.values}
            return self._class(field.enum_type, field.enum_type.name, lambda _: _members("proto enum", members))
        return f"proto.{SCALAR_NAMES[field.type]}"


def _members(kind: str, members: Mapping[str, Any]) -> dict[str, Any]:
    return {"kind": kind, "members": dict(members)}


def _enum(kind: Any) -> dict[str, Any]:
    """An *open* enum, such as a ``Flag``, also reads values that it does not list."""
    is_open = any("_missing_" in vars(base) for base in kind.__mro__ if base is not Enum)
    members = {name: member.value for name, member in kind.__members__.items()}
    # JSON has no infinity.
    members = {name: repr(one) if isinstance(one, float) and one - one else one for name, one in members.items()}
    return _members("enum", members) | ({"open": True} if is_open else {})


def _proto_enum(kind: Any) -> dict[str, Any]:
    members = {getattr(member, "proto_name", None) or member.name: member.value for member in kind}
    return _members("proto enum", members | getattr(kind, "__proto_json_names__", {}))  # those are what is stored
