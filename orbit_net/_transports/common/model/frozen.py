"""Fast construction of frozen dataclasses, for paths that build one for each target, operation or log entry.

The generated ``__init__`` of a frozen dataclass looks up ``object.__setattr__`` and then the slot for every field.
These functions call the setters of the slots directly, in about half the time. They do not run ``__post_init__``, so
their callers pass only values that are already validated.
"""

from __future__ import annotations

from dataclasses import MISSING, fields
from functools import update_wrapper
from itertools import repeat, starmap, takewhile
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

Frozen = TypeVar("Frozen")
Fields = ParamSpec("Fields")

LONG_LIST: Final = 12
"""The length from which a :func:`list_builder` is faster than a :func:`builder`."""


def builder(constructor: Callable[Fields, Frozen]) -> Callable[Fields, Frozen]:
    """Return a function that builds an instance of a dataclass with slots from the values of its fields."""
    cls: Any = constructor
    names = _field_names(cls)
    build = _compile(cls, names, {name: name for name in names})
    optional = list(takewhile(lambda field: field.default is not MISSING, reversed(fields(cls))))
    build.__defaults__ = tuple(field.default for field in reversed(optional))
    return build


def list_builder(cls: type[Frozen]) -> Callable[..., list[Frozen]]:
    """Return ``build(count, *columns)``, which builds ``count`` instances from a column of values for each field.

    Its loops run in C, so an instance of a long list takes half the time of a :func:`builder`.
    """
    setters = [getattr(cls, name).__set__ for name in _field_names(cls)]

    def build(count: int, *columns: Iterable[Any]) -> list[Frozen]:
        instances = list(starmap(object.__new__, repeat((cls,), count)))
        for setter, column in zip(setters, columns, strict=True):
            any(starmap(setter, zip(instances, column, strict=False)))  # each returns None, so any() calls all
        return instances

    return build


def replacer(cls: type[Frozen], field: str) -> Callable[[Frozen, Any], Frozen]:
    """Return a function that copies an instance of exactly this class, with a new value for one field."""
    expressions = {name: f"original.{name}" for name in _field_names(cls)}
    expressions[field] = "value"
    return _compile(cls, ("original", "value"), expressions)


def quick_constructor(cls: type[Frozen]) -> type[Frozen]:
    """Make the constructor call the setters of the slots. For a dataclass without factories or ``__post_init__``."""
    names, usual = _field_names(cls), vars(cls)["__init__"]
    arguments = ", ".join(names)
    namespace: dict[str, Any] = {"_cls": cls, "_usual": usual}
    namespace |= {f"_set_{name}": getattr(cls, name).__set__ for name in names}
    lines = [
        f"def __init__(self, {arguments}):",
        f"    if type(self) is not _cls: return _usual(self, {arguments})",  # a subclass may replace a slot
        *(f"    _set_{name}(self, {name})" for name in names),
    ]
    exec(compile("\n".join(lines), f"<builder of {cls.__name__}>", "exec"), namespace)
    quick = update_wrapper(namespace["__init__"], usual)
    quick.__defaults__ = usual.__defaults__  # type: ignore[attr-defined]
    cls.__init__ = quick  # type: ignore[method-assign]
    return cls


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
