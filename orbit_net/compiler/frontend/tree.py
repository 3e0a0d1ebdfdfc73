"""The syntax tree of a ``.proto`` file, which the parser builds and later compiler passes complete."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import IntEnum
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.compiler.frontend.tokens import Tokens

__all__ = [
    "INT32_MAX",
    "INTEGER_RANGES",
    "MAX_FIELD_NUMBER",
    "Edition",
    "Enum",
    "EnumValue",
    "Field",
    "File",
    "Import",
    "Label",
    "Location",
    "Message",
    "Method",
    "Node",
    "Oneof",
    "OptionStatement",
    "Range",
    "Reference",
    "Service",
    "Type",
    "Values",
    "camel_case",
]

MAX_FIELD_NUMBER: Final = 2**29 - 1
INT32_MAX: Final = 2**31 - 1


class Edition(IntEnum):
    """The supported values of ``google.protobuf.Edition``."""

    PROTO2 = 998
    PROTO3 = 999
    E2023 = 1000
    E2024 = 1001
    E2026 = 1002


class Label(IntEnum):
    """``FieldDescriptorProto.Label``."""

    OPTIONAL = 1
    REQUIRED = 2
    REPEATED = 3


class Type(IntEnum):
    """``FieldDescriptorProto.Type``."""

    DOUBLE = 1
    FLOAT = 2
    INT64 = 3
    UINT64 = 4
    INT32 = 5
    FIXED64 = 6
    FIXED32 = 7
    BOOL = 8
    STRING = 9
    GROUP = 10
    MESSAGE = 11
    BYTES = 12
    UINT32 = 13
    ENUM = 14
    SFIXED32 = 15
    SFIXED64 = 16
    SINT32 = 17
    SINT64 = 18


INTEGER_RANGES: Final = {
    **dict.fromkeys((Type.INT32, Type.SINT32, Type.SFIXED32), range(-(2**31), 2**31)),
    **dict.fromkeys((Type.INT64, Type.SINT64, Type.SFIXED64), range(-(2**63), 2**63)),
    **dict.fromkeys((Type.UINT32, Type.FIXED32), range(2**32)),
    **dict.fromkeys((Type.UINT64, Type.FIXED64), range(2**64)),
}


class Reference(NamedTuple):
    """A name as it is written, and its first token."""

    name: str
    at: int


class OptionStatement(NamedTuple):
    """An option before interpretation: the parts of its name (extensions in parentheses) and two of its tokens."""

    parts: tuple[str, ...]
    at: int
    value_at: int


class Import(NamedTuple):
    """An import; ``kind`` is empty, ``public``, ``weak`` or ``option``."""

    name: str
    kind: str
    at: int


class Location(NamedTuple):
    """The position of a name, counted from 1 (0 if unknown), and the comments of its declaration."""

    line: int = 0
    column: int = 0
    detached: tuple[str, ...] = ()
    leading: str = ""
    trailing: str = ""


class Values(dict["Field", list[Any]]):
    """The value of a message in an option: the values of each field that is set. Enum values are numbers."""

    def all(self, name: str) -> list[Any]:
        """Return the values of the field with this name."""
        return next((found for one, found in self.items() if one.name == name and one.extendee is None), [])

    def last(self, name: str) -> Any:
        """Return the value of the singular field with this name, or None."""
        found = self.all(name) if self else None
        return found[-1] if found else None


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Node:
    """A declaration. Positions are indexes of tokens."""

    OPTIONS: ClassVar[str] = ""
    """The message of descriptor.proto that has its options."""
    KIND: ClassVar[str] = ""
    TARGET: ClassVar[int] = 0
    """Its value of ``FieldOptions.OptionTargetType``."""

    name: str = ""
    full_name: str = ""
    parent: Node | None = None
    at: int = 0
    """The name."""
    span: tuple[int, int, int] | None = None
    """The first token, the ``;`` or ``{`` before a trailing comment, and the last token. None if it is not written."""
    statements: tuple[OptionStatement, ...] = ()
    options: Values = field(default_factory=Values)

    @property
    def file(self) -> File:
        """The file that declares it."""
        node = self
        while node.parent is not None:
            node = node.parent
        assert isinstance(node, File)
        return node

    def children(self) -> Iterator[Node]:
        """Yield the declarations directly inside it."""
        return iter(())

    def walk(self) -> Iterator[Node]:
        """Yield it and all declarations inside it."""
        yield self
        for child in self.children():
            yield from child.walk()

    def error(self, text: str, at: int | None = None) -> None:
        """Record an error at a token, by default the name."""
        self.file.errors.append((self.at if at is None else at, text))


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Range(Node):
    """Reserved numbers or extension numbers; ``last`` is included."""

    OPTIONS, KIND, TARGET = "ExtensionRangeOptions", "extension range", 2

    first: int = 0
    last: int = 0
    to_max: bool = False


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Oneof(Node):
    """A oneof, perhaps the synthetic one of a proto3 ``optional`` field."""

    OPTIONS, KIND, TARGET = "OneofOptions", "oneof", 5

    index: int = 0


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Field(Node):
    """A field or an extension. Until it is linked, ``type`` is None if it has a ``reference`` and is no group."""

    OPTIONS, KIND, TARGET = "FieldOptions", "field", 4

    label: Label = Label.OPTIONAL
    number: int = 0
    number_at: int = 0
    type: Type | None = None
    reference: Reference | None = None
    target: Message | Enum | None = None
    extendee: Reference | None = None
    extended: Message | None = None
    oneof: Oneof | None = None
    default: bytes | None = None
    default_at: int = 0
    json_name: str | None = None
    proto3_optional: bool = False
    is_map: bool = False


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class EnumValue(Node):
    """A value of an enum."""

    OPTIONS, KIND, TARGET = "EnumValueOptions", "enum value", 7

    number: int = 0
    number_at: int = 0
    json_name: str | None = None


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Enum(Node):
    """An enum declaration in a ``.proto`` file; ``visibility`` is empty, ``local`` or ``export``."""

    OPTIONS, KIND, TARGET = "EnumOptions", "enum", 6

    values: list[EnumValue] = field(default_factory=list)
    reserved: list[Range] = field(default_factory=list)
    reserved_names: list[Reference] = field(default_factory=list)
    visibility: str = ""

    def children(self) -> Iterator[Node]:
        """Yield the values."""
        return iter(self.values)


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Message(Node):
    """A protobuf message, group or map entry declaration; ``visibility`` is empty, ``local`` or ``export``."""

    OPTIONS, KIND, TARGET = "MessageOptions", "message", 3

    fields: list[Field] = field(default_factory=list)
    oneofs: list[Oneof] = field(default_factory=list)
    messages: list[Message] = field(default_factory=list)
    enums: list[Enum] = field(default_factory=list)
    extensions: list[Field] = field(default_factory=list)
    extension_ranges: list[Range] = field(default_factory=list)
    reserved: list[Range] = field(default_factory=list)
    reserved_names: list[Reference] = field(default_factory=list)
    visibility: str = ""
    is_map_entry: bool = False

    def children(self) -> Iterator[Node]:
        """Yield its oneofs, fields, nested types, extensions and extension ranges."""
        return iter((*self.oneofs, *self.fields, *self.messages, *self.enums, *self.extensions, *self.extension_ranges))


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Method(Node):
    """An rpc. Each list has the request first and the response second."""

    OPTIONS, KIND, TARGET = "MethodOptions", "method", 9

    references: list[Reference] = field(default_factory=list)
    targets: list[Message] = field(default_factory=list)
    streams: list[bool] = field(default_factory=list)
    has_body: bool = False


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class Service(Node):
    """A service declaration in a ``.proto`` file."""

    OPTIONS, KIND, TARGET = "ServiceOptions", "service", 8

    methods: list[Method] = field(default_factory=list)

    def children(self) -> Iterator[Node]:
        """Yield the methods."""
        return iter(self.methods)


@dataclass(eq=False, slots=True, kw_only=True, repr=False)
class File(Node):
    """A file. ``name`` is what it is imported by; ``full_name``, ``at`` and ``span`` are those of its package."""

    OPTIONS, KIND, TARGET = "FileOptions", "package", 1

    tokens: Tokens
    edition: Edition = Edition.PROTO2
    imports: list[Import] = field(default_factory=list)
    imported: dict[str, File] = field(default_factory=dict)
    """The imports that were found."""
    messages: list[Message] = field(default_factory=list)
    enums: list[Enum] = field(default_factory=list)
    services: list[Service] = field(default_factory=list)
    extensions: list[Field] = field(default_factory=list)
    errors: list[tuple[int, str]] = field(default_factory=list)
    incomplete: bool = False
    """It or one of its imports could not be read, so unknown names are not errors of their own."""
    serialized: bytes | None = None
    """Its descriptor, if it was read from one."""
    installed: bool = False
    """It is one of Orbit's own files, whose classes are imported from ``orbit_net.proto`` instead of generated."""
    locations: dict[Node, Location] = field(default_factory=dict)
    """The source information of that descriptor."""

    def children(self) -> Iterator[Node]:
        """Yield the top-level declarations."""
        return iter((*self.messages, *self.enums, *self.services, *self.extensions))


def camel_case(name: str) -> str:
    """Return the default JSON name of a field."""
    first, *others = name.split("_")
    return first + "".join(part[:1].upper() + part[1:] for part in others)
