"""The attribute names that generated protobuf classes inherit, which fields and methods must not shadow."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import betterproto2

from orbit_net import sync
from orbit_net.client import Channel, Stub
from orbit_net.server import Service

__all__ = ["ENUM_ATTRIBUTES", "FIELDS", "METHODS", "free_name"]


@dataclass(eq=False, repr=False)
class _Message(betterproto2.Message):
    """A message without fields: what it has, every message has."""


def _attributes(instance: object) -> frozenset[str]:
    annotated = (name for cls in type(instance).__mro__ for name in vars(cls).get("__annotations__", ()))
    return frozenset([*dir(instance), *annotated])


METHODS: Final = (
    _attributes(Stub(Channel("localhost:1")))
    | _attributes(sync.Stub(sync.Channel("localhost:1")))
    | frozenset(dir(Service))
)
"""What a stub or a service base has whatever its rpcs are called."""

FIELDS: Final = _attributes(_Message()) | {"WhichOneof", "betterproto2"}
"""What a message has whatever its fields are called, and the module that the text of its class refers to."""

ENUM_ATTRIBUTES: Final = frozenset({*dir(int), *vars(betterproto2.Enum), "is_integer", "name", "value"})
"""The inherited attributes of an enum on any supported Python. Its members may have these names."""


def free_name(name: str, taken: frozenset[str]) -> str:
    """Return ``name`` as a class can have it: one underscore before it at most, and one behind it if it is ``taken``.

    Inside a class Python makes another name of ``__x``, and it has a meaning of its own for ``__x__``.
    """
    if name.startswith("__"):
        name = f"_{name.lstrip('_')}"
    return f"{name}_" if name in taken else name
