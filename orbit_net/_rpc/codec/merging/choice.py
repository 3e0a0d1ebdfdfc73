"""Chooses between merging in pieces and parsing in one step.

Merging relies on private names of the libraries. So before its first use for a library, samples with each kind of long
field are parsed both ways. If the results differ, or anything raises, that library's messages are parsed in one step.
"""

from __future__ import annotations

from dataclasses import make_dataclass
from functools import cache
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from orbit_net._base.aio.user_errors import is_from_signal_handler
from orbit_net._rpc.codec.merging.betterproto import BetterprotoMerging
from orbit_net._rpc.codec.merging.buf import BufMerging
from orbit_net._rpc.codec.merging.cutting import Merging, framed
from orbit_net._rpc.codec.merging.google import GoogleMerging
from orbit_net._rpc.codec.steps import Steps, drain

if TYPE_CHECKING:
    from collections.abc import Callable

_MERGINGS: Final[dict[str, type[Merging]]] = {
    "betterproto": BetterprotoMerging,
    "betterproto2": BetterprotoMerging,
    "google": GoogleMerging,
    "protobuf": BufMerging,
}

_LOCATION: Final = framed(10, b"\x01\x81\x01" * 12)
_UNKNOWN_GROUP: Final = b"\xf3\x01" + b"\xf8\x01\x01" * 12 + b"\xf4\x01"
_FILE: Final = framed(74, framed(10, _LOCATION) * 2) + _UNKNOWN_GROUP
"""A FileDescriptorProto with a message, in it a list of messages, and in those packed numbers."""
_STRUCT: Final = framed(10, framed(10, b"key") + framed(18, framed(26, b"text" * 9)))
"""A Struct, which is a map of messages."""


def merging_steps(library: str, cls: Any, parser: Callable[[bytes], Any], data: bytes) -> Steps:
    """Return ``parser(data)``, a message of the class ``cls`` of ``library``."""
    merging = _MERGINGS[library]
    if merging.supports(cls) and passes_self_check(library):
        return (yield from merging(data).steps(cls))
    return parser(data)


@cache
def passes_self_check(library: str) -> bool:
    """Return whether merging agrees with the installed version of ``library``."""
    try:
        file, struct = _sample_classes(library)
        return _agrees(library, file, _FILE) and _agrees(library, struct, _STRUCT)
    except Exception as error:
        if is_from_signal_handler(error):
            raise
        return False


def _agrees(library: str, cls: Any, data: bytes) -> bool:
    merged = drain(_MERGINGS[library](data, piece=16).steps(cls))
    if library == "protobuf":
        return bool(merged == cls.from_binary(data) and merged.to_binary() == data)
    return bool(merged == cls.FromString(data) and merged.SerializeToString() == data)


def _sample_classes(library: str) -> tuple[Any, Any]:
    """Return the library's classes for :data:`_FILE` and :data:`_STRUCT`."""
    if library == "google":
        descriptors = import_module("google.protobuf.descriptor_pb2")
        return descriptors.FileDescriptorProto, import_module("google.protobuf.struct_pb2").Struct
    if library == "betterproto2":
        return _betterproto2_classes()
    if library == "betterproto":
        return _betterproto_classes(import_module(library))
    known = import_module("protobuf.wkt")
    return known.FileDescriptorProto, known.Struct


def _betterproto_classes(library: Any) -> tuple[Any, Any]:
    """Declare the fields that the samples use: betterproto 1 comes without these classes."""
    list_of: Any = list
    dict_of: Any = dict

    def holding(hint: Any, field: Any) -> Any:
        return make_dataclass("Sample", [("content", hint, field)], bases=(library.Message,))

    location = holding(list[int], library.int32_field(1))
    locations = holding(list_of[location], library.message_field(1))
    file = holding(locations, library.message_field(9))
    value = holding(str, library.string_field(3))
    return file, holding(dict_of[str, value], library.map_field(1, "string", "message"))


def _betterproto2_classes() -> tuple[Any, Any]:
    """Declare the fields that the samples use: betterproto2 comes without message classes."""
    library: Any = import_module("betterproto2")
    list_of: Any = list
    dict_of: Any = dict

    def holding(hint: Any, number: int, kind: str, **options: Any) -> Any:
        field = library.field(number, kind, **options)
        return make_dataclass("Sample", [("content", hint, field)], bases=(library.Message,), eq=False)

    location = holding(list[int], 1, "int32", repeated=True)
    locations = holding(list_of[location], 1, "message", repeated=True)
    file = holding(locations | None, 9, "message", optional=True)
    value = holding(str, 3, "string")
    return file, holding(dict_of[str, value], 1, "map", map_meta=library.map_meta("string", "message"))
