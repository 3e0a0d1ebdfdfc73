"""Generates a ``_pb2.py`` module: the file descriptor from which google.protobuf builds the message classes."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from orbit_net.compiler.emitters.descriptors import bytes_literals
from orbit_net.compiler.frontend.raw import submessages
from orbit_net.compiler.frontend.tree import Enum, File, Message, Service, Values
from orbit_net.compiler.frontend.writer import serialize
from orbit_net.compiler.grpcio_style.names import alias, header, import_lines, is_importable, module_name

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from orbit_net.compiler.frontend.tree import Node

_RETENTION_SOURCE: Final = 2
_OPTIONS_FIELD: Final = {
    "FileOptions": 8,
    "MessageOptions": 7,
    "FieldOptions": 8,
    "OneofOptions": 2,
    "EnumOptions": 3,
    "EnumValueOptions": 3,
    "ServiceOptions": 3,
    "MethodOptions": 4,
}
"""The number of the field ``options`` in each kind of descriptor."""


def messages_source(file: File) -> str:
    """Return the module. The options with source retention are removed from ``file``."""
    for node in file.walk():
        _strip_source_options(node.options)
    data = serialize(file, source_info=False, default_json_names=False)
    public = [one.name for one in file.imports if one.kind == "public"]
    patches = list(_patches(file, "DESCRIPTOR", data, data))
    lines = [
        header(file),
        '"""Messages, enums and descriptors, for google.protobuf."""',
        "",
        "from google.protobuf import descriptor as _descriptor",
        "from google.protobuf import descriptor_pool as _descriptor_pool",
        "from google.protobuf.internal import builder as _builder",
        *import_lines(one.name for one in file.imports if one.kind != "option"),
        *map(_reexport, public),
        "",
        "DESCRIPTOR = _descriptor_pool.Default().AddSerializedFile(",
        *(f"    {line}" for line in bytes_literals(data)),
        ")",
        "",
        "_globals = globals()",
        "_builder.BuildMessageAndEnumDescriptors(DESCRIPTOR, _globals)",
        f"_builder.BuildTopDescriptorsAndMessages(DESCRIPTOR, {module_name(file.name)!r}, _globals)",
    ]
    if patches:
        lines += [
            "",
            "# The pure-Python runtime needs the offsets for CopyToProto(), and must parse options again now that",
            "# the extensions of this file are known.",
            "if not _descriptor._USE_C_DESCRIPTORS:",
            *(f"    {line}" for line in patches),
        ]
    return "\n".join([*lines, ""])


def _reexport(proto: str) -> str:
    if is_importable(module_name(proto)):
        return f"from {module_name(proto)} import *"
    return f"globals().update((k, v) for k, v in vars({alias(proto)}).items() if not k.startswith('_'))"


def _strip_source_options(options: Values) -> None:
    for field, values in list(options.items()):
        if field.options.last("retention") == _RETENTION_SOURCE:
            del options[field]
        for value in values:
            if isinstance(value, Values):
                _strip_source_options(value)


def _patches(node: Node, expression: str, own: bytes, whole: bytes, start: int = 0) -> Iterator[str]:
    """Yield the statements for a declaration and those inside it. ``own`` is its descriptor, at ``start`` or later."""
    start = whole.index(own, start)
    is_located = isinstance(node, Message | Enum | Service)
    options = b"".join(submessages(own, _OPTIONS_FIELD[node.OPTIONS]))
    if is_located or options:
        yield f"_each = {expression}"
    if is_located:
        yield f"_each._serialized_start, _each._serialized_end = {start}, {start + len(own)}"
    if options:
        yield f"_each._loaded_options, _each._serialized_options = None, {options!r}"
    for number, attribute, children in _children(node):
        for child, data in zip(children, submessages(own, number), strict=True):
            yield from _patches(child, f"{expression}.{attribute}_by_name[{child.name!r}]", data, whole, start)


def _children(node: Node) -> list[tuple[int, str, Sequence[Node]]]:
    """Return each kind of nested declaration: its field in descriptor.proto, its name in google.protobuf, the nodes."""
    if isinstance(node, File):
        return [
            (4, "message_types", node.messages),
            (5, "enum_types", node.enums),
            (6, "services", node.services),
            (7, "extensions", node.extensions),
        ]
    if isinstance(node, Message):
        return [
            (2, "fields", node.fields),
            (3, "nested_types", node.messages),
            (4, "enum_types", node.enums),
            (6, "extensions", node.extensions),
            (8, "oneofs", node.oneofs),
        ]
    if isinstance(node, Enum):
        return [(2, "values", node.values)]
    return [(2, "methods", node.methods)] if isinstance(node, Service) else []
