"""Merging with the parsers of betterproto and betterproto2."""

from __future__ import annotations

import dataclasses
from io import BytesIO
from typing import TYPE_CHECKING, Any

from orbit_net._rpc.codec.fields import FIXED, VARINT
from orbit_net._rpc.codec.merging.cutting import LongField, Merging, framed

if TYPE_CHECKING:
    from orbit_net._rpc.codec.steps import Steps


class BetterprotoMerging(Merging):
    """Merges with ``load``, or before betterproto 2.0.0b7 with ``parse``."""

    checks_framing = False

    @staticmethod
    def supports(cls: Any) -> bool:
        return hasattr(cls, "FromString")

    def _merge(self, message: Any, data: bytes, start: int, end: int, depth: int) -> int:
        _load(message, data[start:end])
        return end

    def _merge_long(self, message: Any, field: LongField) -> Steps:
        name, meta = _find_field(message, field.tag >> 3)
        if meta is None or getattr(meta, "wraps", None) or getattr(meta, "unwrap", None):
            return None
        if meta.proto_type in FIXED or meta.proto_type in VARINT:
            runs = self._runs(field, is_fixed=meta.proto_type in FIXED)
            _load(message, next(runs))
            for run in runs:  # a second run in the same message would replace the first
                yield
                numbers = getattr(_load(type(message)(), run), name)
                getattr(message, name).extend(numbers)
            return field.end
        cls = message._betterproto.cls_by_field.get(name)  # noqa: SLF001 - the self-check covers it
        if not self.supports(cls):
            return None
        if meta.proto_type == "map":
            entry = cls()
            yield from self.fill(entry, field.start, field.end, field.depth + 1)
            getattr(message, name)[entry.key] = entry.value
            return field.end
        _load(message, framed(field.tag))
        inner = getattr(message, name)
        if isinstance(inner, list):
            inner = inner[-1]
        return (yield from self.fill(inner, field.start, field.end, field.depth + 1))


def _load(message: Any, data: bytes) -> Any:
    if callable(getattr(type(message), "load", None)):  # in older versions, a field may have this name
        return message.load(BytesIO(data))
    return message.parse(data)


def _find_field(message: Any, number: int) -> tuple[str, Any]:
    """Return the name and the metadata of a field. An unknown field has no metadata."""
    for field in dataclasses.fields(message):
        meta = field.metadata.get("betterproto")
        if meta is not None and meta.number == number:
            return field.name, meta
    return "", None
