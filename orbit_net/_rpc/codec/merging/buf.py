"""Merging with the pure-Python parser of Buf's protobuf-py."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from orbit_net._rpc.codec.fields import FIXED
from orbit_net._rpc.codec.merging.cutting import LongField, Merging, framed, read_field
from orbit_net._rpc.codec.parsers import library_of
from orbit_net._rpc.codec.runtime import Broken

if TYPE_CHECKING:
    from orbit_net._rpc.codec.steps import Steps


class BufMerging(Merging):
    """Merges as ``merge_from_binary`` does, but at a depth, so that the library's limit on nesting holds."""

    @staticmethod
    def supports(cls: Any) -> bool:
        return library_of(getattr(cls, "_merge_from_binary", None)) == "protobuf"

    def _merge(self, message: Any, data: bytes, start: int, end: int, depth: int) -> int:
        parser = import_module("protobuf._from_binary")
        reader = parser.BinaryReader(memoryview(data))
        reader.seek(start)
        parser.read_message(message, reader, parser.FromBinaryOptions(), depth, length=end - start)
        return int(reader.offset)

    def _merge_long(self, message: Any, field: LongField) -> Steps:
        described = next((each for each in type(message).desc().fields if each.number == field.tag >> 3), None)
        if described is None or field.tag & 7 != 2 or getattr(described.value, "delimited_encoding", False):
            return None
        library = import_module("protobuf")
        match described.value:
            case library.DescFieldValueMessage():
                library.merge_from_binary(message, framed(field.tag))
                inner = message[described]
            case library.DescFieldValueList(element=library.DescMessage()):
                library.merge_from_binary(message, framed(field.tag))
                inner = message[described][-1]
            case library.DescFieldValueList(element=library.DescEnum()):
                return (yield from self._merge_packed(message, field, "enum"))
            case library.DescFieldValueList(element=scalar) if scalar.name not in ("STRING", "BYTES"):
                return (yield from self._merge_packed(message, field, scalar.name.lower()))
            case library.DescFieldValueMap(value=library.DescMessage()):
                return (yield from self._merge_entry(message, described, field))
            case _:
                return None
        return (yield from self.fill(inner, field.start, field.end, field.depth + 1))

    def _merge_packed(self, message: Any, field: LongField, scalar: str) -> Steps:
        if scalar in FIXED:
            is_truncated = (field.end - field.start) % FIXED[scalar][1] != 0
        else:
            is_truncated = self._data[field.end - 1] > 127
        if is_truncated:
            return None
        for run in self._runs(field, is_fixed=scalar in FIXED):
            self._merge(message, run, 0, len(run), field.depth)
            yield
        return field.end

    def _merge_entry(self, message: Any, described: Any, field: LongField) -> Steps:
        """Merge a map entry that is written as encoders do: a key, and then a value."""
        try:
            key_tag, _, key_end = read_field(self._data, field.start)
            value_tag, start, end = read_field(self._data, key_end)
        except (Broken, IndexError):
            return None
        if key_tag not in (8, 9, 10, 13) or value_tag != 18 or end != field.end:
            return None
        empty = framed(field.tag, self._data[field.start : key_end] + framed(value_tag))
        entries = described.parent.type.from_binary(empty)[described]
        if not entries:  # the key has the wrong wire type
            return None
        [(key, value)] = entries.items()
        message[described][key] = value
        return (yield from self.fill(value, start, end, field.depth + 1))
