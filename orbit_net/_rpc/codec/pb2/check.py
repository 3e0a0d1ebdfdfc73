"""Checks that our compiled encoders and decoders are safe to use with the installed pure-Python protobuf.

The compiled code uses the private attributes of protobuf's messages. To check that it uses them correctly, this module
decodes and encodes a sample message twice: with our compiled code, and with protobuf's own. Both runs must produce the
same bytes, and the same values in those private attributes.
"""

from __future__ import annotations

import struct
import weakref
from importlib import import_module
from typing import Any, Final

from orbit_net._rpc.codec.pb2.functions import parse, serialize

_OLDEST: Final = (6, 31)
_SAMPLE: Final = """
name: "sample.proto" syntax: "proto3"
message_type {
  name: "Sample"
  field { number: 1 name: "number" type: TYPE_INT32 }
  field { number: 2 name: "floats" type: TYPE_FLOAT label: LABEL_REPEATED }
  field { number: 3 name: "child" type: TYPE_MESSAGE type_name: ".Sample" }
  field { number: 4 name: "rows" type: TYPE_MESSAGE type_name: ".Sample" label: LABEL_REPEATED }
  field { number: 5 name: "labels" type: TYPE_MESSAGE type_name: ".Sample.LabelsEntry" label: LABEL_REPEATED }
  field { number: 6 name: "index" type: TYPE_MESSAGE type_name: ".Sample.IndexEntry" label: LABEL_REPEATED }
  field { number: 7 name: "text" type: TYPE_STRING oneof_index: 0 }
  field { number: 8 name: "other" type: TYPE_MESSAGE type_name: ".Sample" oneof_index: 0 }
  oneof_decl { name: "choice" }
  nested_type {
    name: "LabelsEntry" options { map_entry: true }
    field { number: 1 name: "key" type: TYPE_STRING }
    field { number: 2 name: "value" type: TYPE_STRING }
  }
  nested_type {
    name: "IndexEntry" options { map_entry: true }
    field { number: 1 name: "key" type: TYPE_INT32 }
    field { number: 2 name: "value" type: TYPE_MESSAGE type_name: ".Sample" }
  }
}
"""


def matches_protobuf() -> bool:
    """Return whether the compiled code may be used. An exception also means that it may not."""
    package, descriptors, pools, factory, text = (
        import_module(f"google.protobuf{name}")
        for name in ("", ".descriptor_pb2", ".descriptor_pool", ".message_factory", ".text_format")
    )
    if tuple(map(int, package.__version__.split(".")[:2])) < _OLDEST:
        return False
    pool = pools.DescriptorPool()
    pool.AddSerializedFile(text.Parse(_SAMPLE, descriptors.FileDescriptorProto()).SerializeToString())
    cls = factory.GetMessageClass(pool.FindMessageTypeByName("Sample"))
    row = cls(number=-1, floats=[0.1, -0.0], labels={"k": "é", "": ""}, index={1: cls(text=""), 0: cls()})
    data = cls(child=cls(), rows=[row], other=row).SerializeToString() + b"\x78\x01"  # with an unknown field
    return _converts_alike(cls, data) and _converts_alike(cls, row.SerializeToString())


def _converts_alike(cls: Any, data: bytes) -> bool:
    ours, theirs = parse(cls, data), cls.FromString(data)
    return bool(
        private_state(ours, {}) == private_state(theirs, {})
        and serialize(ours) == theirs.SerializeToString()
        and private_state(ours, {}) == private_state(theirs, {})
    )


def private_state(value: Any, seen: dict[int, int]) -> Any:
    """Return all that a message refers to, for comparison. ``seen`` numbers the objects, so that sharing counts."""
    cls = type(value)
    if cls is weakref.ProxyType:
        return cls, private_state(value.Clear.__self__, seen)
    if cls is tuple and not value:
        cls = list  # protobuf uses both for "no unknown fields"
    if cls in (list, tuple, dict):
        return cls, [private_state(one, seen) for one in (value.items() if cls is dict else value)]
    if cls is float:
        return struct.pack("d", value)
    if cls.__module__ in ("builtins", "google.protobuf.descriptor"):
        return cls, value
    if cls.__module__ == "google.protobuf.internal.type_checkers":
        return cls
    if id(value) in seen:
        return seen[id(value)]
    seen[id(value)] = len(seen)
    names = {name for base in cls.__mro__ for name in getattr(base, "__slots__", ())} - {"__weakref__"}
    names.update(getattr(value, "__dict__", ()))
    return cls, {name: private_state(getattr(value, name), seen) for name in sorted(names)}
