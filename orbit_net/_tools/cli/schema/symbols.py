"""Lists the symbols (messages, enums, services, fields) that a FileDescriptorProto declares."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Iterator


@dataclass(frozen=True, slots=True)
class Symbol:
    """A declaration and its full name. ``kind`` includes the article: "a message", "an enum value"."""

    name: str
    kind: str
    proto: Any
    """Its DescriptorProto, FieldDescriptorProto, …"""
    path: tuple[int, ...]
    """Its SourceCodeInfo path: alternating field numbers and indexes."""
    file: Any
    """The FileDescriptorProto."""


def symbols_of(file: Any) -> Iterator[Symbol]:
    """Yield all declarations of a FileDescriptorProto, each before its nested ones."""
    prefix = f"{file.package}." if file.package else ""
    for number, message in enumerate(file.message_type):
        yield from _in_message(file, message, prefix, (4, number))
    for number, enum in enumerate(file.enum_type):
        yield from _in_enum(file, enum, prefix, (5, number))
    for number, service in enumerate(file.service):
        yield Symbol(prefix + service.name, "a service", service, (6, number), file)
        for place, method in enumerate(service.method):
            yield Symbol(f"{prefix}{service.name}.{method.name}", "a method", method, (6, number, 2, place), file)
    for number, extension in enumerate(file.extension):
        yield Symbol(prefix + extension.name, "an extension", extension, (7, number), file)


def _in_message(file: Any, message: Any, prefix: str, path: tuple[int, ...]) -> Iterator[Symbol]:
    name = prefix + message.name
    yield Symbol(name, "a message", message, path, file)
    parts = ((message.field, 2, "a field"), (message.oneof_decl, 8, "a one-of"), (message.extension, 6, "an extension"))
    for protos, field, kind in parts:
        for number, proto in enumerate(protos):
            yield Symbol(f"{name}.{proto.name}", kind, proto, (*path, field, number), file)
    for number, inner in enumerate(message.nested_type):
        yield from _in_message(file, inner, f"{name}.", (*path, 3, number))
    for number, enum in enumerate(message.enum_type):
        yield from _in_enum(file, enum, f"{name}.", (*path, 4, number))


def _in_enum(file: Any, enum: Any, prefix: str, path: tuple[int, ...]) -> Iterator[Symbol]:
    yield Symbol(prefix + enum.name, "an enum", enum, path, file)
    for number, value in enumerate(enum.value):
        # Beside the enum and not in it, as in C++.
        yield Symbol(prefix + value.name, "an enum value", value, (*path, 2, number), file)
