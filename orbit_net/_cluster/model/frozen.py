"""Fast construction of frozen dataclasses, for paths that build one for each target, operation or log entry.

The generated ``__init__`` of a frozen dataclass looks up ``object.__setattr__`` and then the slot for every field.
These functions call the setters of the slots directly, in about half the time. They do not run ``__post_init__``, so
their callers pass only values that are already validated.
"""

from __future__ import annotations

from dataclasses import fields
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

Frozen = TypeVar("Frozen")


def builder(cls: type[Frozen]) -> Callable[..., Frozen]:
    """Return a function that builds an instance of a dataclass with slots from the values of all its fields."""
    names = _field_names(cls)
    return _compile(cls, names, {name: name for name in names})


def replacer(cls: type[Frozen], field: str) -> Callable[[Frozen, Any], Frozen]:
    """Return a function that copies an instance of exactly this class, with a new value for one field."""
    expressions = {name: f"original.{name}" for name in _field_names(cls)}
    expressions[field] = "value"
    return _compile(cls, ("original", "value"), expressions)


def _field_names(cls: Any) -> list[str]:
    return [field.name for field in fields(cls)]


def _compile(cls: type[Frozen], parameters: Iterable[str], expressions: Mapping[str, str]) -> Callable[..., Frozen]:
    namespace: dict[str, Any] = {"_new": object.__new__, "_cls": cls}
    lines = [f"def build({', '.join(parameters)}):", "    _instance = _new(_cls)"]
    for name, expression in expressions.items():
        namespace[f"_set_{name}"] = getattr(cls, name).__set__
        lines.append(f"    _set_{name}(_instance, {expression})")
    lines.append("    return _instance")
    exec(compile("\n".join(lines), f"<builder of {cls.__name__}>", "exec"), namespace)
    build: Callable[..., Frozen] = namespace["build"]
    return build
