"""Describes the fields of a protobuf message class for the codec, read once from betterproto2's metadata."""

from __future__ import annotations

import dataclasses
import re
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Final, cast, get_args, get_type_hints

from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from betterproto2 import FieldMetadata


SCALAR_NAMES: Final = {
    **dict(enumerate(("double", "float", "int64", "uint64", "int32", "fixed64", "fixed32", "bool", "string"), 1)),
    **dict(enumerate(("bytes", "uint32", "enum", "sfixed32", "sfixed64", "sint32", "sint64"), 12)),
}
"""The names of ``FieldDescriptorProto.Type``, by number, without group (10) and message (11)."""

VARINT: Final = frozenset({"int32", "int64", "uint32", "uint64", "sint32", "sint64", "bool", "enum"})
"""Scalars that travel as varints (wire type 0)."""

FIXED: Final = {
    "fixed32": ("I", 4),
    "sfixed32": ("i", 4),
    "float": ("f", 4),
    "fixed64": ("Q", 8),
    "sfixed64": ("q", 8),
    "double": ("d", 8),
}
"""Scalars of a fixed width: their letter in :mod:`struct`, little-endian, and their size in bytes."""

RANGES: Final = {
    "int32": (-(2**31), 2**31 - 1),
    "sint32": (-(2**31), 2**31 - 1),
    "sfixed32": (-(2**31), 2**31 - 1),
    "enum": (-(2**31), 2**31 - 1),
    "int64": (-(2**63), 2**63 - 1),
    "sint64": (-(2**63), 2**63 - 1),
    "sfixed64": (-(2**63), 2**63 - 1),
    "uint32": (0, 2**32 - 1),
    "fixed32": (0, 2**32 - 1),
    "uint64": (0, 2**64 - 1),
    "fixed64": (0, 2**64 - 1),
}
"""The least and the greatest value of each integer type."""

LARGEST_FLOAT: Final = 3.4028235677973366e38
"""Larger magnitudes overflow a 32-bit float."""

OPTIONS: Final = "orbit_net"
"""The key of :class:`FieldOptions` in the metadata of a dataclass field."""

_NATIVE: Final[dict[type, str]] = {datetime: "timestamp", timedelta: "duration"}


@dataclass(frozen=True, slots=True)
class FieldOptions:
    """The properties of a field that betterproto2's metadata lacks; see :func:`orbit_net.message.field`."""

    name: str | None = None
    json_name: str | None = None
    required: bool = False
    delimited: bool = False
    packed: bool = True
    verify_utf8: bool = True
    default: Any = None
    array: bool = False


@dataclass(frozen=True, slots=True)
class Kind:
    """One value: its protobuf type, and the class of an enum or a message.

    ``wrapper`` is the message class whose value travels, where Python sees something plainer (a datetime for a
    Timestamp); ``cls`` is the same class then. ``native`` names the function that writes such a value without it.
    ``closed`` is for enums: a number without a name counts as an unknown field. ``delimited`` is for messages that
    are encoded as groups, ``verify_utf8`` for strings.
    """

    type: str
    cls: Any = None
    wrapper: bool = False
    native: str | None = None
    closed: bool = False
    delimited: bool = False
    verify_utf8: bool = True

    @property
    def wire(self) -> int:
        """The wire type of one value."""
        if self.type in VARINT:
            return 0
        if self.delimited:
            return 3
        # I32 is wire type 5, I64 is 1, LEN is 2 (protobuf, "Message Structure").
        return {4: 5, 8: 1}[FIXED[self.type][1]] if self.type in FIXED else 2

    @property
    def packable(self) -> bool:
        """Whether repeated values may share one length-delimited field."""
        return self.wire not in (2, 3)


@dataclass(frozen=True, slots=True)
class Field:
    """One field. ``presence``: None means absent, and a default is written; ``key`` is there for maps only.

    ``packed``: repeated values are written as one length-delimited field; both forms are read. ``array``: they are read
    into an ``array.array``.
    """

    name: str
    number: int
    kind: Kind
    presence: bool
    repeated: bool
    group: str | None
    key: Kind | None
    packed: bool
    required: bool
    proto_name: str
    json_name: str
    default: Any
    array: bool = False

    @property
    def letter(self) -> str:
        """The letter of a fixed-width type in :mod:`struct` and :mod:`array`."""
        return FIXED[self.kind.type][0]

    def tag(self, wire: int | None = None) -> int:
        """Return number and wire type as the one integer that precedes the value."""
        return self.number << 3 | (self.kind.wire if wire is None else wire)


def is_compilable(cls: Any) -> bool:
    """Whether ``cls`` is a betterproto2 message class of dataclasses; those of pydantic validate by themselves."""
    import betterproto2  # noqa: PLC0415 - slow to import, and not needed for _pb2 classes

    if not (isinstance(cls, type) and issubclass(cls, betterproto2.Message)):
        return False
    if hasattr(cls, "__pydantic_core_schema__") or "__dataclass_fields__" not in vars(cls):
        return False
    # A class with further dataclass fields was extended by hand: only its own methods know what they mean.
    return all("betterproto" in field.metadata for field in cast("Any", cls).__dataclass_fields__.values())


def fields_of(cls: Any) -> list[Field]:
    """Return the fields in the order of their numbers: in that order the specification wants them written."""
    fields: list[Field] | None = vars(cls).get("_orbit_net_fields")
    if fields is None:
        # No local names: a field may have the name of a type.
        hints = get_type_hints(cls, None, {})
        declared = [field for field in dataclasses.fields(cls) if "betterproto" in field.metadata]
        fields = [_field(one, hints[one.name], hasattr(cls, "__proto_extends__")) for one in declared]
        fields.sort(key=lambda field: field.number)
        cls._orbit_net_fields = fields
    return fields


def camel_case(name: str) -> str:
    """Return the JSON name that protoc derives from the name of a field."""
    return re.sub(r"_+(.?)", lambda found: found[1].upper(), name)


def _field(declared: dataclasses.Field[Any], hint: Any, extension: bool) -> Field:
    meta, options = declared.metadata["betterproto"], declared.metadata.get(OPTIONS) or FieldOptions()
    classes = get_args(hint) or (hint,)
    if meta.map_meta is None:
        key, kind = None, _kind(meta, classes[0], options)
    else:
        key, kind = _kind(meta.map_meta[0], classes[0], options), _kind(meta.map_meta[1], classes[1], options)
    repeated = bool(meta.repeated)
    # A list or a map that is empty and one that is not there are the same on the wire.
    single = not repeated and key is None
    name = options.name or declared.name
    # An extension goes by its full name, in brackets.
    json_name = f"[{name}]" if extension else camel_case(name) if options.json_name is None else options.json_name
    return Field(
        name=declared.name,
        number=meta.number,
        kind=kind,
        presence=single and (bool(meta.optional) or meta.group is not None or kind.type == "message"),
        repeated=repeated,
        group=meta.group,
        key=key,
        packed=repeated and kind.packable and options.packed,
        required=options.required,
        proto_name=name,
        json_name=json_name,
        default=options.default,
        array=options.array,
    )


def _kind(meta: FieldMetadata, cls: Any, options: FieldOptions) -> Kind:
    if meta.proto_type == "message":
        if meta.unwrap is None:
            return Kind("message", cls, delimited=options.delimited)
        return Kind("message", meta.unwrap(), True, _NATIVE.get(cls), delimited=options.delimited)
    if meta.proto_type == "enum":
        if "_orbit_net_closed" in vars(cls):  # it would be decoded as an open enum
            raise ConfigurationError(
                f"the enum {cls.__module__}.{cls.__name__} is from orbit_net 0.1: regenerate it with 'orbit-net gen'"
            )
        return Kind("enum", cls, closed=hasattr(cls, "__proto_closed__"))
    return Kind(meta.proto_type, verify_utf8=options.verify_utf8)
