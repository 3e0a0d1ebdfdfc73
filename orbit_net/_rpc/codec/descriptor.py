"""A minimal subset of ``google/protobuf/descriptor.proto``, for symbol names, REST routes and OpenAPI.

The messages are written by hand: google.protobuf is not a dependency, and the whole of descriptor.proto is 30 messages.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import betterproto2

NO_SIDE_EFFECTS: Final = 1
"""The ``idempotency_level`` of a method that is safe to call with GET."""
IDEMPOTENT: Final = 2
"""The ``idempotency_level`` of a method that may be repeated, but may have side effects."""


@dataclass(eq=False, repr=False)
class Named(betterproto2.Message):
    """A oneof, of which the name is enough. Also ``pb.enumvalue.JsonEnumValueOptions``, which has the same field."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)


@dataclass(eq=False, repr=False)
class EnumValueOptions(betterproto2.Message):
    """``google.protobuf.EnumValueOptions``, with the extension ``pb.enumvalue.json`` of edition 2026."""

    json: Named | None = betterproto2.field(998, betterproto2.TYPE_MESSAGE, optional=True)


@dataclass(eq=False, repr=False)
class EnumValueDescriptor(betterproto2.Message):
    """``google.protobuf.EnumValueDescriptorProto``."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    options: EnumValueOptions | None = betterproto2.field(3, betterproto2.TYPE_MESSAGE, optional=True)

    @property
    def json_name(self) -> str:
        """The name that JSON is written with."""
        if self.options is None or self.options.json is None:
            return self.name
        return self.options.json.name


@dataclass(eq=False, repr=False)
class EnumDescriptor(betterproto2.Message):
    """``google.protobuf.EnumDescriptorProto``."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    value: list[EnumValueDescriptor] = betterproto2.field(2, betterproto2.TYPE_MESSAGE, repeated=True)


@dataclass(eq=False, repr=False)
class FieldOptions(betterproto2.Message):
    """``google.protobuf.FieldOptions``, with the extension ``google.api.field_behavior``."""

    deprecated: bool = betterproto2.field(3, betterproto2.TYPE_BOOL)
    field_behavior: list[int] = betterproto2.field(1_052, betterproto2.TYPE_INT32, repeated=True)


@dataclass(eq=False, repr=False)
class FieldDescriptor(betterproto2.Message):
    """``google.protobuf.FieldDescriptorProto``; an ``extendee`` makes it an extension."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    extendee: str = betterproto2.field(2, betterproto2.TYPE_STRING)
    number: int = betterproto2.field(3, betterproto2.TYPE_INT32)
    label: int = betterproto2.field(4, betterproto2.TYPE_INT32)
    type: int = betterproto2.field(5, betterproto2.TYPE_INT32)
    type_name: str = betterproto2.field(6, betterproto2.TYPE_STRING)
    options: FieldOptions | None = betterproto2.field(8, betterproto2.TYPE_MESSAGE, optional=True)
    oneof_index: int | None = betterproto2.field(9, betterproto2.TYPE_INT32, optional=True)
    json_name: str = betterproto2.field(10, betterproto2.TYPE_STRING)
    proto3_optional: bool = betterproto2.field(17, betterproto2.TYPE_BOOL)


@dataclass(eq=False, repr=False)
class MessageOptions(betterproto2.Message):
    """``google.protobuf.MessageOptions``."""

    map_entry: bool = betterproto2.field(7, betterproto2.TYPE_BOOL)


@dataclass(eq=False, repr=False)
class MessageDescriptor(betterproto2.Message):
    """``google.protobuf.DescriptorProto``."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    field: list[FieldDescriptor] = betterproto2.field(2, betterproto2.TYPE_MESSAGE, repeated=True)
    nested_type: list[MessageDescriptor] = betterproto2.field(3, betterproto2.TYPE_MESSAGE, repeated=True)
    enum_type: list[EnumDescriptor] = betterproto2.field(4, betterproto2.TYPE_MESSAGE, repeated=True)
    extension: list[FieldDescriptor] = betterproto2.field(6, betterproto2.TYPE_MESSAGE, repeated=True)
    options: MessageOptions | None = betterproto2.field(7, betterproto2.TYPE_MESSAGE, optional=True)
    oneof_decl: list[Named] = betterproto2.field(8, betterproto2.TYPE_MESSAGE, repeated=True)


@dataclass(eq=False, repr=False)
class CustomHttpPattern(betterproto2.Message):
    """``google.api.CustomHttpPattern``."""

    kind: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    path: str = betterproto2.field(2, betterproto2.TYPE_STRING)


@dataclass(eq=False, repr=False)
class HttpRule(betterproto2.Message):
    """``google.api.HttpRule``."""

    get: str = betterproto2.field(2, betterproto2.TYPE_STRING)
    put: str = betterproto2.field(3, betterproto2.TYPE_STRING)
    post: str = betterproto2.field(4, betterproto2.TYPE_STRING)
    delete: str = betterproto2.field(5, betterproto2.TYPE_STRING)
    patch: str = betterproto2.field(6, betterproto2.TYPE_STRING)
    body: str = betterproto2.field(7, betterproto2.TYPE_STRING)
    custom: CustomHttpPattern | None = betterproto2.field(8, betterproto2.TYPE_MESSAGE, optional=True)
    additional_bindings: list[HttpRule] = betterproto2.field(11, betterproto2.TYPE_MESSAGE, repeated=True)
    response_body: str = betterproto2.field(12, betterproto2.TYPE_STRING)


@dataclass(eq=False, repr=False)
class MethodOptions(betterproto2.Message):
    """``google.protobuf.MethodOptions``, with the extension ``google.api.http``."""

    deprecated: bool = betterproto2.field(33, betterproto2.TYPE_BOOL)
    idempotency_level: int = betterproto2.field(34, betterproto2.TYPE_INT32)
    http: HttpRule | None = betterproto2.field(72_295_728, betterproto2.TYPE_MESSAGE, optional=True)


@dataclass(eq=False, repr=False)
class MethodDescriptor(betterproto2.Message):
    """``google.protobuf.MethodDescriptorProto``."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    input_type: str = betterproto2.field(2, betterproto2.TYPE_STRING)
    output_type: str = betterproto2.field(3, betterproto2.TYPE_STRING)
    options: MethodOptions | None = betterproto2.field(4, betterproto2.TYPE_MESSAGE, optional=True)
    client_streaming: bool = betterproto2.field(5, betterproto2.TYPE_BOOL)
    server_streaming: bool = betterproto2.field(6, betterproto2.TYPE_BOOL)


@dataclass(eq=False, repr=False)
class ServiceDescriptor(betterproto2.Message):
    """``google.protobuf.ServiceDescriptorProto``."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    method: list[MethodDescriptor] = betterproto2.field(2, betterproto2.TYPE_MESSAGE, repeated=True)


@dataclass(eq=False, repr=False)
class FileDescriptor(betterproto2.Message):
    """``google.protobuf.FileDescriptorProto``."""

    name: str = betterproto2.field(1, betterproto2.TYPE_STRING)
    package: str = betterproto2.field(2, betterproto2.TYPE_STRING)
    dependency: list[str] = betterproto2.field(3, betterproto2.TYPE_STRING, repeated=True)
    message_type: list[MessageDescriptor] = betterproto2.field(4, betterproto2.TYPE_MESSAGE, repeated=True)
    enum_type: list[EnumDescriptor] = betterproto2.field(5, betterproto2.TYPE_MESSAGE, repeated=True)
    service: list[ServiceDescriptor] = betterproto2.field(6, betterproto2.TYPE_MESSAGE, repeated=True)
    extension: list[FieldDescriptor] = betterproto2.field(7, betterproto2.TYPE_MESSAGE, repeated=True)
