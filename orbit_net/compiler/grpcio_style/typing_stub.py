"""Generates a ``_pb2.pyi`` type stub. Protobuf declarations whose names are Python keywords are left out."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.compiler.emitters.comments import docstring, main_comment
from orbit_net.compiler.emitters.fields import SCALARS
from orbit_net.compiler.frontend.tree import Enum, Label, Message
from orbit_net.compiler.grpcio_style.names import alias, header, import_lines, is_importable, module_name
from orbit_net.compiler.naming.symbols import local_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net.compiler.frontend.tree import Field, File, Node

# All through modules: a field may be called "bytes" or "str".
_IMPORTS: Final = (
    "import builtins as _builtins",
    "import collections.abc as _abc",
    "import datetime as _datetime",
    "import typing as _typing",
    "",
    "from google.protobuf import descriptor as _descriptor",
    "from google.protobuf import message as _message",
    "from google.protobuf.internal import containers as _containers",
    "from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper",
)
_CONVERTED: Final = {"google.protobuf.Timestamp": "datetime", "google.protobuf.Duration": "timedelta"}
_ANY: Final = "_typing.Any"


def typing_source(file: File) -> str:
    """Return the stub file."""
    writer = _Writer(file)
    body = list(writer.scope(file))
    public = [module_name(one.name) for one in file.imports if one.kind == "public"]
    reexports = [f"from {module} import *" for module in public if is_importable(module)]
    descriptor = "DESCRIPTOR: _descriptor.FileDescriptor"
    return "\n".join([header(file), *_IMPORTS, *import_lines(writer.imported), "", descriptor, *reexports, *body, ""])


class _Writer:
    def __init__(self, file: File) -> None:
        self._file = file
        self.imported: list[str] = []

    def scope(self, node: File | Message) -> Iterator[str]:
        """Yield the enums, extensions and messages of a file or a message."""
        number = "_builtins.int" if node is self._file else "_typing.ClassVar[_builtins.int]"
        for enum in node.enums:
            kind, values = self._reference(enum), [value.name for value in enum.values if is_importable(value.name)]
            members = [f"{name}: _typing.ClassVar[{kind}]" for name in values]
            yield from _class(enum, "_builtins.int, metaclass=_enum_type_wrapper.EnumTypeWrapper", members)
            yield from (f"{name}: {kind}" for name in values)
        for extension in node.extensions:
            yield f"{extension.name.upper()}_FIELD_NUMBER: {number}"
            if is_importable(extension.name):
                yield f"{extension.name}: _descriptor.FieldDescriptor"
        for message in node.messages:
            yield from _class(message, "_message.Message", self._members(message))

    def _members(self, message: Message) -> Iterator[str]:
        fields = [field for field in message.fields if is_importable(field.name)]
        names = tuple(field.name for field in fields)
        yield f"__slots__ = {names!r}"
        yield from self.scope(message)
        yield from (f"{field.name.upper()}_FIELD_NUMBER: _typing.ClassVar[_builtins.int]" for field in message.fields)
        yield from (f"{field.name}: {self._attribute(field)}" for field in fields)
        receiver = "self"
        while receiver in names:
            receiver += "_"
        yield "def __init__("
        yield f"    {receiver},"
        if fields:
            yield "    *,"
        yield from (f"    {field.name}: {self._argument(field)} | None = ...," for field in fields)
        if len(fields) < len(message.fields):
            yield f"    **_others: {_ANY},"
        yield ") -> None: ..."

    def _attribute(self, field: Field) -> str:
        if isinstance(field.target, Message) and field.target.is_map_entry:
            key, value = field.target.fields
            container = "MessageMap" if isinstance(value.target, Message) else "ScalarMap"
            return f"_containers.{container}[{self._value(key)}, {self._value(value)}]"
        if field.label is not Label.REPEATED:
            return self._value(field)
        kind = "Composite" if isinstance(field.target, Message) else "Scalar"
        return f"_containers.Repeated{kind}FieldContainer[{self._value(field)}]"

    def _argument(self, field: Field) -> str:
        target, accepted = field.target, self._value(field)
        if isinstance(target, Enum):
            accepted += " | _builtins.str"
        elif target is not None and target.is_map_entry:
            return f"_abc.Mapping[{self._value(target.fields[0])}, {self._argument(target.fields[1])}]"
        elif target is not None:
            accepted += f" | _abc.Mapping[_builtins.str, {_ANY}]"
            if target.full_name in _CONVERTED:
                accepted += f" | _datetime.{_CONVERTED[target.full_name]}"
        return f"_abc.Iterable[{accepted}]" if field.label is Label.REPEATED else accepted

    def _value(self, field: Field) -> str:
        return self._reference(field.target) if field.target else f"_builtins.{SCALARS[field.type]}"

    def _reference(self, node: Node) -> str:
        name, proto = local_name(node), node.file.name
        if node.file is self._file:
            return name if is_importable(name) else _ANY
        if not is_importable(f"{module_name(proto)}.{name}"):
            return _ANY
        self.imported.append(proto)
        return f"{alias(proto)}.{name}"


def _class(node: Node, bases: str, members: Iterable[str]) -> Iterator[str]:
    if is_importable(node.name):
        comment = main_comment(node)
        body = [*(docstring(comment, "").split("\n") if comment else ()), *members]
        yield from ("", f"class {node.name}({bases}):")
        yield from (f"    {line}" if line else "" for line in body or ["..."])
