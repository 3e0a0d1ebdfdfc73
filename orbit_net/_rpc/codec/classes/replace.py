"""Lets ``dataclasses.replace`` switch a oneof to another member.

Suppose that ``card`` and ``cash`` are members of one oneof, and ``card`` is set. ``replace(payment, cash=...)`` passes
all fields to the constructor, the changed ones first and then the unchanged ones: ``cash=new, card=old``. The
constructor keeps the last member of a oneof that it is given, so the new ``cash`` would be lost.

``replace`` calls no hook that the class could use to correct this. A special mapping in ``__dataclass_fields__`` could
intercept ``replace``, but libraries such as msgspec need a plain ``dict`` there. So the constructor inspects the stack
frame of ``replace`` to find out which member is new.
"""

from __future__ import annotations

import dataclasses
import inspect
from typing import Any, Final

_MAX_FRAMES: Final = 24
"""The frames of subclasses' constructors, decorators and metaclasses that may separate a caller from ``replace``."""


def oneofs_of(fields: dict[str, dataclasses.Field[Any]]) -> list[list[str]]:
    """Return the members of each oneof that has several."""
    by_name: dict[str | None, list[str]] = {}
    for name, one in fields.items():
        by_name.setdefault(getattr(one.metadata.get("betterproto"), "group", None), []).append(name)
    return [members for name, members in by_name.items() if name is not None and len(members) > 1]


def superseded(message: Any) -> list[str]:
    """Return the old members that ``replace`` has passed to the running constructor beside new ones."""
    if not (arguments := _arguments(type(message))):
        return []
    given = [name for name, value in arguments.items() if value is not None]
    oneofs = oneofs_of(message.__dataclass_fields__)
    return [old for members in oneofs for old in [name for name in given if name in members][1:]]


def _arguments(kind: type) -> dict[str, Any]:
    """Return the arguments with which ``replace`` is calling ``kind``; none if the call has another origin."""
    frame = inspect.currentframe()
    for _ in range(_MAX_FRAMES):
        frame = frame and frame.f_back
        if frame is None or (function := frame.f_code.co_name) == "__post_init__":  # of another object
            break
        if function in ("replace", "_replace") and frame.f_globals is vars(dataclasses):
            [original], _rest, changes, values = inspect.getargvalues(frame)
            return values[changes] if changes and type(values[original]) is kind else {}
    return {}
