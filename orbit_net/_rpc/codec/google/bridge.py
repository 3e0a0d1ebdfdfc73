"""The bridge between generated messages and google.protobuf. Public as :mod:`orbit_net.protobuf`."""

from __future__ import annotations

from typing import Any, Final, TypeVar, cast

from orbit_net._rpc.codec.codec import MessageCodec
from orbit_net._rpc.codec.google.pools import find_descriptor, google

_Message = TypeVar("_Message")

_CODEC: Final = MessageCodec()
_FIRST_CUSTOM_OPTION: Final = 1000


def descriptor_of(subject: object, /) -> Any:
    """Return google.protobuf's ``Descriptor`` of a message or its class, or the ``MethodDescriptor`` of a call.

    A call is the argument of an interceptor, or the result of :func:`~orbit_net.server.current_call`. Raises
    :class:`LookupError` if there is no descriptor, as for a class from betterproto2's plugin.
    """
    given: Any = subject
    if hasattr(given, "_request_type"):  # a client's call
        return _method_descriptor(given._request_type, given.method)  # noqa: SLF001
    if hasattr(given, "_call_state"):
        return _method_descriptor(given._call_state.request_type, given.method)
    cls: Any = given if isinstance(given, type) else type(given)
    name = _name(cls)
    return find_descriptor(cls, name) if hasattr(cls, "__proto_name__") else cls.DESCRIPTOR


def _method_descriptor(request_type: Any, path: str) -> Any:
    return find_descriptor(request_type, path[1:].replace("/", "."), method=True)


def options_of(subject: object, /) -> dict[str, Any]:
    """Return the custom options that are set on a message, on the method of a call, or on any descriptor.

    Keys are full names, such as ``"shop.role"``. Values are google.protobuf's, so an enum is a number. Raises
    :class:`LookupError` if the descriptor, or the file that declares one of the options, is unavailable.
    """
    described: Any = subject if hasattr(subject, "GetOptions") else descriptor_of(subject)
    owner = described
    # Not every kind of descriptor has its file.
    for link in ("containing_service", "containing_type", "type", "file"):
        if hasattr(outer := getattr(owner, link, None), "GetOptions"):
            owner = outer
    options = described.GetOptions()
    if not (data := options.SerializeToString()):
        return {}
    try:
        kind = owner.pool.FindMessageTypeByName(options.DESCRIPTOR.full_name)
    except KeyError:  # a pool without descriptor.proto declares no options
        kind = options.DESCRIPTOR
    # GetOptions() knows only the extensions in the default pool.
    for extension in kind.file.pool.FindAllExtensions(kind):
        if extension.message_type is not None:
            class_of(extension.message_type)  # pure-Python protobuf needs the class before it parses
    options = class_of(kind).FromString(data)
    for field in google("unknown_fields").UnknownFieldSet(options):
        if field.field_number >= _FIRST_CUSTOM_OPTION:
            raise LookupError(f"cannot read option {field.field_number} of {described.name}: its file is not loaded")
    return {field.full_name: value for field, value in options.ListFields() if field.is_extension}


def to_google(message: object, cls: type[Any] | None = None, /) -> Any:
    """Return a copy of ``message`` as a message of google.protobuf, with its unknown fields.

    ``cls`` is the class from a ``_pb2`` module; by default one is built from :func:`descriptor_of`. Raises
    :class:`TypeError` if it is another protobuf type, and :class:`~orbit_net.errors.CodecError` for an invalid value.
    """
    return convert(message, cls or class_of(descriptor_of(message)))


def from_google(message: object, cls: type[_Message], /) -> _Message:
    """Return a copy of a google.protobuf message as the generated class ``cls``, with its unknown fields.

    Raises :class:`TypeError` if that is another protobuf type, and :class:`~orbit_net.errors.CodecError` if a required
    field is missing.
    """
    return convert(message, cls)


def class_of(descriptor: Any) -> Any:
    """Return google.protobuf's class for the descriptor of a message."""
    return google("message_factory").GetMessageClass(descriptor)


def _name(cls: Any) -> str:
    name = getattr(cls, "__proto_name__", None) or getattr(getattr(cls, "DESCRIPTOR", None), "full_name", None)
    if not (name and isinstance(cls, type) and hasattr(cls, "FromString")):
        what = cls.__name__ if isinstance(cls, type) else f"an instance of {type(cls).__name__}"
        raise TypeError(f"{what} is not a message class of orbit-net gen or of google.protobuf")
    return str(name)


def convert(message: object, cls: type[_Message]) -> _Message:
    """Return a copy of a message as another class of the same protobuf type. Raises :class:`TypeError`."""
    if isinstance(message, type):
        raise TypeError(f"expected a message, not the class {message.__name__}")
    if (given := _name(type(message))) != _name(cls):
        raise TypeError(f"expected a {_name(cls)}, not a {given}")
    return cast("_Message", _CODEC.decode(_CODEC.encode(message, type(message)), cls))
