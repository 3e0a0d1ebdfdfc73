"""Falls back on the code of betterproto and betterproto2 for messages that the compiled codec cannot handle.

The compiled encoders are strict, and betterproto2 is not: it skips ``None`` in any field, writes several members of a
oneof, and checks few types and ranges. Programs may rely on that leniency. So when a compiled encoder rejects a
betterproto message, betterproto's own code serializes it instead. Classes that orbit_net has generated get no such
fallback, and valid messages never need it.

If a compiled JSON writer rejects a message, the message's own class serializes it to bytes, which are then parsed back.
That round trip yields a valid message: for example, a field that held ``None`` now has its default. The compiled writer
then converts this valid copy. :mod:`.json.uncompiled` has the JSON of classes that cannot be compiled at all.

In what is sent, ``None`` in a plain field is unset. Of two members of a oneof the receiver keeps the one that is
declared last. There is one exception: a betterproto2 message that has such a value and also an iterator in place of a
list is rejected.

For betterproto's classes, ``JsonCodec`` uses that library's own JSON, which differs further from ProtoJSON, and warns
only of top-level keys. Those of betterproto 1 are written as ProtoJSON. A web server offers JSON for all classes of
betterproto2, including those with pydantic, and for none of betterproto.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Iterator, Mapping
from typing import Any


def is_betterproto(cls: Any) -> bool:
    """Return whether ``cls`` is a message class of betterproto, betterproto2 or a fork of them."""
    return betterproto_library(cls) is not None


def is_betterproto2(cls: Any) -> bool:
    """Return whether ``cls`` is a message class of betterproto2, compilable or not."""
    return getattr(betterproto_library(cls), "__name__", "") == "betterproto2"


def is_strict(cls: type) -> bool:
    """Return whether ``cls`` derives from :class:`orbit_net.message.Message`, which this layer cannot import."""
    return any(base.__module__ == "orbit_net.message" for base in cls.__mro__)


def own_bytes(message: Any) -> bytes | None:
    """Return the bytes that its own class gives a message which a compiled encoder has rejected, or None."""
    if is_strict(type(message)):
        return None
    try:
        # betterproto2 would consume an iterator, and its elements would be missing from the next encoding.
        return None if _has_iterator(message) else bytes(message.SerializeToString())
    except Exception:  # noqa: BLE001 - the caller's error is better: it names the field
        return None


def betterproto_library(cls: Any) -> Any:
    """Return the module of the base class ``Message``, or None for another kind of class."""
    for base in reversed(getattr(cls, "__mro__", ())):
        if "_betterproto" in vars(base) or "_aristaproto" in vars(base):
            return sys.modules.get(base.__module__)
    return None


def _has_iterator(value: Any) -> bool:
    if isinstance(value, Mapping):
        return any(map(_has_iterator, value.values()))
    if isinstance(value, (list, tuple)):
        return any(map(_has_iterator, value))
    if dataclasses.is_dataclass(value):
        return any(_has_iterator(getattr(value, field.name)) for field in dataclasses.fields(value))
    return isinstance(value, Iterator)
