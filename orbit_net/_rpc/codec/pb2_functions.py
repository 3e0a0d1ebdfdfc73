"""Compiles the encoders and decoders of pure-Python google.protobuf classes on first use, and runs them.

An exception means that protobuf's own code must convert the message.
"""

from __future__ import annotations

import weakref
from functools import lru_cache, partial
from importlib import import_module
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NoReturn

from orbit_net._rpc.codec.compilation import bind_later, compile_function
from orbit_net._rpc.codec.pb2_source import fields_of, write_decoder, write_encoder
from orbit_net._rpc.codec.runtime import Broken, budget, prefix
from orbit_net._rpc.codec.source import Source

if TYPE_CHECKING:
    from collections.abc import Callable

_implementation, _decoder, _listeners, _messages = (
    import_module(f"google.protobuf.internal.{name}")
    for name in ("api_implementation", "decoder", "message_listener", "python_message")
)
_bypassed_methods: Final = attrgetter(
    "__init__", "ByteSize", "IsInitialized", "ListFields", "MergeFromString", "SerializePartialToString"
)
_CACHED: Final = 1024
"""The size of each cache. The classes cannot keep their functions, since they are not ours to change."""


def parse(cls: Any, data: bytes) -> Any:
    """Return what ``cls.FromString(data)`` returns."""
    decode = _compile(cls, _bypassed_methods(cls), "decode", False)
    message = decode(data, 0, len(data), _max_depth(), [budget()])
    message._listener = _listeners.NullMessageListener()
    return message


def serialize(message: Any) -> Any:
    """Return what ``message.SerializeToString()`` returns."""
    cls: Any = type(message)
    encode = _compile(cls, _bypassed_methods(cls), "encode", False)
    if encode is _unsupported or _implementation.IsPythonDefaultSerializationDeterministic():
        raise Broken
    if _may_require_fields(cls.DESCRIPTOR) and not message.IsInitialized():
        raise Broken
    return encode(message)


@lru_cache(_CACHED)
def _compile(cls: Any, methods: tuple[Any, ...], name: str, nested: bool) -> Callable[..., Any]:
    descriptor = cls.DESCRIPTOR
    patched = any(getattr(method, "__globals__", None) is not vars(_messages) for method in methods)
    if patched or descriptor._is_map_entry or descriptor.GetOptions().message_set_wire_format:
        return _unsupported
    source, fields = Source(), fields_of(cls)
    source.constants.update({f"FIELD_{one.number}": one for one in descriptor.fields}, Message=cls, proxy=weakref.proxy)
    source.constants.update(
        Listener=_messages._Listener,
        OneofListener=_messages._OneofListener,
        delegate=_delegate,
        prefix=_shortest_prefix,
    )
    if name == "decode":
        write_decoder(source, fields, cls)
    else:
        write_encoder(source, fields, cls, nested=nested)
    function = compile_function(cls, source, name)
    for field in fields:
        if field.kind.type == "message":
            inner = partial(_compile, field.kind.cls, _bypassed_methods(field.kind.cls), name, name == "encode")
            bind_later(function, f"{name}_{field.number}", inner)
    return function


def _max_depth() -> int:
    return getattr(_decoder, "_recursion_limit", 100)  # protobuf 6.31.0 has no limit


def _unsupported(*_: object) -> NoReturn:
    raise Broken


def _delegate(message: Any, data: bytes, start: int, end: int, depth: int) -> None:
    """Have protobuf read one field."""
    if message._InternalParse(memoryview(data), start, end, _max_depth() - depth) != end:
        raise Broken


def _shortest_prefix(data: bytes, position: int) -> tuple[int, int]:
    """Read a tag or length that has no padding. protobuf takes a padded tag for that of an unknown field."""
    value, position = prefix(data, position)
    if not data[position - 1]:
        raise Broken
    return value, position


@lru_cache(_CACHED)
def _may_require_fields(descriptor: Any) -> bool:
    """Return whether a message can contain required fields, at any depth or in extensions."""
    pending, seen = [descriptor], {descriptor, None}
    for one in pending:
        if one.is_extendable or any(field.is_required for field in one.fields):
            return True
        found = {field.message_type for field in one.fields} - seen
        seen |= found
        pending += found
    return False
