"""Prints protobuf descriptors in ``.proto`` syntax, with their comments if the descriptors have them.

The order is grpcurl's: methods by name, fields and values by number, then nested declarations.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from google.protobuf import text_format  # type: ignore[import-untyped]
from google.protobuf.descriptor import FieldDescriptor  # type: ignore[import-untyped]
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field  # type: ignore[import-untyped]
from google.protobuf.text_encoding import CEscape  # type: ignore[import-untyped]

from orbit_net._base.log.escape import printable
from orbit_net._rpc.codec.fields import camel_case

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from orbit_net._tools.cli.schema.symbols import Symbol


_END_OF_RANGE: Final = 536_870_912
"""One more than the greatest number of a field, which is written ``max``."""

Path = tuple[int, ...]


def proto_text(symbol: Symbol) -> str:
    """Return a declaration, without an end of line."""
    return printable("\n".join(_Writer(symbol.file).lines(symbol)), "\n\t")


class _Writer:
    """Writes what one file declares; each method yields lines."""

    def __init__(self, file: Any) -> None:
        self._is_proto2 = file.syntax in ("", "proto2")
        self._quotes_names = file.syntax != "editions"
        self._comments = {tuple(place.path): place.leading_comments for place in file.source_code_info.location}

    def lines(self, symbol: Symbol) -> Iterator[str]:
        write = {
            "a service": self._service,
            "a method": self._method,
            "a message": self._message,
            "an enum": self._enum,
            "an enum value": self._value,
            "an extension": self._extension,
        }
        if symbol.kind in write:
            yield from write[symbol.kind](symbol.proto, symbol.path)
        elif symbol.kind == "a one-of":
            yield from self._oneof(self._owner(symbol), symbol.path[:-2], symbol.path[-1])
        else:
            yield from self._field(symbol.proto, symbol.path, self._owner(symbol))

    def _owner(self, symbol: Symbol) -> Any:
        """Return the message that a field or a oneof is in, None for an extension of the file."""
        owner = None
        for place in symbol.path[1:-2:2]:
            owner = symbol.file.message_type[place] if owner is None else owner.nested_type[place]
        return owner

    def _commented(self, lines: Iterable[str], path: Path) -> Iterator[str]:
        comment = self._comments.get(path, "")
        if comment:
            for line in comment.removesuffix("\n").split("\n"):
                yield f"//{'' if line[:1] in ('', ' ') else ' '}{line.rstrip()}"
        yield from lines

    def _block(self, head: str, lines: Iterable[str], path: Path) -> Iterator[str]:
        return self._commented([f"{head} {{", *(f"  {line}" if line else "" for line in lines), "}"], path)

    def _service(self, service: Any, path: Path) -> Iterator[str]:
        lines = list(option_lines(service.options))
        for method, place in _ordered(service.method, lambda method: method.name):
            lines += self._method(method, (*path, 2, place))
        return self._block(f"service {service.name}", lines, path)

    def _method(self, method: Any, path: Path) -> Iterator[str]:
        request = f"{'stream ' if method.client_streaming else ''}{method.input_type}"
        reply = f"{'stream ' if method.server_streaming else ''}{method.output_type}"
        head = f"rpc {method.name} ( {request} ) returns ( {reply} )"
        options = list(option_lines(method.options))
        return self._block(head, options, path) if options else self._commented([f"{head};"], path)

    def _message(self, message: Any, path: Path) -> Iterator[str]:
        return self._block(f"message {message.name}", self._members(message, path), path)

    def _members(self, message: Any, path: Path) -> Iterator[str]:
        yield from option_lines(message.options)
        written: set[int] = set()
        for field, place in _ordered(message.field, lambda field: field.number):
            if not field.HasField("oneof_index") or field.proto3_optional:
                yield from self._field(field, (*path, 2, place), message)
            elif field.oneof_index not in written:
                written.add(field.oneof_index)
                yield from self._oneof(message, path, field.oneof_index)
        groups = {field.type_name.rpartition(".")[2] for field in message.field if field.type == Field.TYPE_GROUP}
        for inner, place in _ordered(message.nested_type, lambda inner: inner.name):
            if not inner.options.map_entry and inner.name not in groups:
                yield from self._message(inner, (*path, 3, place))
        for enum, place in _ordered(message.enum_type, lambda enum: enum.name):
            yield from self._enum(enum, (*path, 4, place))
        if message.extension_range:
            yield f"extensions {', '.join(map(_range, message.extension_range))};"
        for place, extension in enumerate(message.extension):
            yield from self._extension(extension, (*path, 6, place))
        yield from self._reserved(message, [_range(one) for one in message.reserved_range])

    def _oneof(self, message: Any, path: Path, index: int) -> Iterator[str]:
        oneof = message.oneof_decl[index]
        lines = list(option_lines(oneof.options))
        for field, place in _ordered(message.field, lambda field: field.number):
            if field.HasField("oneof_index") and field.oneof_index == index:
                lines += self._field(field, (*path, 2, place), message)
        return self._block(f"oneof {oneof.name}", lines, (*path, 8, index))

    def _field(self, field: Any, path: Path, message: Any) -> Iterator[str]:
        kind = field.type_name or Field.Type.Name(field.type).removeprefix("TYPE_").lower()
        name, label = field.name, self._label(field)
        inner = _inner(message, field)
        if inner is not None and inner.options.map_entry:
            key, value = (self._type(one) for one in inner.field)
            kind, label = f"map<{key}, {value}>", ""
        text = f"{label}{kind} {name} = {field.number}{field_options(field)}"
        if inner is not None and field.type == Field.TYPE_GROUP:
            head = f"{label}group {inner.name} = {field.number}{field_options(field)}"
            return self._block(head, self._members(inner, path), path)
        return self._commented([f"{text};"], path)

    @staticmethod
    def _type(field: Any) -> str:
        name: str = field.type_name or Field.Type.Name(field.type).removeprefix("TYPE_").lower()
        return name

    def _label(self, field: Any) -> str:
        if field.label == Field.LABEL_REPEATED:
            return "repeated "
        if field.label == Field.LABEL_REQUIRED:
            return "required "
        has_label = field.proto3_optional or (self._is_proto2 and not field.HasField("oneof_index"))
        return "optional " if has_label else ""

    def _extension(self, field: Any, path: Path) -> Iterator[str]:
        return self._block(f"extend {field.extendee}", self._field(field, path, None), ())

    def _enum(self, enum: Any, path: Path) -> Iterator[str]:
        lines = list(option_lines(enum.options))
        for value, place in _ordered(enum.value, lambda value: (value.number, value.name)):
            lines += self._value(value, (*path, 2, place))
        # The last number of an enum's range belongs to it, unlike that of a message's.
        ranges = [_numbers(one.start, one.end) for one in enum.reserved_range]
        return self._block(f"enum {enum.name}", [*lines, *self._reserved(enum, ranges)], path)

    def _value(self, value: Any, path: Path) -> Iterator[str]:
        return self._commented([f"{value.name} = {value.number}{field_options(value)};"], path)

    def _reserved(self, declaration: Any, ranges: list[str]) -> Iterator[str]:
        if ranges:
            yield f"reserved {', '.join(ranges)};"
        if declaration.reserved_name:
            quote = '"' if self._quotes_names else ""
            yield f"reserved {', '.join(f'{quote}{name}{quote}' for name in sorted(declaration.reserved_name))};"


def _ordered(protos: Any, key: Any) -> list[tuple[Any, int]]:
    return sorted(((proto, place) for place, proto in enumerate(protos)), key=lambda pair: key(pair[0]))


def _inner(message: Any, field: Any) -> Any:
    """Return the declaration of a field's type if it is in the same message: an entry of a map, or a group."""
    name = field.type_name.rpartition(".")[2]
    return next((inner for inner in message.nested_type if inner.name == name), None) if message else None


def _numbers(start: int, last: int) -> str:
    if last == start:
        return str(start)
    return f"{start} to {'max' if last >= _END_OF_RANGE - 1 else last}"


def _range(one: Any) -> str:
    return _numbers(one.start, one.end - 1)


def option_lines(options: Any) -> Iterator[str]:
    """Yield a line for each option of a declaration that has a block."""
    yield from (f"option {name} = {value};" for name, value in _options(options))


def field_options(proto: Any) -> str:
    """Return the bracketed options of a field or enum value, or an empty string."""
    options = list(_options(proto.options))
    if getattr(proto, "default_value", ""):
        options.insert(0, ("default", _default(proto)))
    if getattr(proto, "json_name", "") and proto.json_name != camel_case(proto.name):
        options.append(("json_name", f'"{proto.json_name}"'))
    return f" [{', '.join(f'{name} = {value}' for name, value in options)}]" if options else ""


def _options(options: Any) -> Iterator[tuple[str, str]]:
    for field, value in sorted(options.ListFields(), key=lambda one: (one[0].is_extension, one[0].full_name)):
        if field.name == "map_entry":
            continue
        name = f"(.{field.full_name})" if field.is_extension else field.name
        for one in value if field.is_repeated else [value]:
            yield name, _value(field, one)


def _value(field: Any, value: Any) -> str:
    if field.type == FieldDescriptor.TYPE_MESSAGE:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if field.type == FieldDescriptor.TYPE_ENUM:
        found = field.enum_type.values_by_number.get(value)
        return str(value) if found is None else str(found.name)
    if field.type in (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES):
        return _quoted(value)
    return str(value).lower() if isinstance(value, bool) else str(value)


def _default(field: Any) -> str:
    if field.type == field.TYPE_STRING:
        return _quoted(field.default_value)
    text: str = field.default_value
    return f'"{text}"' if field.type == field.TYPE_BYTES else text


def _quoted(value: str | bytes) -> str:
    return f'"{CEscape(value, as_utf8=isinstance(value, str))}"'
