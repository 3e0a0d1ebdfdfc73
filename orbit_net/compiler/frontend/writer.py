"""Serializes a checked ``.proto`` file as a ``FileDescriptorProto``, with the field numbers of descriptor.proto."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, TypeVar

from orbit_net.compiler.frontend.locations import comments_of
from orbit_net.compiler.frontend.raw import SOURCE_CODE_INFO, without_field
from orbit_net.compiler.frontend.tree import Edition, Node, camel_case
from orbit_net.compiler.frontend.wire import delimited, encode_values, number, varint

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from orbit_net.compiler.frontend.tree import Enum, EnumValue, Field, File, Message, Method, Oneof, Range, Service

__all__ = ["serialize"]

N = TypeVar("N", bound=Node)

_VISIBILITIES: Final = {"local": 1, "export": 2}


def serialize(file: File, *, source_info: bool = True, default_json_names: bool = True) -> bytes:
    """Return the descriptor. Its ``SourceCodeInfo`` has the package, and each declaration and its name."""
    if file.serialized is None:
        return _Writer(file, source_info, default_json_names).file()
    return file.serialized if source_info else without_field(file.serialized, SOURCE_CODE_INFO)


class _Writer:
    """Each method takes a declaration and its path in ``SourceCodeInfo``, already encoded."""

    def __init__(self, file: File, source_info: bool, default_json_names: bool) -> None:
        self._default_json_names = default_json_names
        self._source_info = source_info
        self._file = file
        self._locations: list[bytes] = []

    def file(self) -> bytes:
        file, kinds = self._file, [one.kind for one in self._file.imports]
        self._locate(file, varint(2))
        parts = [
            delimited(1, file.name),
            delimited(2, file.full_name) if file.full_name else b"",
            *(delimited(3, one.name) for one in file.imports if one.kind != "option"),
            self._each(4, file.messages, self._message),
            self._each(5, file.enums, self._enum),
            self._each(6, file.services, self._service),
            self._each(7, file.extensions, self._field),
            _options(8, file),
            delimited(9, b"".join(self._locations)) if self._source_info else b"",
            *(number(10, index) for index, kind in enumerate(kinds) if kind == "public"),
            *(number(11, index) for index, kind in enumerate(kinds) if kind == "weak"),
            delimited(12, "proto3") if file.edition is Edition.PROTO3 else b"",
            delimited(12, "editions") + number(14, file.edition) if file.edition >= Edition.E2023 else b"",
            *(delimited(15, one.name) for one in file.imports if one.kind == "option"),
        ]
        return b"".join(parts)

    def _each(self, tag: int, nodes: Sequence[N], write: Callable[[N, bytes], bytes], path: bytes = b"") -> bytes:
        parts = []
        for index, node in enumerate(nodes):
            own = path + varint(tag) + varint(index)
            if self._locate(node, own):
                self._locations.append(delimited(1, self._location(own + varint(1), node.at, node.at)))
            parts.append(delimited(tag, delimited(1, node.name) + write(node, own)))
        return b"".join(parts)

    def _message(self, message: Message, path: bytes) -> bytes:
        parts = [
            self._each(2, message.fields, self._field, path),
            self._each(3, message.messages, self._message, path),
            self._each(4, message.enums, self._enum, path),
            *(delimited(5, _range(one, 1) + _options(3, one)) for one in message.extension_ranges),
            self._each(6, message.extensions, self._field, path),
            delimited(7, number(7, True)) if message.is_map_entry else _options(7, message),
            self._each(8, message.oneofs, self._oneof, path),
            *(delimited(9, _range(one, 1)) for one in message.reserved),
            *(delimited(10, one.name) for one in message.reserved_names),
            number(11, _VISIBILITIES[message.visibility]) if message.visibility else b"",
        ]
        return b"".join(parts)

    def _field(self, field: Field, _: bytes) -> bytes:
        json_name = camel_case(field.name) if field.json_name is None and self._default_json_names else field.json_name
        parts = [
            delimited(2, f".{field.extended.full_name}") if field.extended else b"",
            number(3, field.number),
            number(4, field.label),
            number(5, field.type or 0),
            delimited(6, f".{field.target.full_name}") if field.target else b"",
            b"" if field.default is None else delimited(7, field.default),
            _options(8, field),
            number(9, field.oneof.index) if field.oneof else b"",
            b"" if json_name is None else delimited(10, json_name),
            number(17, True) if field.proto3_optional else b"",
        ]
        return b"".join(parts)

    def _oneof(self, oneof: Oneof, _: bytes) -> bytes:
        return _options(2, oneof)

    def _enum(self, enum: Enum, path: bytes) -> bytes:
        parts = [
            self._each(2, enum.values, self._value, path),
            _options(3, enum),
            *(delimited(4, _range(one, 0)) for one in enum.reserved),
            *(delimited(5, one.name) for one in enum.reserved_names),
            number(6, _VISIBILITIES[enum.visibility]) if enum.visibility else b"",
        ]
        return b"".join(parts)

    def _value(self, value: EnumValue, _: bytes) -> bytes:
        return number(2, value.number) + _options(3, value)

    def _service(self, service: Service, path: bytes) -> bytes:
        return self._each(2, service.methods, self._method, path) + _options(3, service)

    def _method(self, method: Method, _: bytes) -> bytes:
        parts = [
            *(delimited(tag, f".{target.full_name}") for tag, target in enumerate(method.targets, 2)),
            _options(4, method) if method.options else delimited(4, b"") if method.has_body else b"",
            *(number(tag, True) for tag, streams in enumerate(method.streams, 5) if streams),
        ]
        return b"".join(parts)

    def _locate(self, node: Node, path: bytes) -> bool:
        """Record the position and the comments of a declaration; return whether it is written in the file."""
        if node.span is None or not self._source_info:
            return False
        detached, leading, trailing = comments_of(node)
        first = node.span[0] + bool(getattr(node, "visibility", ""))  # protoc starts after "export" or "local"
        location = self._location(path, first, node.span[2])
        location += b"".join(delimited(tag, text) for tag, text in ((3, leading), (4, trailing)) if text)
        location += b"".join(delimited(6, text) for text in detached)
        self._locations.append(delimited(1, location))
        return True

    def _location(self, path: bytes, first: int, last: int) -> bytes:
        start, end = self._file.tokens.position(first), self._file.tokens.position(last, end=True)
        span = (*start, end[1]) if start[0] == end[0] else (*start, *end)
        return delimited(1, path) + delimited(2, b"".join(map(varint, span)))


def _options(tag: int, node: Node) -> bytes:
    data = node.options and encode_values(node.options)
    return delimited(tag, data) if data else b""


def _range(numbers: Range, beyond: int) -> bytes:
    """Encode a range whose ``end`` is so far beyond its last number."""
    return number(1, numbers.first) + number(2, numbers.last + beyond)
