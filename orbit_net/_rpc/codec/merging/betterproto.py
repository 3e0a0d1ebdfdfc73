"""Merging with the parsers of betterproto and betterproto2."""

from __future__ import annotations

from io import BytesIO
from typing import TYPE_CHECKING, Any

from orbit_net._rpc.codec.fields import FIXED, VARINT
from orbit_net._rpc.codec.merging.cutting import LongField, Merging, framed

if TYPE_CHECKING:
    from orbit_net._rpc.codec.steps import Steps


class BetterprotoMerging(Merging):
    """Merges with ``load``, which betterproto has had since 2.0.0b7."""

    checks_framing = False

    @staticmethod
    def supports(cls: Any) -> bool:
        return hasattr(cls, "load")

    def _merge(self, message: Any, data: bytes, start: int, end: int, depth: int) -> int:
        message.load(BytesIO(data[start:end]))
        return end

    def _merge_long(self, message: Any, field: LongField) -> Steps:
        known = message._betterproto  # noqa: SLF001 - the self-check covers it
        name = known.field_name_by_number.get(field.tag >> 3)
        meta = known.meta_by_field_name.get(name)
        if meta is None or getattr(meta, "wraps", None) or getattr(meta, "unwrap", None):
            return None
        if meta.proto_type in FIXED or meta.proto_type in VARINT:
            runs = self._runs(field, is_fixed=meta.proto_type in FIXED)
            message.load(BytesIO(next(runs)))
            for run in runs:  # a second run in the same message would replace the first
                yield
                numbers = getattr(type(message)().load(BytesIO(run)), name)
                getattr(message, name).extend(numbers)
            return field.end
        cls = known.cls_by_field.get(name)
        if not self.supports(cls):
            return None
        if meta.proto_type == "map":
            entry = cls()
            yield from self._fill(entry, field.start, field.end, field.depth + 1)
            getattr(message, name)[entry.key] = entry.value
            return field.end
        message.load(BytesIO(framed(field.tag)))
        inner = getattr(message, name)
        if isinstance(inner, list):
            inner = inner[-1]
        return (yield from self._fill(inner, field.start, field.end, field.depth + 1))
