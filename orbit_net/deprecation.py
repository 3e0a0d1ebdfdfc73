"""Aliases that keep the names of earlier releases working, each with a DeprecationWarning."""

from __future__ import annotations

import sys
import warnings
from functools import reduce, wraps
from importlib import import_module
from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from types import FrameType

__all__ = ["RenamedMember", "renamed_keywords", "renamed_names", "warn_deprecated"]

Decorated = TypeVar("Decorated", bound="Callable[..., Any]")

# Packages whose frames can lie between the user's line and an alias.
_INTERMEDIATE = frozenset({"orbit_net", "contextlib", "copy", "dataclasses"})


def warn_deprecated(old: str, replacement: str) -> None:
    """Warn that ``old`` is deprecated. The warning points at the nearest caller outside this package."""
    frame: FrameType | None = sys._getframe()  # noqa: SLF001
    level = 1
    while frame is not None:
        # warnings.warn() does not count the frames of the import system.
        if not frame.f_code.co_filename.startswith("<frozen importlib"):
            if frame.f_globals.get("__name__", "").partition(".")[0] not in _INTERMEDIATE:
                break
            level += 1
        frame = frame.f_back
    warnings.warn(f"{old} is deprecated; use {replacement}", DeprecationWarning, stacklevel=level)


def renamed_keywords(**names: str) -> Callable[[Decorated], Decorated]:
    """Make a function or a class accept old keywords, given as ``old="current"``.

    Apply it above ``@dataclass``. If a call has both keywords, the old one wins, because :func:`dataclasses.replace`
    adds the current keyword with the unchanged value. The wrapper costs one function call, so a constructor on a hot
    path should take the old keyword itself and call :func:`warn_deprecated`.
    """

    def decorate(target: Any) -> Any:
        function = target.__init__ if isinstance(target, type) else target  # type: ignore[misc]

        @wraps(function)
        def translate(*arguments: Any, **keywords: Any) -> Any:
            if keywords and not names.keys().isdisjoint(keywords):
                for old in [name for name in names if name in keywords]:
                    warn_deprecated(f"{target.__qualname__}({old}=)", f"{names[old]}=")
                    keywords[names[old]] = keywords.pop(old)
            return function(*arguments, **keywords)

        if not isinstance(target, type):
            return translate
        target.__init__ = translate  # type: ignore[misc]
        return target

    return decorate


class RenamedMember:
    """The old name of an attribute or a method: ``value = RenamedMember("key")``, without an annotation.

    Reads and assignments go to ``path``, which may have dots. The warning names ``use``, by default the path.
    """

    def __init__(self, path: str, *, use: str | None = None) -> None:
        *self._holders, self._attribute = path.split(".")
        self._use = use or path

    def __set_name__(self, owner: type, name: str) -> None:
        self._old = f"{owner.__name__}.{name}"

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else getattr(self._holder(instance), self._attribute)

    def __set__(self, instance: object, value: Any) -> None:
        setattr(self._holder(instance), self._attribute, value)

    def _holder(self, instance: object) -> object:
        warn_deprecated(self._old, self._use)
        return reduce(getattr, self._holders, instance)


def renamed_names(
    module: str, names: Mapping[str, str], fallback: Callable[[str], Any] | None = None
) -> Callable[[str], Any]:
    """Return a module's ``__getattr__`` (PEP 562) that resolves old names, given as ``{"Old": "package.Current"}``.

    ``fallback`` is the ``__getattr__`` that the module already has, if any.
    """

    def find(name: str) -> Any:
        if name in names:
            warn_deprecated(f"{module}.{name}", names[name])
            home, _, current = names[name].rpartition(".")
            return getattr(import_module(home), current)
        if fallback is not None:
            return fallback(name)
        raise AttributeError(f"module {module!r} has no attribute {name!r}", name=name, obj=sys.modules[module])

    return find
