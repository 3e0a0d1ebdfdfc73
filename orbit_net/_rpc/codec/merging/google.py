"""Merging with the parser of pure-Python google.protobuf."""
# ruff: noqa: SLF001 - it has no public way to merge at a depth; the self-check covers these names

from __future__ import annotations

import struct
from importlib import import_module
from typing import TYPE_CHECKING, Any

from orbit_net._rpc.codec.fields import FIXED, SCALAR_NAMES
from orbit_net._rpc.codec.merging.cutting import LongField, Merging, framed
from orbit_net._rpc.codec.parsers import library_of
from orbit_net._rpc.codec.runtime import write

if TYPE_CHECKING:
    from orbit_net._rpc.codec.steps import Steps


class GoogleMerging(Merging):
    """Merges as ``MergeFromString`` does, but at a depth, so that protobuf's limit on nesting holds."""

    @staticmethod
    def supports(cls: Any) -> bool:
        return library_of(cls.MergeFromString) == library_of(getattr(cls, "_InternalParse", None)) == "google"

    def _merge(self, message: Any, data: bytes, start: int, end: int, depth: int) -> int:
        parse = message._InternalParse
        try:
            if "current_depth" in parse.__code__.co_varnames:
                stop = parse(memoryview(data), start, end, depth)
            else:
                stop = parse(memoryview(data), start, end)
        except (IndexError, TypeError):
            raise _error("Truncated message.") from None
        except struct.error as error:
            raise _error(error) from None
        if stop != end:
            raise _error("Unexpected end-group tag.")
        return end

    def _reject_group(self, message: Any, open_tags: list[int], fault: int, end: int) -> None:
        if _is_unknown(message, open_tags[0]):
            # The valid fields before the fault do not change how the parser treats it.
            opening = b"".join(map(write, open_tags))
            self._merge(type(message)(), opening + self._data[fault:], 0, len(opening) + end - fault, 0)

    def _merge_long(self, message: Any, field: LongField) -> Steps:
        tag = write(field.tag)
        if field.tag & 7 == 3 and field.tag >= 8 and _is_unknown(message, field.tag):
            message._unknown_fields = message._unknown_fields or []
            message._unknown_fields.append((tag, self._data[field.start : field.end]))
            return field.end
        described, is_packed = message._fields_by_tag.get(tag, (None, False))
        if is_packed:
            following = self._data[field.end : field.end + 10]  # the parser reads a truncated number to its end
            for run in self._runs(field, is_fixed=SCALAR_NAMES.get(described.type) in FIXED):
                self._merge(message, run + following, 0, len(run), field.depth)
                yield
            return field.end
        if described is None or described.type != described.TYPE_MESSAGE:
            return None
        if not self.supports(described.message_type._concrete_class):
            return None
        if described.message_type.GetOptions().map_entry:
            return (yield from self._merge_entry(getattr(message, described.name), field))
        message.MergeFromString(framed(field.tag))
        inner = message._fields[described]
        if not hasattr(inner, "DESCRIPTOR"):
            inner = inner[-1]
        return (yield from self.fill(inner, field.start, field.end, field.depth + 1))

    def _merge_entry(self, entries: Any, field: LongField) -> Steps:
        entry = entries.GetEntryClass()()
        yield from self.fill(entry, field.start, field.end, field.depth + 1)
        if hasattr(entry.value, "DESCRIPTOR"):
            # The parser would copy the value, in one step.
            entry.value._SetListener(entries._message_listener)
            entries._values[entry.key] = entry.value
        else:
            entries[entry.key] = entry.value
        return field.end


def _is_unknown(message: Any, tag: int) -> bool:
    return write(tag) not in message._fields_by_tag and not message.DESCRIPTOR.GetOptions().message_set_wire_format


def _error(reason: object) -> Any:
    return import_module("google.protobuf.message").DecodeError(reason)
